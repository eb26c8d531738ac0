//go:build linux

package node

import (
	"context"
	"net/http"
	"net/netip"

	"github.com/strakeproject/strake/internal/net/localclient"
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
