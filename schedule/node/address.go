//go:build linux

package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/registry"
)

// A machine is its keys together with its address. A copy of its disk has the keys, so a host without the
// address takes no part in the cluster: it runs no member, does not register, and starts no unit.

// lacksAddress reports whether no interface of this host has an address. A bind proves nothing, because
// hosts with proxies often allow all addresses.
func lacksAddress(a netip.Addr) bool {
	all, err := net.InterfaceAddrs()
	return err == nil && !a.IsLoopback() && !slices.ContainsFunc(all, func(own net.Addr) bool {
		p, _ := netip.ParsePrefix(own.String())
		return p.Addr() == a.WithZone("")
	})
}

func errAddressGone(self trust.Machine) error {
	return fmt.Errorf("this machine no longer has the address %s, under which the cluster knows it", self.Addr)
}

// awaitAddress returns when the host has the address of the machine, which DHCP may bring late. It fails if ctx ends.
func (n *Node) awaitAddress(ctx context.Context) error {
	self := n.id.Self()
	if !lacksAddress(self.Addr) {
		return nil
	}
	n.cfg.Logger.Error("waiting for the address, and starting nothing; see: strake status", "err", errAddressGone(self))
	for lacksAddress(self.Addr) {
		if err := wait.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
	return nil
}

// watchAddress returns an error if two looks in a row miss the address. A restart of the network takes less time.
func (n *Node) watchAddress(ctx context.Context) error {
	for misses := 0; misses < 2; {
		if wait.Sleep(ctx, wait.UntilBeat(hostInterval)) != nil {
			return nil
		}
		if misses++; !lacksAddress(n.id.Self().Addr) {
			misses = 0
		}
	}
	return errAddressGone(n.id.Self())
}

// isAnswer reports whether the result of a request shows that the kernel of its receiver runs.
func isAnswer(err error) bool { return err == nil || errors.Is(err, syscall.ECONNREFUSED) }

// checkOriginal returns [ErrOtherMachine] if another host answers at the address of this machine.
func (c *Client) checkOriginal(ctx context.Context) error {
	self := c.id.Self()
	if !lacksAddress(self.Addr) {
		return nil
	}
	if _, err := c.report(ctx, self); !isAnswer(err) {
		return nil
	}
	return fmt.Errorf("%w: %s answers at %s, and this host has a copy of its files", ErrOtherMachine, self.Name, self.Addr)
}

// addressProblem explains a host without its address.
func (s Status) addressProblem() registry.Notice {
	if slices.ContainsFunc(s.Machines, func(m MachineStatus) bool { return m.Machine == s.self && m.Err == nil }) {
		return registry.Notice{
			Code:    code.MachineCloned,
			Text:    fmt.Sprintf("this host is a copy of %s, which runs at %s, so it starts nothing", s.self.Name, s.self.Addr),
			Advice:  "To make it a machine of its own, run \"strake leave --force\" here, which leaves " + s.self.Name + " alone.\n  Then give it a new /etc/machine-id and host name, and join.",
			Problem: true,
		}
	}
	otherwise := "To use the new address, run \"strake leave --force\" here, and join again."
	if len(s.Machines) == 1 {
		otherwise = "To use the new address, which restarts all units:\n  " + restoreCommands
	}
	return registry.Notice{
		Code:    code.MachineNoAddress,
		Text:    errAddressGone(s.self).Error(),
		Advice:  "Give it this address again, as a static address or a DHCP reservation; until then it starts nothing. " + otherwise,
		Problem: true,
	}
}
