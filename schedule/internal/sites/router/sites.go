//go:build linux

package router

import (
	"context"
	"net/netip"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/overlay/balance"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/unit"
)

// Sites returns what this machine sees of the sites.
func (r *Router) Sites() *sitecheck.Monitor { return r.sites }

func (r *Router) newMonitor() *sitecheck.Monitor {
	return sitecheck.NewMonitor(sitecheck.Config{
		Targets: r.siteTargets,
		Count:   r.countVisits,
		Dialer:  &sockets.Dialer{Control: r.leaveMachine},
	})
}

// siteTargets is sitecheck.Config.Targets.
func (r *Router) siteTargets(context.Context) (t sitecheck.Targets) {
	https := r.https.wanted.Load()
	if https == nil {
		return t
	}
	table := r.current()
	self := r.cfg.Self.ID
	held := r.held()
	for _, s := range table.Services {
		switch {
		case s.Stopped:
		case s.Host != "":
			t.Sites = append(t.Sites, s.Frontend)
		case !isOfProxy(s) || s.Port != httpsPort:
		case !s.Addr.IsValid():
			t.Ways = append(t.Ways, r.wayTo(table.Neighbor(self)))
		case table.Tries(self, s.Addr, slices.Contains(held, s.Addr)):
			t.Ways = append(t.Ways, sitecheck.Way{Addr: netip.AddrPortFrom(s.Addr, httpsPort)})
		}
		for _, b := range traffic.Backends(s, "") {
			if s.Host != "" && s.Redirect == "" && b.Machine == self {
				backend := sitecheck.Backend{Site: s.Frontend, Unit: b.Unit, Machine: self, Addr: b.Addr, Start: b.Since.UnixNano()}
				_, backend.IsHeld = https.heldSince[s.Frontend]
				t.Backends = append(t.Backends, backend)
			}
		}
	}
	if t.Sites == nil {
		t.Ways = nil
	}
	t.Ways = slices.DeleteFunc(t.Ways, func(w sitecheck.Way) bool { return !w.Addr.IsValid() })
	return t
}

// wayTo returns the real port of a machine. Without a public address, that is at its address in the cluster.
func (r *Router) wayTo(machine string, public netip.Addr) sitecheck.Way {
	addr := public
	switch {
	case addr.IsValid():
	case machine == r.cfg.Self.ID: // 1:1 NAT may not lead back to its own machine
		addr = r.cfg.Self.Addr
	default:
		addr = r.cfg.Machine(machine).Addr
	}
	return sitecheck.Way{Addr: netip.AddrPortFrom(addr, httpsPort), Machine: machine}
}

// leaveMachine makes a connection to a floating address go to its holder, as that of a client does. The kernel
// would hand it to the proxy of this machine.
func (r *Router) leaveMachine(_, address string, conn syscall.RawConn) error {
	to, _ := netip.ParseAddrPort(address) // it is a Way
	isFloating := slices.Contains(r.current().Addresses(), to.Addr())
	if !isFloating || slices.Contains(r.held(), to.Addr()) {
		return nil
	}
	var markErr error
	if err := conn.Control(func(fd uintptr) {
		markErr = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, balance.BypassMark)
	}); err != nil {
		return err
	}
	return markErr
}

// countVisits is sitecheck.Config.Count.
func (r *Router) countVisits(ctx context.Context) (map[string]sitecheck.Visits, error) {
	if r.https.wanted.Load() == nil {
		return nil, nil
	}
	taken, err := friend.Of(r.https.proxy).TakeVisits(ctx)
	bySite := map[string]sitecheck.Visits{}
	for name, visits := range taken {
		bySite[unit.Frontend{Host: name}.String()] = visits // the name has the path
	}
	return bySite, err
}
