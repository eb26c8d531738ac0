//go:build linux

package netlab

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// Internet connects hosts as providers connect rented servers: through a router, and without ARP. It needs
// the programs ip and nft. All methods are safe for concurrent use.
//
//	eth0 of a host <-- cable --> outside host <-- cable --> eth0 of another host
//	eth1 of a host <-- cable --> private router <-- cable --> eth1 of another host
//
// A cable is a pair of tun devices. One goroutine for each direction copies the packets, and applies the
// [Link] of the host. The ends of the cables in the routers have the name of the host.
type Internet struct {
	outside *Host
	private *Host
	wire    *wire
	tasks   sync.WaitGroup

	mu       sync.Mutex
	hosts    []*Host        // guarded by mu
	devices  []*os.File     // guarded by mu
	links    map[*Host]Link // guarded by mu
	captures []*[][]byte    // guarded by mu
}

// Access is the way in which a host reaches an [Internet]. The Nth host has the public address 203.0.113.N.
type Access int

const (
	// Public gives eth0 the addresses 203.0.113.N/32 and 2001:db8:N::1/64.
	Public Access = iota
	// Private is Public with a second interface: eth1 has 10.0.0.N/32 and an MTU of 1450. The outside host
	// does not reach it.
	Private
	// OneToOneNAT gives eth0 only 192.168.N.2/24. The router translates the public address in both
	// directions. The host itself does not reach its public address.
	OneToOneNAT
	// NAT is like OneToOneNAT, but the router drops new connections to the host.
	NAT
)

// The scripts configure the namespaces. $N is the number of a host, and $PORT is its name.
const (
	outsideScript = `
echo 1 >/proc/sys/net/ipv4/ip_forward
echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
ip address add 198.51.100.1/32 dev lo
ip address add 2001:db8:ff::1/128 dev lo
ip route add blackhole default`
	privateRouterScript = `
echo 1 >/proc/sys/net/ipv4/ip_forward
ip address add 10.0.0.254/32 dev lo`

	publicHostScript = `
ip link set eth0 up
ip address add 203.0.113.$N/32 dev eth0
ip address add 2001:db8:$N::1/64 dev eth0 nodad
ip route add default via 172.31.1.1 dev eth0 onlink
ip -6 route add default dev eth0`
	publicPortScript = `
ip link set "$PORT" up
ip route add 203.0.113.$N/32 dev "$PORT"
ip route add 2001:db8:$N::/64 dev "$PORT"`

	privateHostScript = `
ip link set eth1 mtu 1450 up
ip address add 10.0.0.$N/32 dev eth1
ip route add 10.0.0.0/16 via 10.0.0.254 dev eth1 onlink`
	privatePortScript = `
ip link set "$PORT" mtu 1450 up
ip route add 10.0.0.$N/32 dev "$PORT"`

	natHostScript = `
ip link set eth0 up
ip address add 192.168.$N.2/24 dev eth0
ip route add default via 192.168.$N.1`
	natPortScript = `
ip link set "$PORT" up
ip route add 203.0.113.$N/32 dev "$PORT"
ip route add 192.168.$N.0/24 dev "$PORT"
nft -f - <<END
table ip host$N {
	chain forwarded { type nat hook postrouting priority 100; ip saddr 192.168.$N.2 snat to 203.0.113.$N; }
	chain received { type nat hook input priority 100; ip saddr 192.168.$N.2 snat to 203.0.113.$N; }
	chain closed {
		type filter hook postrouting priority 0
		ct status dnat accept
		oifname "$PORT" ct state new drop
	}
}
END`
	oneToOnePortScript = natPortScript + `
nft -f - <<END
table ip host$N {
	chain inbound { type nat hook prerouting priority -100; iifname != "$PORT" ip daddr 203.0.113.$N dnat to 192.168.$N.2; }
	chain sent { type nat hook output priority -100; ip daddr 203.0.113.$N dnat to 192.168.$N.2; }
}
END`
)

// maxHosts leaves the addresses from 203.0.113.100 on to [Internet.Route].
const maxHosts = 99

// cable describes the connection of a host with a router.
type cable struct {
	device     string
	router     *Host
	hostScript string
	portScript string
}

// NewInternet returns an Internet that has only the outside host. The seed determines which packets are lost.
func NewInternet(seed uint64) (*Internet, error) {
	if os.Geteuid() != 0 {
		return nil, ErrNotRoot
	}
	outside, err := newNamespace("outside", func() error { return runScript(outsideScript) })
	if err != nil {
		return nil, err
	}
	outside.addr = netip.MustParseAddr("198.51.100.1")
	private, err := newNamespace("private router", func() error { return runScript(privateRouterScript) })
	if err != nil {
		outside.close()
		return nil, err
	}
	return &Internet{outside: outside, private: private, wire: newWire(seed), links: make(map[*Host]Link)}, nil
}

// Outside returns the host that forwards the packets between all public addresses. It has the addresses
// 198.51.100.1 and 2001:db8:ff::1, for clients and for the servers of a provider.
func (n *Internet) Outside() *Host { return n.outside }

// AddHost adds a host. Its Addr is its public address. The name must be valid for an interface.
func (n *Internet) AddHost(name string, access Access) (*Host, error) {
	cables := n.cablesFor(access)
	if cables == nil {
		return nil, fmt.Errorf("netlab: host %s: unknown access %d", name, access)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	number := len(n.hosts) + 1
	if number > maxHosts {
		return nil, fmt.Errorf("netlab: no address left for host %s", name)
	}
	h, err := newNamespace(name, func() error { return nil })
	if err != nil {
		return nil, err
	}
	h.addr = netip.AddrFrom4([4]byte{203, 0, 113, byte(number)})
	n.hosts = append(n.hosts, h) // also after an error, so that Close removes it
	for _, c := range cables {
		if err := n.connect(h, c, "N="+strconv.Itoa(number), "PORT="+name); err != nil {
			return nil, fmt.Errorf("netlab: host %s: %w", name, err)
		}
	}
	return h, nil
}

func (n *Internet) cablesFor(access Access) []cable {
	public := cable{"eth0", n.outside, publicHostScript, publicPortScript}
	switch access {
	case Public:
		return []cable{public}
	case Private:
		return []cable{public, {"eth1", n.private, privateHostScript, privatePortScript}}
	case OneToOneNAT:
		return []cable{{"eth0", n.outside, natHostScript, oneToOnePortScript}}
	case NAT:
		return []cable{{"eth0", n.outside, natHostScript, natPortScript}}
	}
	return nil
}

// connect creates both ends of a cable, and starts to copy their packets. The caller holds mu.
func (n *Internet) connect(h *Host, c cable, env ...string) error {
	open := func(in *Host, name, script string) (device *os.File, err error) {
		err = in.inside(func() (err error) {
			if device, err = openTun(name); err != nil {
				return err
			}
			n.devices = append(n.devices, device)
			return runScript(script, env...)
		})
		return device, err
	}
	own, ownErr := open(h, c.device, c.hostScript)
	port, portErr := open(c.router, h.name, c.portScript)
	if err := cmp.Or(ownErr, portErr); err != nil {
		return err
	}
	n.tasks.Go(func() {
		readPackets(own, func(packet []byte) {
			if c.router == n.outside {
				n.record(packet)
			}
			n.wire.send(packet, n.linkOf(h), port)
		})
	})
	n.tasks.Go(func() {
		readPackets(port, func(packet []byte) { n.wire.send(packet, n.linkOf(h), own) })
	})
	return nil
}

// Set sets the faults of all packets from and to a host. A packet between two hosts passes both their links.
func (n *Internet) Set(h *Host, l Link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.links[h] = l
}

func (n *Internet) linkOf(h *Host) Link {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.links[h]
}

// Route sends the packets for an address to a host, as a provider does with a floating address. It replaces
// an earlier route. The host must add the address to an interface itself.
func (n *Internet) Route(addr netip.Addr, to *Host) error {
	if !addr.IsValid() {
		return errors.New("netlab: the route has no address")
	}
	return n.outside.inside(func() error {
		return runScript(`ip route replace "$ADDR" dev "$PORT"`, "ADDR="+addr.String(), "PORT="+to.name)
	})
}

// Capture records the IP packets that hosts send through the outside host, until stop returns them. It
// leaves out the packets to the outside host itself.
func (n *Internet) Capture() (stop func() [][]byte) {
	packets := new([][]byte)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.captures = append(n.captures, packets)
	return func() [][]byte {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.captures = slices.DeleteFunc(n.captures, func(c *[][]byte) bool { return c == packets })
		return *packets
	}
}

func (n *Internet) record(packet []byte) {
	to := destination(packet)
	if to == n.outside.addr || to == netip.MustParseAddr("2001:db8:ff::1") || to.IsMulticast() {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, packets := range n.captures {
		*packets = append(*packets, bytes.Clone(packet))
	}
}

func destination(packet []byte) netip.Addr {
	if packet[0]>>4 == 4 {
		return netip.AddrFrom4([4]byte(packet[16:]))
	}
	return netip.AddrFrom16([16]byte(packet[24:]))
}

// Close kills all processes on the hosts, waits for their end and removes the hosts.
func (n *Internet) Close() {
	n.mu.Lock()
	hosts := append(n.hosts, n.outside, n.private)
	devices := n.devices
	n.hosts = nil
	n.devices = nil
	n.mu.Unlock()
	for _, h := range hosts {
		h.close()
	}
	for _, d := range devices {
		d.Close()
	}
	n.tasks.Wait()
}

// runScript runs shell commands in the namespace of the calling thread.
func runScript(script string, env ...string) error {
	cmd := exec.Command("sh", "-ec", script)
	cmd.Env = append(os.Environ(), env...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("configure the network: %w: %s", err, strings.TrimSpace(string(out)))
	}
	return nil
}
