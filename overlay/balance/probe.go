//go:build linux

package balance

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/conntrack"
)

// maxMisses is the number of unanswered rounds after which a machine is silent.
const maxMisses = 3

// machine is another machine that has backends. Each tick ends one round and starts the next:
//
//  1. A round sends a ping. If the last ping had no answer, it also sends a SYN to each backend.
//  2. The next tick reads the answers. Any answer resets the misses.
//
// The SYN tells a dead machine from a firewall that blocks ICMP, even if the machine was dead before this
// program started. Misses count rounds and not time, so a pause of this program drops no machine.
type machine struct {
	backends []netip.AddrPort
	misses   int

	started bool              // a round is running
	ping    int               // the socket of this round, or -1
	syns    []conntrack.Tuple // of this round
}

func (m *machine) isSilent() bool { return m != nil && m.misses >= maxMisses }

// trackMachines makes r.machines match the remote backends.
func (r *reconciler) trackMachines(ports []Port) {
	backends := map[netip.Addr][]netip.AddrPort{}
	for _, p := range ports {
		for _, b := range p.Backends {
			addr := b.Addr.Addr()
			if !b.Local && p.serves(familyOf(addr)) && !slices.Contains(backends[addr], b.Addr) {
				backends[addr] = append(backends[addr], b.Addr)
			}
		}
	}
	for addr, m := range r.machines {
		if backends[addr] == nil {
			m.closePing()
			delete(r.machines, addr)
		}
	}
	for addr, list := range backends {
		if r.machines[addr] == nil {
			r.machines[addr] = &machine{ping: -1}
		}
		r.machines[addr].backends = list
	}
}

func (r *reconciler) pingMachines(ctx context.Context) {
	for addr, m := range r.machines {
		wasSilent := m.isSilent()
		m.nextRound(ctx, addr)
		if m.isSilent() && !wasSilent {
			r.log.Warn("machine with backends does not answer", "address", addr)
		} else if wasSilent && !m.isSilent() {
			r.log.Info("machine with backends has recovered", "address", addr)
		}
	}
}

func (m *machine) nextRound(ctx context.Context, addr netip.Addr) {
	pingMissed := m.started && !hasEchoReply(m.ping, addr)
	answered := !pingMissed
	for _, t := range m.syns {
		// The kernel deletes the entry if the answer is a reset. An error is no evidence of silence.
		f, found, _ := conntrack.Take(ctx, t)
		answered = answered || !found || f.Answered
	}
	if m.misses++; answered {
		m.misses = 0
	}
	m.closePing()
	m.started, m.ping, m.syns = true, sendPing(addr), nil
	if !pingMissed {
		return
	}
	for _, b := range m.backends {
		if t, err := sendSYN(b); err == nil { // an error, such as a missing route, is a miss
			m.syns = append(m.syns, t)
		}
	}
}

func (m *machine) closePing() {
	if m.ping >= 0 {
		_ = unix.Close(m.ping) // the socket has no data to lose
		m.ping = -1
	}
}

// dropSilent splits off the backends of silent machines. If all are silent, those that have answered last stay.
func (r *reconciler) dropSilent(all []Backend) (backends []Backend, silent []netip.AddrPort) {
	misses := func(b Backend) int {
		if m := r.machines[b.Addr.Addr()]; !b.Local && m.isSilent() {
			return m.misses
		}
		return 0
	}
	fewest := math.MaxInt
	for _, b := range all {
		fewest = min(fewest, misses(b))
	}
	for _, b := range all {
		if misses(b) == fewest {
			backends = append(backends, b)
		} else {
			silent = append(silent, b.Addr)
		}
	}
	return backends, silent
}

// local is a backend on this machine. A connection gets only one DNAT, so ours would skip that of the
// container runtime. Therefore the rule needs the address of the container. A probe of the published
// port passes the DNAT of the runtime, and its conntrack entry shows the result.
type local struct {
	target  target // zero until a probe has succeeded
	hairpin bool   // the bridge port of the target is ready
	err     error  // of the last inspection
}

// findLocals makes r.locals match the local backends, and probes each.
func (r *reconciler) findLocals(ctx context.Context, ports []Port) {
	seen := map[Backend]bool{}
	for _, p := range ports {
		for _, b := range p.Backends {
			if !b.Local || seen[b] {
				continue
			}
			seen[b] = true
			if r.locals[b] == nil {
				r.locals[b] = &local{}
			}
			l := r.locals[b]
			old := l.target
			if l.err = l.find(ctx, b.Addr, &r.host); l.target != old && l.target.forwarded {
				r.log.Info("found the container of a backend", "backend", b.Addr, "container", l.target.addr)
			}
		}
	}
	maps.DeleteFunc(r.locals, func(b Backend, _ *local) bool { return !seen[b] })
}

func (l *local) find(ctx context.Context, published netip.AddrPort, h *host) error {
	t, err := sendSYN(published)
	if err != nil {
		return err
	}
	f, found, err := conntrack.Take(ctx, t)
	if err != nil {
		return err
	}
	switch {
	case found && f.Reply.From != published:
		if next := h.localTarget(f.Reply.From); next != l.target {
			l.target, l.hairpin = next, false
		}
	case !l.target.addr.IsValid():
		l.target = target{addr: published}
	default:
		// The target stays. A container still runs after a firewall has flushed the rules of its runtime.
	}
	if l.target.forwarded && !l.hairpin {
		l.hairpin, err = enableHairpin(l.target.addr.Addr())
	}
	return err
}

// sendSYN sends the first packet of a connection, and returns the key of its conntrack entry. It never
// completes the handshake, so the server logs nothing and counts no failed client.
func sendSYN(to netip.AddrPort) (conntrack.Tuple, error) {
	fd, err := unix.Socket(int(familyOf(to.Addr()).id), unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return conntrack.Tuple{}, fmt.Errorf("probe: %w", err)
	}
	defer unix.Close(fd)
	dropAll := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	err = errors.Join(
		unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, dropAll),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MARK, markProbe),
	)
	if err == nil {
		err = unix.Connect(fd, sockaddr(to))
	}
	if err != nil && !errors.Is(err, unix.EINPROGRESS) {
		return conntrack.Tuple{}, fmt.Errorf("probe: %w", err)
	}
	name, err := unix.Getsockname(fd)
	switch from := name.(type) {
	case *unix.SockaddrInet4:
		return conntrack.Tuple{From: netip.AddrPortFrom(netip.AddrFrom4(from.Addr), uint16(from.Port)), To: to}, nil
	case *unix.SockaddrInet6:
		return conntrack.Tuple{From: netip.AddrPortFrom(netip.AddrFrom16(from.Addr), uint16(from.Port)), To: to}, nil
	}
	return conntrack.Tuple{}, fmt.Errorf("probe: %w", err)
}

// sendPing returns a socket that receives only the ICMP packets of addr, or -1 if it cannot send.
func sendPing(addr netip.Addr) int {
	f := familyOf(addr)
	fd, err := unix.Socket(int(f.id), unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, int(f.icmp))
	if err != nil {
		return -1
	}
	request := []byte{8, 0, 0xf7, 0xff, 0, 0, 0, 0} // type, code, checksum, ID, sequence
	if f == ipv6 {
		request = []byte{128, 0, 0, 0, 0, 0, 0, 0} // the kernel adds the checksum
	}
	if err = unix.Connect(fd, sockaddr(netip.AddrPortFrom(addr, 0))); err == nil {
		_, err = unix.Write(fd, request)
	}
	if err != nil {
		_ = unix.Close(fd) // the socket has no data to lose
		return -1
	}
	return fd
}

// hasEchoReply reads the packets that a socket of sendPing has received. It does not wait.
func hasEchoReply(fd int, addr netip.Addr) bool {
	packet := make([]byte, 128)
	for range 256 { // a flood of other packets must not stop the loop of Run
		n, err := unix.Read(fd, packet)
		if err != nil {
			return false
		}
		start, echoReply := 0, byte(129)
		if addr.Is4() { // the IP header comes first
			start, echoReply = int(packet[0]&0xf)*4, 0
		}
		if n > start && packet[start] == echoReply {
			return true
		}
	}
	return false
}

func sockaddr(a netip.AddrPort) unix.Sockaddr {
	if a.Addr().Is4() {
		return &unix.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())}
	}
	return &unix.SockaddrInet6{Addr: a.Addr().As16(), Port: int(a.Port())}
}
