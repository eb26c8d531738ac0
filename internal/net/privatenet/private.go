//go:build linux

// Package privatenet writes the rules for the private addresses of containers. [ApplyPrivate] lets the hosts reach
// containers that are not on the overlay network. [ApplyAdmission] limits which containers reach each other.
package privatenet

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/conntrack"
	"github.com/strakeproject/strake/internal/net/kernel"
)

// Private has the private addresses of a cluster: IPv4 addresses of the overlay that stand for containers on other
// networks. Only the tunnel, the host itself and its containers can open a connection to such an address.
type Private struct {
	// Forwards are the addresses of this host.
	Forwards []Forward
	// Others are the addresses of the other hosts. This host routes no stranger there.
	Others []netip.Addr
	// Loopback are TCP ports of 127.0.0.1 that also answer at Tunnel, the address of this host's tunnel device. For
	// them the device gets the setting route_localnet.
	Loopback []uint16
	Tunnel   netip.Addr
}

// Forward leads ports of an address to a container on a bridge. The container sees its gateway as the client. At
// all other ports, the address is one more address of the host.
type Forward struct {
	// Addr is the private address, and To the address of the container.
	Addr, To netip.Addr
	// TCP and UDP map ports of Addr to ports of To.
	TCP, UDP map[uint16]uint16
}

const (
	// privateTable has a packet pass these chains:
	//
	//	martians      packets from the tunnel with a loopback address: drop
	//	prerouting    strangers: drop --+
	//	output -------------------------+--> ports: DNAT
	//	postrouting   masquerade
	privateTable = kernel.Owner + "_private"

	// These bits are in the conntrack mark. With the second, netavark lets a connection enter an isolated network.
	markPrivate   = 0x40000000
	markPublished = 0x1000
)

var ipv4 = kernel.FamilyOf(netip.PrefixFrom(netip.IPv4Unspecified(), 0))

// ApplyPrivate makes the table "ip flannel_private" and the local routes match p. It writes nothing if they already
// match, so call it regularly to repair them. Open connections continue. The zero Private removes all.
// It sets hairpin mode on the bridges of the containers.
func ApplyPrivate(p Private) error {
	if len(p.Loopback) > 0 && !p.Tunnel.Is4() {
		return errors.New("ports of the loopback address need the IPv4 address of the tunnel")
	}
	var own []netip.Addr
	for _, f := range p.Forwards {
		if !f.Addr.Is4() || !f.To.Is4() {
			return fmt.Errorf("forward %s to %s: both addresses must be IPv4", f.Addr, f.To)
		}
		own = append(own, f.Addr)
	}
	// An address without its rules would lead to the ports of the host. So its route comes last, and goes first.
	routes, err := kernel.LocalAddrs(privateProtocol)
	if err != nil {
		return fmt.Errorf("list the private addresses: %w", err)
	}
	for _, addr := range routes {
		if !slices.Contains(own, addr) {
			err = errors.Join(err, netlink.RouteDel(kernel.LocalRoute(addr, privateProtocol)))
		}
	}
	if err := p.writeRules(own); err != nil {
		return fmt.Errorf("nftables rules of the private addresses: %w", err)
	}
	added := slices.DeleteFunc(own, func(addr netip.Addr) bool { return slices.Contains(routes, addr) })
	err = errors.Join(err, forgetAttempts(added))
	for _, addr := range added {
		err = errors.Join(err, netlink.RouteReplace(kernel.LocalRoute(addr, privateProtocol)))
	}
	if err != nil {
		return fmt.Errorf("routes of the private addresses: %w", err)
	}
	if len(p.Loopback) > 0 {
		return routeLoopback(p.Tunnel)
	}
	return nil
}

// forgetAttempts deletes the unanswered connections to addresses that have had no rules. The kernel keeps them for two
// minutes. A new connection from the same port would follow such an entry, and reach the host instead of the container.
func forgetAttempts(addrs []netip.Addr) error {
	if len(addrs) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), kernel.Timeout)
	defer cancel()
	flows, err := conntrack.Unanswered(ctx, ipv4.ID)
	if err != nil {
		return err
	}
	isOther := func(f conntrack.Flow) bool { return f.Answered || !slices.Contains(addrs, f.Original.To.Addr()) }
	return conntrack.Delete(ctx, slices.DeleteFunc(flows, isOther))
}

// routeLoopback lets the device with an address carry the translated packets of 127.0.0.1.
func routeLoopback(tunnel netip.Addr) error {
	addrs, err := kernel.Dump(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_V4) })
	if err != nil {
		return fmt.Errorf("list addresses: %w", err)
	}
	for _, a := range addrs {
		if kernel.AddrOf(a.IP) != tunnel {
			continue
		}
		setting := "/proc/sys/net/ipv4/conf/" + a.Label + "/route_localnet"
		if value, _ := os.ReadFile(setting); string(value) != "1\n" { // a write flushes the cache of routes
			return os.WriteFile(setting, []byte("1"), 0o644)
		}
	}
	return nil
}

// privateProtocol marks the local routes of the private addresses.
const privateProtocol = 144

func (p Private) writeRules(own []netip.Addr) error {
	conn, err := kernel.Nftables()
	if err != nil {
		return err
	}
	chains, err := conn.ListChainsOfTableFamily(ipv4.ID)
	if err != nil {
		return err
	}
	var forwardErr error // the chain FORWARD belongs to other programs, so a failure there must not stop the table
	for _, c := range chains {
		if kernel.IsForward(c) {
			forwardErr = kernel.ReplaceRules(conn, c, privateTable+": ", p.acceptRules())
		}
	}
	forwardErr = errors.Join(forwardErr, conn.Flush())

	guarded := slices.Concat(own, p.Others)
	if len(p.Loopback) > 0 {
		guarded = append(guarded, p.Tunnel)
	}
	slices.SortFunc(guarded, netip.Addr.Compare)
	guarded = slices.DeleteFunc(slices.Compact(guarded), func(addr netip.Addr) bool { return !addr.Is4() })
	return errors.Join(p.queueTable(conn, guarded), conn.Flush(), forwardErr)
}

// acceptRules let the connections pass a firewall that drops forwarded packets. They use a match of iptables,
// because iptables refuses to read a chain with "ct mark".
func (p Private) acceptRules() []*nftables.Rule {
	if len(p.Forwards) == 0 {
		return nil
	}
	info := xt.Unknown(slices.Concat(native(markPrivate), native(markPrivate), make([]byte, 8))) // xt_connmark_mtinfo1
	accept := []expr.Any{&expr.Match{Name: "connmark", Rev: 1, Info: &info}, &expr.Counter{}, &expr.Verdict{Kind: expr.VerdictAccept}}
	return []*nftables.Rule{kernel.NewRule(privateTable+": connections to private addresses", accept)}
}

// queueTable adds the content of the table to a transaction, unless the chain prerouting has the same checksum.
func (p Private) queueTable(conn *nftables.Conn, guarded []netip.Addr) error {
	want := kernel.Ruleset{Table: &nftables.Table{Name: privateTable, Family: ipv4.ID}, ChecksumIn: "prerouting"}
	if len(guarded) == 0 {
		_, err := want.Queue(conn)
		return err
	}
	links, err := kernel.Dump(netlink.LinkList)
	if err != nil {
		return fmt.Errorf("list interfaces: %w", err)
	}
	inner, err := kernel.InnerDevices(links)
	if err != nil {
		return err
	}
	ports := p.bridgePorts(links)
	toPorts := []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: "ports"}}
	sum := sha256.Sum256(fmt.Append(nil, p.Forwards, p.Loopback, guarded, inner, ports))
	entries := []*nftables.Rule{
		kernel.NewRule("who may connect", []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: "strangers"}}),
		kernel.NewRule(fmt.Sprintf("checksum %.8x", sum), toPorts),
	}
	set := kernel.Set{Name: "addresses", KeyType: nftables.TypeIPAddr}
	for _, addr := range guarded {
		set.Keys = append(set.Keys, addr.AsSlice())
	}
	want.Sets = []kernel.Set{set}
	fill := func(c *nftables.Chain, rules ...*nftables.Rule) {
		want.Chains = append(want.Chains, kernel.Chain{Chain: *c, Rules: rules})
	}
	hooked := func(name string, hook *nftables.ChainHook, priority nftables.ChainPriority) *nftables.Chain {
		return &nftables.Chain{Name: name, Type: nftables.ChainTypeNAT, Hooknum: hook, Priority: &priority}
	}
	isMarked := []expr.Any{
		&expr.Ct{Key: expr.CtKeyMARK, Register: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: native(markPrivate), Xor: native(0)},
		&expr.Cmp{Register: 1, Data: native(markPrivate)},
	}
	martians := hooked("martians", nftables.ChainHookPrerouting, *nftables.ChainPriorityRaw)
	martians.Type = nftables.ChainTypeFilter
	fill(martians, martianRule(ipv4.Source), martianRule(ipv4.Destination))
	fill(&nftables.Chain{Name: "ports"}, p.portRules()...)
	fill(&nftables.Chain{Name: "strangers"}, strangerRules(inner, set.Name)...)
	// The first DNAT wins. Package balance has the priority -110, and Podman and Docker have -100.
	fill(hooked("prerouting", nftables.ChainHookPrerouting, -120), entries...)
	fill(hooked("output", nftables.ChainHookOutput, -120), kernel.NewRule("clients on this host", toPorts))
	fill(hooked("postrouting", nftables.ChainHookPostrouting, 89),
		kernel.NewRule("replies return here, also from a neighbor of the client", isMarked, []expr.Any{&expr.Masq{FullyRandom: true}}))
	differs, err := want.Queue(conn)
	if differs {
		for _, index := range ports {
			_ = kernel.SetHairpin(index) // its container may have ended
		}
	}
	return err
}

// bridgePorts returns the indexes of the veth ports of the bridges that have a container of p.
func (p Private) bridgePorts(links []netlink.Link) (ports []int) {
	if len(p.Forwards) == 0 {
		return nil
	}
	addrs, _ := kernel.Dump(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_V4) }) // the next call tries again
	isUsed := map[int]bool{}
	for _, a := range addrs {
		if slices.ContainsFunc(p.Forwards, func(f Forward) bool { return a.Contains(f.To.AsSlice()) }) {
			isUsed[a.LinkIndex] = true
		}
	}
	for _, link := range links {
		if link.Type() == "veth" && isUsed[link.Attrs().MasterIndex] {
			ports = append(ports, link.Attrs().Index)
		}
	}
	return ports
}

func strangerRules(inner []string, guardedSet string) (rules []*nftables.Rule) {
	for _, name := range inner {
		rules = append(rules, kernel.NewRule("arrives on "+name, kernel.ArrivesOn(name), []expr.Any{&expr.Verdict{Kind: expr.VerdictReturn}}))
	}
	return append(rules, kernel.NewRule("all others", []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: ipv4.Destination, Len: 4},
		&expr.Lookup{SourceRegister: 1, SetName: guardedSet},
		&expr.Verdict{Kind: expr.VerdictDrop},
	}))
}

var loopback = netip.MustParsePrefix("127.0.0.1/8")

// martianRule undoes the other effects of route_localnet.
func martianRule(offset uint32) *nftables.Rule {
	return kernel.NewRule("loopback addresses do not come from the tunnel",
		kernel.ArrivesOn(kernel.Owner+"*"), kernel.MatchPrefix(offset, expr.CmpOpEq, loopback), []expr.Any{&expr.Verdict{Kind: expr.VerdictDrop}})
}

func (p Private) portRules() (rules []*nftables.Rule) {
	ofHost := Forward{Addr: p.Tunnel, To: loopback.Addr(), TCP: map[uint16]uint16{}}
	for _, port := range p.Loopback {
		ofHost.TCP[port] = port
	}
	for _, f := range append([]Forward{ofHost}, p.Forwards...) {
		rules = append(rules, f.rules(unix.IPPROTO_TCP, f.TCP)...)
		rules = append(rules, f.rules(unix.IPPROTO_UDP, f.UDP)...)
	}
	return rules
}

// rules returns one rule for each port that changes, and one for each range of ports that do not.
func (f Forward) rules(protocol byte, targets map[uint16]uint16) (rules []*nftables.Rule) {
	var mark uint32
	if !f.To.IsLoopback() {
		mark = markPrivate | markPublished
	}
	ports := slices.Sorted(maps.Keys(targets))
	for i := 0; i < len(ports); i++ {
		first := ports[i]
		translate := []expr.Any{&expr.Immediate{Register: 1, Data: f.To.AsSlice()}}
		nat := &expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(ipv4.ID), RegAddrMin: 1}
		if targets[first] != first {
			translate = append(translate, &expr.Immediate{Register: 2, Data: binaryutil.BigEndian.PutUint16(targets[first])})
			nat.RegProtoMin = 2
		} else {
			for i+1 < len(ports) && targets[ports[i]+1] == ports[i]+1 {
				i++
			}
		}
		rules = append(rules, &nftables.Rule{Exprs: slices.Concat(
			kernel.MatchPrefix(ipv4.Destination, expr.CmpOpEq, netip.PrefixFrom(f.Addr, 32)),
			[]expr.Any{
				&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
				&expr.Cmp{Register: 1, Data: []byte{protocol}},
				&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
				&expr.Cmp{Op: expr.CmpOpGte, Register: 1, Data: binaryutil.BigEndian.PutUint16(first)},
				&expr.Cmp{Op: expr.CmpOpLte, Register: 1, Data: binaryutil.BigEndian.PutUint16(ports[i])},
				&expr.Ct{Key: expr.CtKeyMARK, Register: 1},
				&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: native(^mark), Xor: native(mark)},
				&expr.Ct{Key: expr.CtKeyMARK, Register: 1, SourceRegister: true},
			},
			translate,
			[]expr.Any{nat},
		)})
	}
	return rules
}

func native(v uint32) []byte { return binaryutil.NativeEndian.PutUint32(v) }
