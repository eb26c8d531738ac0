//go:build linux

package node

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/atomicfile"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/nat"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/dns"
	"github.com/strakeproject/strake/schedule/registry"
)

// The files in Config.Dir from which a machine works without a quorum.
const (
	assignmentFile = "assignment"
	namesFile      = "names.json"
	lastSubnetFile = "subnet.env"
)

// awaitStore works from the files until the store answers. It fails only if ctx ends.
func (n *Node) awaitStore(ctx context.Context) error {
	var alone sync.WaitGroup
	defer alone.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if slices.ContainsFunc(n.id.Machines(), func(m trust.Machine) bool { return m.ID == n.id.Self().ID }) { // else it was removed
		alone.Go(func() { n.units.RunAlone(ctx) })
		alone.Go(func() {
			if err := n.keepSubnet(ctx); err != nil {
				n.cfg.Logger.Warn("failed to restore the last subnet", "err", err)
			}
		})
	}
	return wait.Until(ctx, func() error { return n.id.Refresh(ctx, n.Store()) })
}

// keepSubnet restores the last subnet and its firewall rules shortly before the units start alone.
func (n *Node) keepSubnet(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-time.After(agent.AloneAfter - 2*time.Second):
	}
	text, err := os.ReadFile(filepath.Join(n.cfg.Dir, lastSubnetFile))
	if n.cfg.Network == nil || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = os.MkdirAll(filepath.Dir(subnetFile), 0o755)
	}
	if err != nil {
		return err
	}
	env, err := overlay.ParseSubnetEnv(text)
	if err != nil {
		return err
	}
	err = errors.Join(atomicfile.Write(subnetFile, bytes.NewReader(text), atomicfile.Options{Mode: 0o644}), nat.Apply(overlayRules, env.Network, env.Subnet))
	if env.IPv6Subnet.IsValid() {
		err = errors.Join(err, nat.Apply(overlayRules, env.IPv6Network, env.IPv6Subnet))
	}
	return err
}

func (n *Node) lastNames() *dns.Fallback {
	self := n.id.Self()
	return &dns.Fallback{File: filepath.Join(n.cfg.Dir, namesFile), Machine: registry.Machine{ID: self.ID, PublicIP: self.Addr}, Units: n.units.ActiveUnits}
}
