//go:build linux

// Package netlab tests real processes on a simulated network that can lose and delay packets and
// cut links.
//
//	network, err := netlab.New(1)
//	defer network.Close()
//	a, err := network.AddHost("a")
//	b, err := network.AddHost("b")
//	network.SetBoth(a, b, netlab.Link{Cut: true})
//	process, err := a.Start(exec.Command("ping", "-c1", "-W1", b.Addr().String()), nil)
//
// A [Host] is a network namespace with one address. You start processes in it, and dial and
// listen from it. All packets between hosts pass through the [Network], which applies the [Link]
// of that direction. A [Segment] connects hosts by Ethernet instead, and an [Internet] through a router.
//
// It needs root and Linux with /dev/net/tun, but neither netem nor nftables. When the test
// process ends, even by SIGKILL, the kernel removes the namespaces and kills their processes.
package netlab

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// ErrNotRoot is the error of New if the process does not run as root.
var ErrNotRoot = errors.New("netlab: network namespaces need root")

// Network connects hosts. All methods are safe for concurrent use.
//
// Each host has one network interface, a tun device. The Network reads and writes the packets:
//
//	process --> tun of its host --> forward --> tun of the other host --> process
//
// One goroutine per host reads packets and forwards them. It ends when Close closes the
// device. Timers forward delayed packets.
type Network struct {
	mu    sync.RWMutex
	hosts map[netip.Addr]*Host
	links map[direction]Link
	wire  *wire
	tasks sync.WaitGroup
}

type direction struct{ from, to *Host }

// Link describes the faults of one direction between two hosts. The zero value has none.
type Link struct {
	// Cut drops all packets.
	Cut bool
	// Loss is the probability that a packet is dropped, from 0 to 1.
	Loss float64
	// Each packet is delayed by Delay plus a random time up to Jitter. Jitter reorders packets.
	Delay, Jitter time.Duration
	// MaxUDP drops the IP packets of UDP that have more bytes, and sends no ICMP error. Default: no limit.
	MaxUDP int
}

// wire applies Links to packets. It is safe for concurrent use.
type wire struct {
	mu   sync.Mutex
	rand *rand.Rand // guarded by mu
}

func newWire(seed uint64) *wire { return &wire{rand: rand.New(rand.NewPCG(seed, 0))} }

// send writes a packet to a device, unless the link drops it.
func (w *wire) send(packet []byte, link Link, device *os.File) {
	isTooLarge := link.MaxUDP > 0 && len(packet) > link.MaxUDP
	if link.Cut || isTooLarge && isUDP(packet) {
		return
	}
	delay := link.Delay
	if link.Loss > 0 || link.Jitter > 0 {
		w.mu.Lock()
		lost := w.rand.Float64() < link.Loss
		delay += time.Duration(w.rand.Int64N(int64(link.Jitter) + 1))
		w.mu.Unlock()
		if lost {
			return
		}
	}
	if delay == 0 {
		_, _ = device.Write(packet) // an error is a lost packet
		return
	}
	late := append([]byte(nil), packet...)
	time.AfterFunc(delay, func() { _, _ = device.Write(late) })
}

func isUDP(packet []byte) bool {
	if packet[0]>>4 == 4 {
		return packet[9] == unix.IPPROTO_UDP
	}
	return packet[6] == unix.IPPROTO_UDP
}

// prefix is the subnet of every Network. Networks are isolated, so all can use the same.
var prefix = netip.MustParsePrefix("10.77.0.0/24")

// New returns a network without hosts. The seed determines which packets are lost.
func New(seed uint64) (*Network, error) {
	if os.Geteuid() != 0 {
		return nil, ErrNotRoot
	}
	return &Network{
		hosts: make(map[netip.Addr]*Host),
		links: make(map[direction]Link),
		wire:  newWire(seed),
	}, nil
}

// AddHost adds a host. Error messages contain the name.
func (n *Network) AddHost(name string) (*Host, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	addr := prefix.Addr()
	for range len(n.hosts) + 1 {
		addr = addr.Next()
	}
	if !prefix.Contains(addr.Next()) {
		return nil, fmt.Errorf("netlab: no address left for host %s", name)
	}
	h, err := newHost(name, addr)
	if err != nil {
		return nil, fmt.Errorf("netlab: host %s: %w", name, err)
	}
	n.hosts[addr] = h
	n.tasks.Go(func() { readPackets(h.tun, func(packet []byte) { n.forward(h, packet) }) })
	return h, nil
}

// Set sets the faults of packets from one host to another. It does not affect the opposite
// direction.
func (n *Network) Set(from, to *Host, l Link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.links[direction{from, to}] = l
}

// SetBoth calls Set for both directions.
func (n *Network) SetBoth(a, b *Host, l Link) {
	n.Set(a, b, l)
	n.Set(b, a, l)
}

// Heal removes all faults.
func (n *Network) Heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.links)
}

// Close kills all processes on the hosts, waits for their end and removes the hosts.
func (n *Network) Close() {
	n.mu.Lock()
	hosts := n.hosts
	n.hosts = make(map[netip.Addr]*Host)
	n.mu.Unlock()
	for _, h := range hosts {
		h.close()
	}
	n.tasks.Wait()
}

// maxPacket is larger than the default MTU of a tun device, 1500.
const maxPacket = 4 << 10

// readPackets handles each packet of a tun device, until the device is closed.
func readPackets(device *os.File, handle func(packet []byte)) {
	buf := make([]byte, maxPacket)
	for {
		size, err := device.Read(buf)
		if err != nil {
			return // closed
		}
		handle(buf[:size])
	}
}

// forward delivers a packet to its destination, unless the link drops it.
func (n *Network) forward(from *Host, packet []byte) {
	if len(packet) < 20 || packet[0]>>4 != 4 {
		return // IPv6, which the kernel tries on every interface
	}
	to, _ := netip.AddrFromSlice(packet[16:20])
	n.mu.RLock()
	h := n.hosts[to]
	link := n.links[direction{from, h}]
	n.mu.RUnlock()
	if h != nil {
		n.wire.send(packet, link, h.tun)
	}
}

// Host is a network namespace without a name. The kernel removes it when ns is closed and no
// process runs in it.
type Host struct {
	name string
	addr netip.Addr
	tun  *os.File
	ns   *os.File

	mu        sync.Mutex
	closed    bool
	processes []*Process // all that Start has returned
}

// newHost creates the namespace and its tun device.
func newHost(name string, addr netip.Addr) (*Host, error) {
	h := &Host{name: name, addr: addr}
	err := onThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("new network namespace: %w", err)
		}
		return h.setUp()
	})
	if err != nil {
		h.close()
		return nil, err
	}
	return h, nil
}

// onThread runs the function f on a new thread. The thread exits when f returns. So f may change
// the namespace of the thread. Processes that f has started with Pdeathsig are killed when the
// thread exits.
func onThread(f func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked: the runtime then ends the thread
		done <- f()
	}()
	return <-done
}

// inside runs the function f on a thread inside the host.
func (h *Host) inside(f func() error) error {
	return onThread(func() error {
		if err := h.enter(); err != nil {
			return err
		}
		return f()
	})
}

// enter moves the calling thread into the host.
func (h *Host) enter() error {
	if err := unix.Setns(int(h.ns.Fd()), unix.CLONE_NEWNET); err != nil {
		return fmt.Errorf("netlab: enter host %s: %w", h.name, err)
	}
	return nil
}

// setUp creates the tun device and configures the interfaces. It must run on a thread inside the
// host.
func (h *Host) setUp() (err error) {
	if h.ns, err = os.Open("/proc/thread-self/ns/net"); err != nil {
		return err
	}
	if h.tun, err = openTun("eth0"); err != nil {
		return err
	}
	s, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(s)
	mask := net.CIDRMask(prefix.Bits(), 32)
	for _, step := range []func() error{
		func() error { return setAddr(s, unix.SIOCSIFADDR, h.addr.AsSlice()) },
		func() error { return setAddr(s, unix.SIOCSIFNETMASK, mask) },
		func() error { return setUp(s, "eth0") },
		func() error { return setUp(s, "lo") },
	} {
		if err := step(); err != nil {
			return fmt.Errorf("configure interface: %w", err)
		}
	}
	return nil
}

// openTun creates a tun device in the namespace of the calling thread. The device ends with the file.
func openTun(name string) (*os.File, error) {
	ifr, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	const device = "/dev/net/tun"
	fd, err := unix.Open(device, unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", device, err)
	}
	ifr.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, ifr); err != nil {
		_ = unix.Close(fd) // the ioctl error is more useful
		return nil, fmt.Errorf("make tun device: %w", err)
	}
	return os.NewFile(uintptr(fd), device), nil
}

func setAddr(socket int, request uint, addr []byte) error {
	ifr, err := unix.NewIfreq("eth0")
	if err != nil {
		return err
	}
	if err := ifr.SetInet4Addr(addr); err != nil {
		return err
	}
	return unix.IoctlIfreq(socket, request, ifr)
}

func setUp(socket int, name string) error {
	ifr, err := unix.NewIfreq(name)
	if err != nil {
		return err
	}
	if err := unix.IoctlIfreq(socket, unix.SIOCGIFFLAGS, ifr); err != nil {
		return err
	}
	ifr.SetUint16(ifr.Uint16() | unix.IFF_UP)
	return unix.IoctlIfreq(socket, unix.SIOCSIFFLAGS, ifr)
}

// Namespace returns the network namespace of the host. It is open until the network is closed.
func (h *Host) Namespace() *os.File { return h.ns }

// Do calls f on a thread inside the host. Sockets and processes that f creates belong to the host.
// Goroutines that f starts run outside it.
func (h *Host) Do(f func() error) error { return h.inside(f) }

// Addr returns the host's address.
func (h *Host) Addr() netip.Addr { return h.addr }

// DialContext connects from this host. The address must be numeric, such as 10.77.0.2:80.
func (h *Host) DialContext(ctx context.Context, network, addr string) (conn net.Conn, err error) {
	err = h.inside(func() error {
		conn, err = new(net.Dialer).DialContext(ctx, network, addr)
		return err
	})
	return conn, err
}

// Listen listens on this host.
func (h *Host) Listen(ctx context.Context, network, addr string) (l net.Listener, err error) {
	err = h.inside(func() error {
		l, err = new(net.ListenConfig).Listen(ctx, network, addr)
		return err
	})
	return l, err
}

func (h *Host) close() {
	h.mu.Lock()
	h.closed = true
	processes := h.processes
	h.mu.Unlock()
	for _, p := range processes {
		p.Kill()
	}
	for _, f := range []*os.File{h.tun, h.ns} {
		if f != nil {
			f.Close()
		}
	}
}

// Process is a process that runs on a host.
type Process struct {
	cmd  *exec.Cmd
	done chan struct{} // closed when the process has ended
	err  error         // written before done is closed
}

// Start starts a command on the host. If prepare is not nil, it runs first, on the thread that
// starts the process. The process inherits the settings of this thread, such as a seccomp filter.
// The process is killed when the network is closed and when the calling process dies.
func (h *Host) Start(cmd *exec.Cmd, prepare func() error) (*Process, error) {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	p := &Process{cmd: cmd, done: make(chan struct{})}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return nil, fmt.Errorf("netlab: host %s: %w", h.name, os.ErrClosed)
	}
	started := make(chan error, 1)
	go func() {
		// This thread must live until the process ends, because Pdeathsig kills the
		// process when the thread exits.
		err := h.inside(func() error {
			if prepare != nil {
				if err := prepare(); err != nil {
					return err
				}
			}
			if err := cmd.Start(); err != nil {
				return err
			}
			started <- nil
			p.err = cmd.Wait()
			close(p.done)
			return nil
		})
		if err != nil {
			started <- err
		}
	}()
	if err := <-started; err != nil {
		return nil, fmt.Errorf("netlab: start %s on host %s: %w", cmd.Path, h.name, err)
	}
	h.processes = append(h.processes, p)
	return p, nil
}

// Signal sends a signal to the process.
func (p *Process) Signal(s os.Signal) error { return p.cmd.Process.Signal(s) }

// Kill sends SIGKILL and waits for the end of the process.
func (p *Process) Kill() {
	_ = p.cmd.Process.Kill() // fails if the process has ended
	<-p.done
}

// Done is closed when the process has ended.
func (p *Process) Done() <-chan struct{} { return p.done }

// Err returns the result of exec.Cmd.Wait. Call it only after Done is closed.
func (p *Process) Err() error { return p.err }
