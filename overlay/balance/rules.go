//go:build linux

package balance

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/kernel"
)

// plan has all parameters of the rules. Each family has its own table, because the family inet has no
// statement dup. A packet passes the chains in this order:
//
//	handover      packets of unknown connections go to the old holder, or are dropped
//	prerouting    new connections from outside and from containers --> clients: drop --+
//	output        new connections from this machine -----------------------------------+--> ports: DNAT or reject
//	mss           SYN packets get the MSS of their route; own-mss has those for a client on this machine
//	postrouting   masquerade
//
// The chains never change. A transaction replaces only their rules, so each packet sees either the old
// or the new rules.
type plan struct {
	services  []service
	bridges   []string // see host
	handovers map[netip.Addr]handover
	yields    map[netip.Addr]time.Time
}

// service is a Port in one family.
type service struct {
	family    family
	addr      netip.Addr
	port      uint16
	targets   []target
	allowFrom []netip.Prefix // of both families
	listens   bool           // see Port
}

// target is the destination of a DNAT.
type target struct {
	addr      netip.AddrPort
	remote    bool
	forwarded bool         // addr is not an address of this machine
	subnet    netip.Prefix // of a local container; its neighbors there need masquerade
}

// handover names the previous holder of a floating address.
type handover struct {
	old   netip.Addr // its zone is empty or the index of an interface
	until time.Time
}

// family has the differences between IPv4 and IPv6.
type family struct {
	name                     string
	id                       nftables.TableFamily // equals the address family of a socket
	source, destination, ttl uint32               // offsets in the header
	icmp, portUnreachable    uint8
	loopback                 netip.Prefix
}

var (
	ipv4     = family{"IPv4", nftables.TableFamilyIPv4, 12, 16, 8, unix.IPPROTO_ICMP, 3, netip.MustParsePrefix("127.0.0.0/8")}
	ipv6     = family{"IPv6", nftables.TableFamilyIPv6, 8, 24, 7, unix.IPPROTO_ICMPV6, 4, netip.MustParsePrefix("::1/128")}
	families = []family{ipv4, ipv6}
)

func familyOf(a netip.Addr) family {
	if a.Is4() {
		return ipv4
	}
	return ipv6
}

// BypassMark is the value of SO_MARK with which a socket of this machine reaches the holder of an address. Without
// it, the rules of this machine choose a backend.
const BypassMark = 0x10000000

const (
	// These bits are in the conntrack mark.
	markBalanced   = 0x10000000
	markMasquerade = 0x20000000
	markPublished  = 0x1000 // netavark lets such a connection pass between isolated networks
	// markProbe is the packet mark of sendSYN. The chain output does not balance such a packet.
	markProbe = BypassMark

	// These bits are in the flags of TCP.
	syn, ack = 0x02, 0x10

	// The next program reads these comments back. Keep their format.
	portFormat     = "port %d"
	handoverFormat = "%s from %s until %d"
)

// writeRules makes the kernel match p, and reports whether it has changed a table. All tables change in one
// transaction.
func writeRules(table string, p plan) (wrote bool, err error) {
	conn, existing, err := listChains()
	if err != nil {
		return false, err
	}
	// The chain FORWARD belongs to other programs. A failure there must not stop the tables.
	var forwardErr error
	for _, c := range existing {
		if kernel.IsForward(c) {
			forwardErr = errors.Join(forwardErr, kernel.ReplaceRules(conn, c, table+": ", p.forwardRules(table, c.Table.Family)))
		}
	}
	if forwardErr = errors.Join(forwardErr, conn.Flush()); forwardErr != nil {
		forwardErr = fmt.Errorf("write iptables chain FORWARD: %w", forwardErr)
	}
	for _, f := range families {
		differs, errQueue := kernel.Ruleset{Table: &nftables.Table{Name: table, Family: f.id}, Chains: p.chains(f)}.Queue(conn)
		wrote = wrote || differs
		err = errors.Join(err, errQueue)
	}
	if err := errors.Join(err, conn.Flush()); err != nil {
		return false, fmt.Errorf("write nftables table %s: %w", table, err)
	}
	return wrote, forwardErr
}

// readState adds the handovers and the ports without address that the kernel has to the maps.
func readState(table string, handovers map[netip.Addr]handover, reserved map[uint16]bool) error {
	conn, chains, err := listChains()
	if err != nil {
		return err
	}
	for _, c := range chains {
		if c.Table.Name != table {
			continue
		}
		rules, err := conn.GetRules(c.Table, c)
		if err != nil {
			continue // writeRules replaces a chain that it cannot read
		}
		for _, r := range rules {
			var port uint16
			if _, err := fmt.Sscanf(kernel.CommentOf(r), portFormat, &port); err == nil {
				reserved[port] = true
			} else if addr, h, ok := parseHandover(kernel.CommentOf(r)); ok {
				handovers[addr] = h
			}
		}
	}
	return nil
}

func parseHandover(comment string) (_ netip.Addr, _ handover, ok bool) {
	var addrText, oldText string
	var until int64
	_, err := fmt.Sscanf(comment, handoverFormat, &addrText, &oldText, &until)
	addr, addrErr := netip.ParseAddr(addrText)
	old, oldErr := netip.ParseAddr(oldText)
	return addr, handover{old, time.UnixMilli(until)}, errors.Join(err, addrErr, oldErr) == nil
}

// listChains returns a connection, and all chains of the families ip and ip6.
func listChains() (*nftables.Conn, []*nftables.Chain, error) {
	conn, err := kernel.Nftables()
	var chains []*nftables.Chain
	if err == nil {
		chains, err = conn.ListChains()
	}
	if err != nil {
		return nil, nil, fmt.Errorf("list nftables chains: %w", err)
	}
	return conn, slices.DeleteFunc(chains, func(c *nftables.Chain) bool { return c.Table.Family != ipv4.id && c.Table.Family != ipv6.id }), nil
}

// targetsOf returns the targets that p has for the port of s.
func (p plan) targetsOf(s service) []target {
	for _, other := range p.services {
		if other.port == s.port && other.addr == s.addr && other.family == s.family {
			return other.targets
		}
	}
	return nil
}

// forwards reports whether a target of the family is outside the network namespace of this machine.
func (p plan) forwards(f family) bool {
	return slices.ContainsFunc(p.services, func(s service) bool {
		return s.family == f && slices.ContainsFunc(s.targets, func(t target) bool { return t.forwarded })
	})
}

// forwardRules uses a match of iptables, because iptables refuses to read a chain with "ct mark". The
// rule stays while the family has a port: connections can outlive their target in the plan.
func (p plan) forwardRules(table string, id nftables.TableFamily) []*nftables.Rule {
	if !slices.ContainsFunc(p.services, func(s service) bool { return s.family.id == id }) {
		return nil
	}
	info := xt.Unknown(slices.Concat(native(markBalanced), native(markBalanced), make([]byte, 8))) // xt_connmark_mtinfo1
	match := []expr.Any{&expr.Match{Name: "connmark", Rev: 1, Info: &info}, &expr.Counter{}}
	return []*nftables.Rule{kernel.NewRule(table+": balanced connections", match, verdict(expr.VerdictAccept))}
}

// chains returns the content of a table, or nil if the family has no port.
func (p plan) chains(f family) []kernel.Chain {
	var floating []netip.Addr
	var subnets []netip.Prefix
	var ofFloating, ofMachine []*nftables.Rule
	for _, s := range p.services {
		if s.family != f {
			continue
		}
		if s.addr.IsValid() {
			floating, ofFloating = append(floating, s.addr), append(ofFloating, s.rules()...)
		} else {
			ofMachine = append(ofMachine, s.rules()...)
		}
		for _, t := range s.targets {
			if t.subnet.IsValid() && !slices.Contains(subnets, t.subnet) {
				subnets = append(subnets, t.subnet)
			}
		}
	}
	if floating == nil && ofMachine == nil {
		return nil
	}

	unknown := []*nftables.Rule{
		kernel.NewRule("known connections", ctHas(expr.CtKeySTATE, expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED), verdict(expr.VerdictAccept)),
	}
	for _, addr := range slices.Compact(floating) {
		unknown = append(unknown, p.handoverRules(addr)...)
		// A machine that does not hold the address lets the holder decide.
		held := slices.Concat(f.to(single(addr)), isLocal(expr.CmpOpEq))
		ofFloating = append(ofFloating,
			kernel.NewRule(fmt.Sprint("other TCP ports of ", addr), held, protocol(expr.CmpOpEq, unix.IPPROTO_TCP), reset()),
			kernel.NewRule(fmt.Sprint("other protocols of ", addr), held, protocol(expr.CmpOpNeq, f.icmp),
				[]expr.Any{&expr.Reject{Type: unix.NFT_REJECT_ICMP_UNREACH, Code: f.portUnreachable}}),
		)
	}

	// With the same source port, the kernel would drop one of two new connections.
	masquerade := []expr.Any{&expr.Masq{FullyRandom: true}}
	sources := []*nftables.Rule{kernel.NewRule("replies of other machines return here", ctHas(expr.CtKeyMARK, markMasquerade), masquerade)}
	for _, subnet := range subnets {
		sources = append(sources, kernel.NewRule(fmt.Sprint("hairpin in ", subnet),
			ctHas(expr.CtKeyMARK, markBalanced), kernel.MatchPrefix(f.source, expr.CmpOpEq, subnet), f.to(subnet), masquerade))
	}

	// A NAT chain also sees the answer of reject, which is not new.
	enter := func(name string) *nftables.Rule {
		return kernel.NewRule("new connections to "+name, ctHas(expr.CtKeySTATE, expr.CtStateBitNEW), []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: name}})
	}
	skipProbe := kernel.NewRule("probes of backends",
		[]expr.Any{&expr.Meta{Key: expr.MetaKeyMARK, Register: 1}, &expr.Cmp{Register: 1, Data: native(markProbe)}}, verdict(expr.VerdictAccept))
	base := func(name string, kind nftables.ChainType, hook *nftables.ChainHook, priority nftables.ChainPriority, rules ...*nftables.Rule) kernel.Chain {
		return kernel.Chain{Chain: nftables.Chain{Name: name, Type: kind, Hooknum: hook, Priority: &priority}, Rules: rules}
	}
	outgoingMSS, incomingMSS := mssRules()
	// Podman and Docker have the priorities -100 and 100. Package nat has 99.
	return []kernel.Chain{
		{Chain: nftables.Chain{Name: "ports"}, Rules: append(ofFloating, ofMachine...)},
		{Chain: nftables.Chain{Name: "clients"}, Rules: p.clientRules(f)},
		base("handover", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, -150, unknown...),
		base("prerouting", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, -110, enter("clients"), enter("ports")),
		base("output", nftables.ChainTypeNAT, nftables.ChainHookOutput, -110, skipProbe, enter("ports")),
		base("mss", nftables.ChainTypeFilter, nftables.ChainHookPostrouting, -150, outgoingMSS),
		base("own-mss", nftables.ChainTypeFilter, nftables.ChainHookInput, -150, incomingMSS),
		base("postrouting", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, 90, sources...),
	}
}

// clientRules drop the new connections that Port.AllowFrom does not admit.
func (p plan) clientRules(f family) (rules []*nftables.Rule) {
	services := slices.DeleteFunc(slices.Clone(p.services), func(s service) bool { return s.family != f })
	if !slices.ContainsFunc(services, func(s service) bool { return len(s.allowFrom) > 0 }) {
		return nil
	}
	admit := verdict(expr.VerdictReturn)
	// Podman numbers its bridges, and the bridge of the overlay is podman-ID.
	for _, name := range append([]string{"podman*", "cni-podman*", "docker0", "docker_gwbridge"}, p.bridges...) {
		rules = append(rules, kernel.NewRule("containers on "+name, kernel.ArrivesOn(name), admit))
	}
	for _, s := range slices.Backward(services) { // floating addresses first, because a port without address matches them too
		name, others, otherwise := portName(s.addr, s.port), " drops other clients", verdict(expr.VerdictDrop)
		for _, network := range s.allowFrom {
			if familyOf(network.Addr()) == f {
				rules = append(rules, kernel.NewRule(fmt.Sprint(name, " admits ", network), s.match(), kernel.MatchPrefix(f.source, expr.CmpOpEq, network), admit))
			}
		}
		if len(s.allowFrom) == 0 {
			others, otherwise = " admits all clients", admit
		}
		rules = append(rules, kernel.NewRule(name+others, s.match(), otherwise))
	}
	return rules
}

// match selects the packets for the port.
func (s service) match() []expr.Any {
	port := slices.Concat(protocol(expr.CmpOpEq, unix.IPPROTO_TCP), []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
		&expr.Cmp{Register: 1, Data: binary.BigEndian.AppendUint16(nil, s.port)},
	})
	if s.addr.IsValid() {
		return slices.Concat(s.family.to(single(s.addr)), port)
	}
	// The kernel does not route a packet from loopback to a backend.
	return slices.Concat(port, kernel.MatchPrefix(s.family.destination, expr.CmpOpNeq, s.family.loopback), isLocal(expr.CmpOpEq))
}

// rules returns one rule for each target. With three targets, the first rule takes a third of the
// connections, the second takes half of the rest, and the last takes all others.
func (s service) rules() (rules []*nftables.Rule) {
	name, match := portName(s.addr, s.port), s.match()
	if len(s.targets) == 0 && s.listens {
		return []*nftables.Rule{kernel.NewRule(name+" is left to a local process", match, verdict(expr.VerdictAccept))}
	}
	if len(s.targets) == 0 {
		return []*nftables.Rule{kernel.NewRule(name+" has no backend", match, isLocal(expr.CmpOpEq), reset())}
	}
	for i, t := range s.targets {
		var choose []expr.Any
		if remaining := len(s.targets) - i; remaining > 1 {
			choose = []expr.Any{&expr.Numgen{Register: 1, Type: unix.NFT_NG_RANDOM, Modulus: uint32(remaining)}, &expr.Cmp{Register: 1, Data: native(0)}}
		}
		mark, place := uint32(markBalanced), "local"
		if t.remote {
			mark, place = markBalanced|markMasquerade, "remote"
		} else if t.forwarded {
			mark, place = markBalanced|markPublished, "container"
		}
		rules = append(rules, kernel.NewRule(fmt.Sprintf("%s to %s %s", name, place, t.addr), match, choose, []expr.Any{
			&expr.Ct{Key: expr.CtKeyMARK, Register: 1},
			&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: native(^mark), Xor: native(mark)},
			&expr.Ct{Key: expr.CtKeyMARK, Register: 1, SourceRegister: true},
			&expr.Immediate{Register: 1, Data: t.addr.Addr().AsSlice()},
			&expr.Immediate{Register: 2, Data: binary.BigEndian.AppendUint16(nil, t.addr.Port())},
			&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(s.family.id), RegAddrMin: 1, RegProtoMin: 2},
		}))
	}
	return rules
}

// mssRules make both ends of a connection send segments that fit a tunnel, even if they get no ICMP. The kernel
// never raises the MSS. outgoing takes the narrower of the routes to the untranslated source and to the
// destination. incoming is for a client on this machine, which may not learn the MTU even from ICMP. A rule
// for input cannot read a route, so it assumes the smallest MTU of IPv6.
func mssRules() (outgoing, incoming *nftables.Rule) {
	const optionMSS, smallest = 2, 1280 - 60
	isSYN := tcpFlags(syn, expr.CmpOpEq, syn)
	write := &expr.Exthdr{SourceRegister: 1, Op: expr.ExthdrOpTcpopt, Type: optionMSS, Offset: 2, Len: 2}
	toBigEndian := &expr.Byteorder{SourceRegister: 1, DestRegister: 1, Op: expr.ByteorderHton, Len: 2, Size: 2}
	ofRoute := []expr.Any{&expr.Rt{Register: 1, Key: expr.RtTCPMSS}, toBigEndian, write}
	fixed := []expr.Any{&expr.Immediate{Register: 1, Data: binary.BigEndian.AppendUint16(nil, smallest)}, write}
	return kernel.NewRule("segments fit the route", ctHas(expr.CtKeyMARK, markBalanced), isSYN, ofRoute),
		kernel.NewRule("segments fit any tunnel", ctHas(expr.CtKeyMARK, markMasquerade), isSYN, fixed)
}

// handoverRules handle TCP packets for a floating address that neither belong to a known connection nor
// open one. Without a rule, such a packet gets a reset, which ends a connection that another machine carries.
// The holder does send this reset when no handover runs, so that clients notice the crash of the old holder.
func (p plan) handoverRules(addr netip.Addr) (rules []*nftables.Rule) {
	f, drop := familyOf(addr), verdict(expr.VerdictDrop)
	stray := slices.Concat(f.to(single(addr)), tcpFlags(syn|ack, expr.CmpOpNeq, syn))
	unknown := ctHas(expr.CtKeySTATE, expr.CtStateBitNEW|expr.CtStateBitINVALID)
	if h, ok := p.handovers[addr]; ok {
		// If the address moves back, two machines pass packets to each other. dup lowers the TTL, but
		// does not check it.
		pass := []expr.Any{
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: f.ttl, Len: 1},
			&expr.Cmp{Op: expr.CmpOpGt, Register: 1, Data: []byte{1}},
			&expr.Immediate{Register: 1, Data: h.old.AsSlice()},
		}
		dup := &expr.Dup{RegAddr: 1}
		if index, err := strconv.Atoi(h.old.Zone()); err == nil {
			pass = append(pass, &expr.Immediate{Register: 2, Data: native(uint32(index))})
			dup.RegDev, dup.IsRegDevSet = 2, true
		}
		rules = append(rules, kernel.NewRule(fmt.Sprintf(handoverFormat, addr, h.old, h.until.UnixMilli()), stray, unknown, append(pass, dup), drop))
	}
	if _, ok := p.yields[addr]; ok {
		rules = append(rules, kernel.NewRule(fmt.Sprint("another machine takes ", addr), stray, unknown, drop))
	}
	return append(rules,
		kernel.NewRule(fmt.Sprint("another machine holds ", addr), stray, unknown, isLocal(expr.CmpOpNeq), drop),
		kernel.NewRule(fmt.Sprint("invalid packets for ", addr), stray, ctHas(expr.CtKeySTATE, expr.CtStateBitINVALID), drop),
	)
}

func (f family) to(p netip.Prefix) []expr.Any {
	return kernel.MatchPrefix(f.destination, expr.CmpOpEq, p)
}

// isLocal tests whether this machine has the destination address.
func isLocal(op expr.CmpOp) []expr.Any {
	return []expr.Any{&expr.Fib{Register: 1, FlagDADDR: true, ResultADDRTYPE: true}, &expr.Cmp{Op: op, Register: 1, Data: native(unix.RTN_LOCAL)}}
}

func protocol(op expr.CmpOp, number uint8) []expr.Any {
	return []expr.Any{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, &expr.Cmp{Op: op, Register: 1, Data: []byte{number}}}
}

// tcpFlags compares the bits of a mask in the flags of a TCP packet.
func tcpFlags(mask byte, op expr.CmpOp, want byte) []expr.Any {
	return append(protocol(expr.CmpOpEq, unix.IPPROTO_TCP),
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 13, Len: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{mask}, Xor: []byte{0}},
		&expr.Cmp{Op: op, Register: 1, Data: []byte{want}},
	)
}

// ctHas matches if a field of the conntrack entry has one of the bits.
func ctHas(key expr.CtKey, bits uint32) []expr.Any {
	return []expr.Any{
		&expr.Ct{Key: key, Register: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: native(bits), Xor: native(0)},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: native(0)},
	}
}

func reset() []expr.Any { return []expr.Any{&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}} }

func verdict(kind expr.VerdictKind) []expr.Any { return []expr.Any{&expr.Verdict{Kind: kind}} }

func native(v uint32) []byte { return binary.NativeEndian.AppendUint32(nil, v) }

func single(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }
