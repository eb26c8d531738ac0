//go:build linux

package privatenet

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/kernel"
)

// Admission limits the connections that the containers of this host open to IPv4 addresses of the overlay.
//
// The host of the client decides, because it masquerades most containers: the host of the server cannot tell
// them from each other, or from a proxy. So each host needs the Servers of all hosts, and only its own Clients.
type Admission struct {
	// Servers are closed to each container that no Group admits. The host itself reaches them.
	Servers []Server
	Groups  []Group
}

// Server is an address that admits only some containers.
type Server struct {
	Addr netip.Addr
	// TCP and UDP are the ports that stay open to all containers.
	TCP, UDP []uint16
}

// Group admits some containers of this host to some servers.
type Group struct {
	Clients, Servers []netip.Addr
}

// admissionTable exists in the families ip and bridge. The second has the containers on one bridge, whose packets
// the host does not route. The kernel may not track their connections, so that table only drops the SYN of TCP.
const admissionTable = kernel.AdmissionTable

// ApplyAdmission makes the tables "flannel_admission" match a. It writes nothing if they already match, so call it
// regularly to repair them. Open connections continue. A refused client gets no answer, so that a retry of TCP
// succeeds once a Group has it. The zero Admission removes the tables.
func ApplyAdmission(a Admission) error {
	var bridges []string
	if len(a.Servers) > 0 {
		links, err := kernel.Dump(netlink.LinkList)
		if err != nil {
			return fmt.Errorf("list interfaces: %w", err)
		}
		if bridges, err = kernel.InnerDevices(links); err != nil {
			return err
		}
		bridges = slices.DeleteFunc(bridges, func(name string) bool { return strings.HasPrefix(name, kernel.Owner) }) // the tunnel
	}
	err := a.write(nftables.TableFamilyIPv4, bridges)
	errBridge := a.write(nftables.TableFamilyBridge, nil)
	lacksFamily := errors.Is(errBridge, unix.EOPNOTSUPP) || errors.Is(errBridge, unix.EAFNOSUPPORT)
	if !lacksFamily {
		err = errors.Join(err, errBridge)
	}
	if err != nil {
		return fmt.Errorf("nftables rules that admit containers: %w", err)
	}
	return nil
}

// write replaces one table in one transaction, unless its chain "entry" has the same checksum.
func (a Admission) write(family nftables.TableFamily, bridges []string) error {
	conn, err := kernel.Nftables()
	if err != nil {
		return err
	}
	want := kernel.Ruleset{Table: &nftables.Table{Name: admissionTable, Family: family}, ChecksumIn: "entry"}
	if len(a.Servers) > 0 {
		entry, entryRules := entryOf(want.Table, bridges)
		checksum := kernel.NewRule(fmt.Sprintf("checksum %.8x", sha256.Sum256(fmt.Append(nil, a))), []expr.Any{&expr.Counter{}})
		rules, sets := a.admitRules()
		want.Sets = sets
		want.Chains = []kernel.Chain{{Chain: nftables.Chain{Name: "admit"}, Rules: rules}, {Chain: *entry, Rules: append(entryRules, checksum)}}
	}
	return want.Write(conn)
}

// entryOf returns the chain that sends each new connection of a container to the chain "admit".
func entryOf(table *nftables.Table, bridges []string) (*nftables.Chain, []*nftables.Rule) {
	// The chain runs after conntrack, and before each DNAT.
	entry := &nftables.Chain{
		Table:    table,
		Name:     "entry",
		Type:     nftables.ChainTypeFilter,
		Hooknum:  nftables.ChainHookPrerouting,
		Priority: nftables.ChainPriorityRef(-140),
	}
	admit := []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: "admit"}}
	if table.Family == nftables.TableFamilyBridge {
		const syn, ack, flagsOffset = 0x02, 0x10, 13
		isSYN := []expr.Any{
			&expr.Meta{Key: expr.MetaKeyPROTOCOL, Register: 1},
			&expr.Cmp{Register: 1, Data: binaryutil.BigEndian.PutUint16(unix.ETH_P_IP)},
			&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
			&expr.Cmp{Register: 1, Data: []byte{unix.IPPROTO_TCP}},
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: flagsOffset, Len: 1},
			&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{syn | ack}, Xor: []byte{0}},
			&expr.Cmp{Register: 1, Data: []byte{syn}},
		}
		const inputKind = 26 // NFT_META_IIFKIND
		fromContainer := []expr.Any{&expr.Meta{Key: inputKind, Register: 1}, &expr.Cmp{Register: 1, Data: []byte("veth\x00")}}
		return entry, []*nftables.Rule{kernel.NewRule("new connections of containers", fromContainer, isSYN, admit)}
	}
	rules := []*nftables.Rule{kernel.NewRule("known connections", []expr.Any{
		&expr.Ct{Key: expr.CtKeySTATE, Register: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: native(expr.CtStateBitESTABLISHED | expr.CtStateBitRELATED), Xor: native(0)},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: native(0)},
		&expr.Verdict{Kind: expr.VerdictAccept},
	})}
	for _, name := range bridges {
		rules = append(rules, kernel.NewRule("containers on "+name, kernel.ArrivesOn(name), admit))
	}
	return entry, rules
}

// admitRules returns the rules of the chain "admit", and their sets.
func (a Admission) admitRules() (rules []*nftables.Rule, sets []kernel.Set) {
	lookUp := func(name string, keyType nftables.SetDatatype, keys [][]byte) *expr.Lookup {
		sets = append(sets, kernel.Set{Name: name, KeyType: keyType, Keys: keys})
		return &expr.Lookup{SourceRegister: 1, SetName: name}
	}
	has := func(offset uint32, name string, addresses []netip.Addr) []expr.Any {
		var keys [][]byte
		for _, addr := range addresses {
			if addr.Is4() {
				keys = append(keys, addr.AsSlice())
			}
		}
		load := &expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: 4}
		return []expr.Any{load, lookUp(name, nftables.TypeIPAddr, keys)}
	}
	accept := []expr.Any{&expr.Verdict{Kind: expr.VerdictAccept}}

	for i, g := range a.Groups {
		from := has(ipv4.Source, fmt.Sprint("clients", i), g.Clients)
		to := has(ipv4.Destination, fmt.Sprint("servers", i), g.Servers)
		rules = append(rules, kernel.NewRule(fmt.Sprint("group ", i), from, to, accept))
	}
	var servers []netip.Addr
	var open [][]byte
	for _, s := range a.Servers {
		servers = append(servers, s.Addr)
		open = slices.Concat(open, s.keys(unix.IPPROTO_TCP, s.TCP), s.keys(unix.IPPROTO_UDP, s.UDP))
	}
	const second, third = unix.NFT_REG32_01, unix.NFT_REG32_02 // parts of register 1
	isOpen := []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: ipv4.Destination, Len: 4},
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: second},
		&expr.Payload{DestRegister: third, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
		lookUp("open", nftables.MustConcatSetType(nftables.TypeIPAddr, nftables.TypeInetProto, nftables.TypeInetService), open),
	}
	drop := []expr.Any{&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictDrop}}
	rules = append(rules,
		kernel.NewRule("ports for all containers", isOpen, accept),
		kernel.NewRule("all others", has(ipv4.Destination, "closed", servers), drop))
	return rules, sets
}

// keys returns the elements "ADDRESS . PROTOCOL . PORT". Each part fills four bytes.
func (s Server) keys(protocol byte, ports []uint16) (keys [][]byte) {
	if !s.Addr.Is4() {
		return nil
	}
	for _, port := range ports {
		keys = append(keys, slices.Concat(s.Addr.AsSlice(), []byte{protocol, 0, 0, 0}, binaryutil.BigEndian.PutUint16(port), []byte{0, 0}))
	}
	return keys
}
