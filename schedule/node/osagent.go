//go:build linux

package node

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/reboot/host"
	"github.com/strakeproject/strake/reboot/probe"
	"github.com/strakeproject/strake/reboot/rollout"
	"github.com/strakeproject/strake/reboot/updateengine"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/record"
)

// OSConfig configures [RunOSUpdates]. Settings is required.
type OSConfig struct {
	// Settings is called at each step, so that a change needs no restart.
	Settings func() (rollout.Settings, error)
	// Healthy is a further check of a new version. Default: none.
	Healthy probe.Func
	// Image is the operating system. Default: [host.Image].
	Image rollout.Image
}

// RunOSUpdates is the update service of Strake's image: see package rollout. Run it in a process of its own,
// so that it also serves a machine in no cluster, and can report on a Node that does not start. It asks for
// reboots on the system bus, as update_engine does, and needs root.
//
// It returns nil when ctx ends, and when the machine in cfg.Dir joins or leaves a cluster. Call it again then.
func RunOSUpdates(ctx context.Context, cfg Config, o OSConfig) error {
	return runOSUpdates(ctx, cfg, o, updateengine.Serve)
}

// runOSUpdates makes the agent, which serve runs until its context ends.
func runOSUpdates(ctx context.Context, cfg Config, o OSConfig, serve func(context.Context, *rollout.Agent) error) error {
	if o.Image == nil {
		image, isInstalled := host.Image()
		if !isInstalled {
			return errors.New("this machine has not booted Strake's image from a disk")
		}
		o.Image = image
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	before, _ := os.Stat(cfg.Dir)
	go func() {
		defer stop()
		for now := before; ctx.Err() == nil && (now == nil && before == nil || os.SameFile(now, before)); now, _ = os.Stat(cfg.Dir) {
			select {
			case <-ctx.Done():
			case <-time.After(hostInterval):
			}
		}
	}()
	agent := rollout.Config{Image: o.Image, Settings: o.Settings, Logger: cfg.Logger}
	var err error
	if agent.PreviousLevel, err = noteLevel(ctx, filepath.Clean(cfg.Dir)+".levels", o.Image); err != nil && cfg.Logger != nil {
		cfg.Logger.Warn("failed to record the cluster level of this version", "err", err) // a rollback is refused then
	}
	if before == nil {
		store := memory.New()
		defer store.Close()
		agent.Store, agent.Alone, agent.ID, agent.Healthy = store, true, "alone", checkHostAlone
	} else {
		c, err := Connect(cfg)
		if err != nil {
			return err
		}
		defer c.Close()
		h := &osHealth{Client: c, file: filepath.Join(cfg.Dir, "before-update.json")}
		go c.keepFresh(ctx)
		agent.Store, agent.ID = c.Store(), c.id.Self().ID
		agent.Exists = func(id string) bool { return c.mayExist(ctx, id) }
		agent.Healthy, agent.Remember, agent.Rank = h.check, h.remember, c.canaryRank
	}
	if o.Healthy != nil {
		agent.Healthy = probe.All(agent.Healthy, o.Healthy)
	}
	a, err := rollout.NewAgent(agent)
	if err == nil {
		err = serve(ctx, a)
	}
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// noteLevel writes the running version's kv.MaxLevel to a file. It returns the previous version's level,
// or 0 if the file lacks it.
//
// The file is outside the folder of the node, because a machine may update before it joins.
func noteLevel(ctx context.Context, file string, image rollout.Image) (previous int, err error) {
	v, err := image.Versions(ctx)
	if err != nil {
		return 0, err
	}
	var levels map[string]int
	if old, err := os.ReadFile(file); err == nil {
		_ = json.Unmarshal(old, &levels) // a damaged file is replaced
	}
	if previous = levels[v.Previous]; levels[v.Running] == kv.MaxLevel {
		return previous, nil
	}
	next := map[string]int{v.Running: kv.MaxLevel}
	if previous != 0 {
		next[v.Previous] = previous
	}
	text, _ := json.Marshal(next) // cannot fail
	return previous, atomicfile.Write(file, bytes.NewReader(text), atomicfile.Options{Mode: 0o644, Sync: true})
}

// keepFresh lets a Client that runs for months learn of new machines and members.
func (c *Client) keepFresh(ctx context.Context) {
	for tick := time.Tick(time.Minute); ctx.Err() == nil; {
		_ = c.refresh(ctx) // the agent reports an outage
		select {
		case <-ctx.Done():
		case <-tick:
		}
	}
}

// mayExist returns false only if the store confirms that a machine is not in the cluster.
func (c *Client) mayExist(ctx context.Context, id string) bool {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	isKnown := func() bool { return c.machineByID(id).ID != "" }
	return isKnown() || c.id.Refresh(ctx, c.Store()) != nil || isKnown()
}

// checkHostAlone requires an address on a real device, and that none of the separate daemons is broken.
func checkHostAlone(ctx context.Context) error {
	const daemons = "etcd.service etcd2.service fleet.service flanneld.service locksmithd.service"
	links, err := net.Interfaces()
	if !slices.ContainsFunc(links, isUplink) {
		return cmp.Or(err, errors.New("the machine has no network"))
	}
	out, err := command.Output(ctx, time.Minute, strings.Fields("systemctl list-units --plain --no-legend --state=failed,activating "+daemons)...)
	if words := strings.Fields(string(out)); len(words) > 2 {
		return fmt.Errorf("%s is %s", words[0], words[2])
	}
	return err
}

func isUplink(link net.Interface) bool {
	addrs, _ := link.Addrs() // a link that has gone has none
	isGlobal := func(a net.Addr) bool { n, ok := a.(*net.IPNet); return ok && n.IP.IsGlobalUnicast() }
	return link.Flags&net.FlagRunning != 0 && slices.ContainsFunc(addrs, isGlobal) && hasDevice("/sys/class/net/"+link.Name)
}

// hasDevice is true for a network card, and for a bridge, bond or VLAN on top of one.
func hasDevice(dir string) bool {
	_, err := os.Stat(dir + "/device")
	lower, _ := filepath.Glob(dir + "/lower_*")
	return err == nil || slices.ContainsFunc(lower, hasDevice)
}

// osHealth decides whether a machine works in its cluster. Only the goroutine of the agent uses it.
type osHealth struct {
	*Client
	file string
	pid  int
}

// osBaseline is the content of osHealth.file. The next version reads it.
type osBaseline struct {
	Failing []Part
	Units   status.Baseline
}

func (h *osHealth) remember(ctx context.Context) error {
	self := h.id.Self()
	r, err := h.report(ctx, self)
	if err != nil {
		return err
	}
	o, err := h.registry.Overview(ctx)
	if err != nil {
		return err
	}
	groups, err := rebootGroups(ctx, h.Store())
	if err != nil || slices.ContainsFunc(groups, func(g page.RebootGroup) bool { return slices.Contains(g.Holders, self.ID) }) {
		return err // the drain may have stopped units already
	}
	text, err := json.Marshal(osBaseline{slices.Sorted(maps.Keys(r.Failures)), status.BaselineOf(o.Overview)})
	if old, _ := os.ReadFile(h.file); err != nil || bytes.Equal(old, text) {
		return err
	}
	return atomicfile.Write(h.file, bytes.NewReader(text), atomicfile.Options{Mode: 0o600, Sync: true})
}

// check requires that the node keeps running, is registered, and that all parts and units work that worked before.
func (h *osHealth) check(ctx context.Context) error {
	var before osBaseline
	text, err := os.ReadFile(h.file)
	if err == nil {
		err = json.Unmarshal(text, &before)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s: %w", h.file, err)
	}
	self := h.id.Self()
	r, err := h.checkReady(ctx, self)
	if err != nil {
		return fmt.Errorf("strake is not ready: %w", err)
	}
	pid := cmp.Or(h.pid, r.PID)
	if h.pid = r.PID; pid != r.PID {
		return errors.New("strake has restarted")
	}
	parts := slices.DeleteFunc(slices.Sorted(maps.Keys(r.Failures)), func(p Part) bool { return slices.Contains(before.Failing, p) })
	if err := h.compare(ctx, Baseline{parts, before.Units}, r); err != nil {
		return err
	}
	machines, err := h.registry.Machines(ctx)
	if err == nil && !self.Witness && !slices.ContainsFunc(machines, func(m record.Machine) bool { return m.ID == self.ID }) {
		return errors.New("the machine sends no heartbeat")
	}
	return err
}

// canaryRank prefers a machine with units, which prove the version, and one that the store can spare.
func (c *Client) canaryRank(ctx context.Context) (rank int, err error) {
	self := c.id.Self()
	o, err := c.registry.Overview(ctx)
	if err != nil {
		return 0, err
	}
	if self.Witness {
		rank += 4
	} else if !slices.ContainsFunc(o.Units, func(u record.UnitSummary) bool { return u.Machine == self.ID }) {
		rank += 2
	}
	s, err := c.cluster.Status(ctx)
	if _, isMember := s.On(self); isMember {
		rank++
	}
	return rank, err
}
