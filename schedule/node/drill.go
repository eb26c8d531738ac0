//go:build linux

package node

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/schedule/internal/machine/firewall"
	"github.com/strakeproject/strake/schedule/internal/parts"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
)

// This file keeps the units of a drill from acting on the outside:
//
//  1. The restore records the confinement in the store. Each machine copies it into drillFile before its first unit.
//  2. Each start of the node writes the rules of a firewall.Confiner before the agent runs.
//  3. The units run in drillSlice, which these rules confine. Builds get buildBridge, which they leave free.
//  4. The agent starts no unit while the rules are missing, and none that would bypass them.

const (
	// drillFile marks the directory of a machine in a drill, for the time in which it cannot read the store. It has
	// the record.Confinement, or is empty without one.
	drillFile = "drill"

	drillSlice  = "drill.slice"
	buildBridge = "podman-build"
)

// drill is the confinement of one machine.
type drill struct {
	begun chan struct{}     // closed when the machine has tried its rules for the first time
	allow []netip.Prefix    // immutable after begun
	rules firewall.Confiner // owned by keepConfined after begun
	// lack tells why the machine has never had the rules, or is nil. A later failure leaves the last rules in place.
	lack atomic.Pointer[error]
}

// history returns the part of a new history that says whether it is a drill.
func (o RestoreOptions) history() (record.BackupHistory, error) {
	h := record.BackupHistory{Drill: o.Drill}
	if !o.Drill && len(o.DrillAllow) > 0 {
		return h, errors.New("only a drill takes allowed networks")
	}
	var allow []netip.Prefix
	for _, p := range o.DrillAllow {
		if !p.IsValid() || p.Addr().Is4In6() {
			return h, fmt.Errorf("a drill cannot allow %s: want a network such as 192.0.2.0/24", p)
		}
		allow = append(allow, p.Masked())
	}
	allowsAll := func(zero netip.Addr) bool { return slices.Contains(allow, netip.PrefixFrom(zero, 0)) }
	isOpen := allowsAll(netip.IPv4Unspecified()) && allowsAll(netip.IPv6Unspecified())
	if o.Drill && !isOpen {
		h.Confinement = &record.Confinement{Allow: allow}
	}
	return h, nil
}

// forgetOldMachines removes the registrations and the subnets from a restored store. Names, services and the overlay
// would lead to these machines for the first moments of a drill.
func forgetOldMachines(ctx context.Context, store kv.Store, reg *recordstore.Registry) error {
	machines, err := reg.Machines(ctx)
	for _, m := range machines {
		err = errors.Join(err, reg.Evict(ctx, m.ID))
	}
	leases, errLeases := overlay.ReadLeases(ctx, store, "")
	for _, l := range leases {
		if err := overlay.Release(ctx, store, l); !errors.Is(err, kv.ErrKeyNotFound) { // it may have expired
			errLeases = errors.Join(errLeases, err)
		}
	}
	return errors.Join(err, errLeases)
}

// markDrill writes drillFile if the history is that of a drill.
func markDrill(dir string, h record.BackupHistory) error {
	if !h.Drill {
		return nil
	}
	var text []byte
	if h.Confinement != nil {
		text, _ = json.Marshal(h.Confinement) // cannot fail
	}
	return atomicfile.Write(filepath.Join(dir, drillFile), bytes.NewReader(text), atomicfile.Options{Mode: 0o600, Sync: true})
}

// learnOfDrill finds out whether a new machine has joined a drill. It fails only if ctx ends.
func (n *Node) learnOfDrill(ctx context.Context) error {
	if !n.cfg.has(newFile) || n.cfg.has(drillFile) {
		return nil
	}
	return wait.Until(ctx, func() error {
		r, err := n.registry.Repository(ctx)
		if err == nil {
			err = markDrill(n.cfg.Dir, r.History)
		}
		if err == nil {
			err = n.confine()
		}
		return err
	})
}

// confine carries out drillFile. It fails only if it cannot read that file.
func (n *Node) confine() error {
	path := filepath.Join(n.cfg.Dir, drillFile)
	text, err := os.ReadFile(path)
	isUnconfined := err == nil && len(text) == 0
	if isUnconfined || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var c record.Confinement
	if err == nil {
		err = json.Unmarshal(text, &c)
	}
	if err != nil {
		return fmt.Errorf("read the confinement of the drill in %s: %w", path, err)
	}
	n.drill.allow = c.Allow
	if !n.cfg.ownsHost() {
		n.drill.lack.Store(new(errors.New("its units do not run with the systemd of the system")))
	} else if err := n.applyConfinement(); err != nil {
		n.drill.lack.Store(&err)
	}
	n.units.Confine(parts.Confinement{Slice: drillSlice, BuildBridge: buildBridge, Barrier: n.drill.barrier})
	close(n.drill.begun)
	return nil
}

// barrier is agentparts.Config.Barrier.
func (d *drill) barrier(u unit.Unit) string {
	if err := d.lack.Load(); err != nil {
		return fmt.Sprint("the drill cannot keep the units of this machine from the outside: ", *err)
	}
	if reason := quadlet.FindBypass(u, d.allow); reason != "" {
		return "the drill cannot keep it from the outside: " + reason
	}
	return ""
}

func (n *Node) applyConfinement() error {
	c := firewall.Confinement{Allow: n.drill.allow, FreeBridge: buildBridge}
	for _, m := range n.id.Machines() {
		c.Peers = append(c.Peers, m.Addr)
	}
	return n.drill.rules.Apply(c)
}

// keepConfined repairs the rules, and follows the machines. Outside of a drill, it only waits.
func (n *Node) keepConfined(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-n.drill.begun:
	}
	for ctx.Err() == nil {
		changed := n.id.Changed()
		if err := n.applyConfinement(); err != nil {
			return err
		}
		n.drill.lack.Store(nil)
		n.setFailure(partDrill, "")
		select {
		case <-ctx.Done():
		case <-changed:
		case <-n.drill.rules.Changed():
		case <-wait.Beat(hostInterval):
		}
	}
	return nil
}

// removeConfinement keeps the rules while a process of a unit may be left.
func removeConfinement(ctx context.Context, cfg Config) error {
	if cfg.has(drillFile) {
		if _, err := command.Output(ctx, 3*time.Minute, "systemctl", "stop", drillSlice); err != nil {
			return fmt.Errorf("stop the units of the drill: %w", err)
		}
	}
	return firewall.RemoveConfinement()
}
