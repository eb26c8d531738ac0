//go:build linux

// Package balance spreads the TCP connections of a port over backends, with nftables:
//
//	b := balance.New(balance.Config{})
//	fmt.Println(b.Set([]balance.Port{{Port: 80, Backends: backends}}))
//
// [Balancer.Run] writes the rules for these ports and keeps them. The kernel carries the packets, so
// connections continue while the program restarts.
// "nft list table ip strake" shows the rules, and "ip6" those for IPv6. The package needs Linux 5.9 and
// the capabilities CAP_NET_ADMIN and CAP_NET_RAW.
//
// # Backends
//
// Each new connection goes to a random backend. A backend on another machine sees the address of this
// machine, and a local backend sees the address of the client. Without a backend, the port refuses
// connections. The caller checks the health of the backends. The Balancer only notices a machine that
// dies: within two seconds its backends get no more connections, and waiting clients go elsewhere.
//
// # Floating addresses
//
// Another program adds a floating address to one machine, as /32 or /128. Give all machines the same
// ports, whether they hold the address or not. To move an address without losing a connection:
//
//  1. Call [Balancer.Adopt] on the new holder, and [Balancer.Yield] on the old one.
//  2. Add the address to the new holder and announce it. Delete it from the old holder.
//  3. Keep the ports on the old holder until [Balancer.Connections] returns 0.
//
// # Changes to the machine
//
// The Balancer turns on IP forwarding if a backend needs it, and never turns it off. It sets hairpin
// mode on the bridge port of a local container. It uses the bits 0x30000000 of the conntrack mark, and
// sets Podman's bit 0x1000 for a local container. It lowers the MSS of its connections to fit their routes.
//
// In nftables, a table cannot accept a packet that another table drops. So one rule at the end of
// iptables' chain FORWARD accepts the balanced connections, if this chain exists. Other firewalls must
// accept them too, for example with "ct status dnat accept".
package balance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/net/conntrack"
	"github.com/strakeproject/strake/internal/wait"
)

// Balancer keeps balanced ports in the kernel. Its methods are safe for concurrent use.
type Balancer struct {
	table string
	log   *slog.Logger
	wake  chan struct{} // capacity 1; tells Run that want has changed

	mu        sync.Mutex // guards the following fields
	want      request
	applied   uint64 // the version of want that status describes
	status    Status
	published chan struct{} // closed and replaced when Run writes status
	running   bool
}

// request is the desired state. A change replaces the slice or the map, so Run reads a copy without a lock.
type request struct {
	version   uint64 // 0 before the first Set
	ports     []Port // sorted, and so are their backends
	handovers map[netip.Addr]handover
	yields    map[netip.Addr]time.Time // the end of each Yield
}

// Config has the settings of a Balancer. All fields are optional.
type Config struct {
	// Table names the nftables tables. No other program may use them. Default: "strake".
	Table string
	// Logger receives failures, and changes of backends. Default: no logging.
	Logger *slog.Logger
}

// Port is a TCP port and its backends.
type Port struct {
	// Addr is a floating address. All its other ports are closed, but it answers ICMP.
	// Default: all addresses of this machine, except loopback and floating addresses.
	Addr netip.Addr
	// Port must differ from the ports of the remote backends if Addr is zero. The other machines would
	// balance the connection again.
	Port uint16
	// Backends serve the clients of their own family, IPv4 or IPv6.
	Backends []Backend
	// AllowFrom are the networks whose clients may open a connection. The kernel drops the attempts of other
	// clients, also of a family that the list lacks. This machine may always connect, and so may containers
	// on a bridge that Podman or Docker has named. A change spares open connections. Default: all clients.
	AllowFrom []netip.Prefix
	// Listens means that a process of this machine is meant to listen on the port. It gets the connections
	// untranslated while the port has no backend. So it can take the port over, and open connections continue.
	Listens bool
}

// Backend is a server for a Port.
type Backend struct {
	Addr netip.AddrPort
	// Local means that Addr is a port of this machine. A process listens there, or a container runtime
	// publishes it. A process must listen on an address other than loopback.
	Local bool
	// Private means that the machine of the backend translates Addr before it balances, as package nat does for a
	// Forward. The backend may then have the port that is balanced.
	Private bool
	// Start is any text that changes when a local backend restarts.
	Start string
}

// Status is the result of the last attempt to apply the ports.
type Status struct {
	// Err is the reason why the kernel does not have the ports. Run retries.
	Err error
	// Ports are sorted by address and port.
	Ports []PortStatus
}

// PortStatus describes a Port.
type PortStatus struct {
	Addr netip.Addr
	Port uint16
	// Backends get new connections.
	Backends []netip.AddrPort
	// Silent are the backends that get no new connections, because their machines do not answer.
	Silent []netip.AddrPort
	// Unreachable is true if new connections go to a machine that does not answer, because no other backend is left.
	Unreachable bool
	// Problem tells why the port does not work as requested. It is empty if the port works.
	Problem string
}

const defaultTable = "strake"

var errNoPort = errors.New("the address has no port")

// New returns a Balancer. It does not change the machine.
func New(cfg Config) *Balancer {
	return &Balancer{
		table:     cmp.Or(cfg.Table, defaultTable),
		log:       cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)),
		wake:      make(chan struct{}, 1),
		published: make(chan struct{}),
	}
}

// Set replaces all ports. It does not wait for the kernel. If a port is invalid, Set returns an error and
// changes nothing. Open connections keep their backends as long as a port of their family remains.
func (b *Balancer) Set(ports []Port) error {
	ports, err := normalize(ports)
	if err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	same := slices.EqualFunc(ports, b.want.ports, func(p, q Port) bool {
		isSamePort := comparePorts(p, q) == 0 && p.Listens == q.Listens
		return isSamePort && slices.Equal(p.Backends, q.Backends) && slices.Equal(p.AllowFrom, q.AllowFrom)
	})
	if !same || b.want.version == 0 {
		b.want.ports = ports
		b.notifyLocked()
	}
	return nil
}

// Sync waits until Run has applied the last Set, and returns Status.Err. Run retries after an error.
func (b *Balancer) Sync(ctx context.Context) error {
	b.mu.Lock()
	version := b.want.version
	b.mu.Unlock()
	for {
		b.mu.Lock()
		applied, err, published := b.applied, b.status.Err, b.published
		b.mu.Unlock()
		if applied >= version {
			return err
		}
		select {
		case <-published:
		case <-ctx.Done():
			return fmt.Errorf("wait for the balanced ports: %w", ctx.Err())
		}
	}
}

// Run applies the ports, and restores the rules if another program deletes them. It changes nothing
// before the first Set. Without ports it removes the tables and sleeps.
//
// Run returns nil when ctx ends. The rules stay, and the next Balancer with the same Table takes them over.
func (b *Balancer) Run(ctx context.Context) error {
	b.mu.Lock()
	running := b.running
	b.running = true
	b.mu.Unlock()
	if running {
		return errors.New("the balancer is already running")
	}
	defer func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.running = false
	}()
	newReconciler(b.table, b.log).run(ctx, b)
	return nil
}

// Status returns the state of the ports. It is empty until Run has applied a Set.
func (b *Balancer) Status() Status {
	b.mu.Lock()
	defer b.mu.Unlock()
	s := Status{Err: b.status.Err}
	for _, p := range b.status.Ports {
		p.Backends, p.Silent = slices.Clone(p.Backends), slices.Clone(p.Silent)
		s.Ports = append(s.Ports, p)
	}
	return s
}

// Adopt prepares this machine to take a floating address from the machine old. For the time d, this
// machine passes the packets of connections that it does not know to old. This continues through a
// restart of the program. Adopt returns when the kernel has the rule. A retry is safe.
//
// The last Set must have a port of addr. old must be of the same family and on the same network
// segment. A link-local address needs the interface as its zone.
func (b *Balancer) Adopt(ctx context.Context, addr, old netip.Addr, d time.Duration) error {
	addr, old = addr.Unmap(), old.Unmap()
	if err := b.addHandover(ctx, addr, old, d); err != nil {
		return fmt.Errorf("adopt %s from %s: %w", addr, old, err)
	}
	return nil
}

func (b *Balancer) addHandover(ctx context.Context, addr, old netip.Addr, d time.Duration) error {
	if !addr.IsValid() || old.BitLen() != addr.BitLen() || old == addr {
		return errors.New("the old holder needs another address of the same family")
	}
	if d <= 0 {
		return fmt.Errorf("the duration %s is not positive", d)
	}
	old, err := neighbor(old)
	if err != nil {
		return err
	}
	return setFor(ctx, b, &b.want.handovers, addr, handover{old: old, until: time.Now().Add(d)})
}

// Yield prepares this machine to give up a floating address. For the time d, it does not reset connections
// that it does not know: while two machines have the address, a client may send to either of them. Yield
// returns when the kernel has the rule. A retry is safe. The last Set must have a port of addr.
func (b *Balancer) Yield(ctx context.Context, addr netip.Addr, d time.Duration) error {
	if err := setFor(ctx, b, &b.want.yields, addr.Unmap(), time.Now().Add(d)); err != nil {
		return fmt.Errorf("yield %s: %w", addr, err)
	}
	return nil
}

// setFor sets the entry of a floating address in a map of b.want, and waits until the kernel has it.
func setFor[V any](ctx context.Context, b *Balancer, m *map[netip.Addr]V, addr netip.Addr, value V) error {
	b.mu.Lock()
	if !hasAddr(b.want.ports, addr) {
		b.mu.Unlock()
		return errNoPort
	}
	next := maps.Collect(maps.All(*m)) // unlike maps.Clone, never nil
	next[addr] = value
	*m = next
	b.notifyLocked()
	b.mu.Unlock()
	return b.Sync(ctx)
}

// Connections counts the open connections to a floating address that this machine balances. They
// continue after the address has moved. A connection is open until both ends have closed it.
func (b *Balancer) Connections(ctx context.Context, addr netip.Addr) (int, error) {
	if !addr.IsValid() {
		return 0, errors.New("count connections: the address is missing")
	}
	addr = addr.Unmap()
	flows, err := conntrack.Marked(ctx, familyOf(addr).id, markBalanced)
	if err != nil {
		return 0, fmt.Errorf("count connections to %s: %w", addr, err)
	}
	n := 0
	for _, f := range flows {
		if f.Original.To.Addr() == addr && f.IsOpen() {
			n++
		}
	}
	return n, nil
}

// Remove deletes all rules of a Balancer that does not run. table is its Config.Table.
func Remove(table string) error {
	_, err := writeRules(cmp.Or(table, defaultTable), plan{})
	return err
}

func (b *Balancer) notifyLocked() {
	b.want.version++
	wait.Notify(b.wake)
}

func (b *Balancer) desired() request {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.want
}

// publish stores the status of a version, and logs new failures.
func (b *Balancer) publish(version uint64, s Status) {
	b.mu.Lock()
	old := b.status
	b.applied, b.status = version, s
	close(b.published)
	b.published = make(chan struct{})
	b.mu.Unlock()

	if s.Err != nil && (old.Err == nil || old.Err.Error() != s.Err.Error()) {
		b.log.Error("failed to apply the balanced ports", "error", s.Err)
	}
	for _, p := range s.Ports {
		isSame := func(q PortStatus) bool { return q.Port == p.Port && q.Addr == p.Addr && q.Problem == p.Problem }
		if p.Problem != "" && !slices.ContainsFunc(old.Ports, isSame) {
			b.log.Warn("balanced port has a problem", "port", portName(p.Addr, p.Port), "problem", p.Problem)
		}
	}
}

// normalize returns a valid and sorted copy of ports.
func normalize(ports []Port) ([]Port, error) {
	ports = slices.Clone(ports)
	for i := range ports {
		p := &ports[i]
		p.Addr, p.Backends, p.AllowFrom = p.Addr.Unmap(), slices.Clone(p.Backends), slices.Clone(p.AllowFrom)
		for j, b := range p.Backends {
			p.Backends[j].Addr = netip.AddrPortFrom(b.Addr.Addr().Unmap(), b.Addr.Port())
		}
		slices.SortFunc(p.Backends, func(a, b Backend) int { return a.Addr.Compare(b.Addr) })
	}
	slices.SortFunc(ports, comparePorts)
	for i, p := range ports {
		err := p.validate(ports)
		if i > 0 && comparePorts(ports[i-1], p) == 0 {
			err = errors.New("the port is listed twice")
		}
		if err != nil {
			return nil, fmt.Errorf("balance %s: %w", portName(p.Addr, p.Port), err)
		}
	}
	return ports, nil
}

func (p Port) validate(all []Port) error {
	isRoutable := func(a netip.Addr) bool { return a.IsGlobalUnicast() && a.Zone() == "" }
	if p.Port == 0 {
		return errors.New("the port must be from 1 to 65535")
	}
	if p.Addr.IsValid() && !isRoutable(p.Addr) {
		return errors.New("the address is not a routable unicast address")
	}
	for _, network := range p.AllowFrom {
		if !network.IsValid() || network.Addr().Is4In6() {
			return fmt.Errorf("the allowed source %s is neither an IPv4 nor an IPv6 network", network)
		}
	}
	for i, b := range p.Backends {
		addr := b.Addr.Addr()
		switch {
		case b.Addr.Port() == 0, !isRoutable(addr) && !(b.Local && addr.IsLoopback()):
			return fmt.Errorf("backend %s needs a routable unicast address and a port", b.Addr)
		case i > 0 && p.Backends[i-1].Addr == b.Addr:
			return fmt.Errorf("backend %s is listed twice", b.Addr)
		case hasAddr(all, addr):
			return fmt.Errorf("backend %s has a floating address", b.Addr)
		case !p.Addr.IsValid() && !b.Local && b.takes(p.Port):
			return fmt.Errorf("backend %s has the same port, so packets would loop", b.Addr)
		}
	}
	return nil
}

// takes reports whether the backend has a port on the addresses of its machine.
func (b Backend) takes(port uint16) bool { return !b.Private && b.Addr.Port() == port }

func comparePorts(p, q Port) int { return cmp.Or(p.Addr.Compare(q.Addr), cmp.Compare(p.Port, q.Port)) }

func hasAddr(ports []Port, addr netip.Addr) bool {
	return slices.ContainsFunc(ports, func(p Port) bool { return p.Addr == addr })
}

// portName returns "192.0.2.10:80", or "port 80" without an address.
func portName(addr netip.Addr, port uint16) string {
	if !addr.IsValid() {
		return fmt.Sprintf(portFormat, port)
	}
	return netip.AddrPortFrom(addr, port).String()
}
