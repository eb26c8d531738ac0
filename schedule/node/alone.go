//go:build linux

package node

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/net/subnetenv"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/overlay/nat"
	"github.com/strakeproject/strake/schedule/internal/parts/agentparts"
	"github.com/strakeproject/strake/schedule/internal/sites/dns"
	"github.com/strakeproject/strake/schedule/record"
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
	trusted, distrust := context.WithCancel(ctx)
	alone.Go(func() { defer distrust(); n.awaitRemoval(ctx) })
	alone.Go(func() {
		if n.units.Agent.RunAlone(trusted); ctx.Err() == nil {
			n.cfg.Logger.Error("this machine was removed from the cluster, and has stopped its units", "err", n.units.Agent.Shutdown(ctx))
		}
	})
	alone.Go(func() {
		if err := n.keepSubnet(trusted); err != nil {
			n.cfg.Logger.Warn("failed to restore the last subnet", "err", err)
		}
	})
	return wait.Until(ctx, func() error { return n.id.Refresh(ctx, n.Store()) })
}

// awaitRemoval returns when ctx ends, or the machine learns that the cluster has removed it. The cluster
// may then have given its units to other machines, with new data.
func (n *Node) awaitRemoval(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(agentparts.AloneAfter / 3):
		}
		if _, err := n.cluster.PlanRecovery(ctx); errors.Is(errors.Join(err, n.cluster.Err()), cluster.ErrRemoved) {
			return
		}
	}
}

// keepSubnet restores the last subnet and its firewall rules shortly before the units start alone.
func (n *Node) keepSubnet(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-time.After(agentparts.AloneAfter - 2*time.Second):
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
	env, err := subnetenv.Parse(text)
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
	machine := record.Machine{ID: self.ID, PublicIP: self.Addr, Facts: n.addFacts(map[string]string{})}
	return &dns.Fallback{File: filepath.Join(n.cfg.Dir, namesFile), Machine: machine, Units: n.units.Agent.ActiveUnits, States: n.units.States}
}
