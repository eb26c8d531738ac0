//go:build linux

package node

import (
	"context"
	"net/http"
	"net/netip"
	"slices"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/localclient"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file keeps the containers on the network of the host from all that trusts a loopback address.

func (n *Node) checkCgroup(ctx context.Context, cgroup string) error {
	return n.units.CheckStoreAccess(ctx, cgroup)
}

// mustLogIn returns page.Config.MustLogIn. A container that may use the store may also read the page.
func (n *Node) mustLogIn() func(*http.Request) bool {
	if n.cfg.Systemd == nil { // the node runs no containers
		return nil
	}
	var cgroups localclient.Cgroups
	return func(r *http.Request) bool {
		if client, _ := netip.ParseAddrPort(r.RemoteAddr); !client.Addr().IsLoopback() {
			return false
		}
		socket, err := localclient.SocketOf(r)
		if err != nil {
			return true
		}
		cgroup, err := cgroups.Of(socket)
		return err != nil || n.checkCgroup(r.Context(), cgroup) != nil
	}
}

// storeAccessWarnings names the units that have the store only because their files are older than Store=.
func (s Status) storeAccessWarnings() (all []record.Finding) {
	isOpen := slices.ContainsFunc(s.Fleet.Machines, func(m record.Machine) bool { return m.Facts[record.OpenStoreFact] != "" })
	for _, u := range s.Fleet.Units {
		if isOpen && u.Options.Store == unit.StoreUnstated && u.DesiredState != record.Inactive {
			all = append(all, record.Finding{
				Code:    code.UnitHasStore,
				Subject: u.Name,
				Text:    u.Name + " has no option Store, so root in a container on the network of the host can control all machines",
				Advice:  "When all machines have this version, apply its folder again. If the unit needs the store, set Store=yes first.",
			})
		}
	}
	return all
}
