//go:build linux

package firewall

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/kernel"
)

// Confinement has the exceptions of a Confiner.
type Confinement struct {
	// Peers are the hosts of the cluster. They count as inside, and so do the subnets behind them.
	Peers []netip.Addr
	// Allow has further destinations.
	Allow []netip.Prefix
	// FreeBridge names a bridge whose containers are not confined. Default: none.
	FreeBridge string
}

// Confiner refuses the connections that containers and services open to the outside, with IPv4 and IPv6. Replies to
// clients pass. The inside is the host, its containers, the overlay and the peers. It needs Linux 5.13 and cgroup v2.
//
// The rules name what is free, so a new slice or bridge is confined from its first packet:
//
//	forwarded packets                                                         confined
//	system.slice, init.scope, the slice of this process, and the kernel       free, except for SMTP
//	user.slice                                                                free for root and apt, except for SMTP
//	all other slices, such as machine.slice                                   confined
//
// SMTP is refused because a service may hand its mail to a server of the host.
//
// Two tables have the same rules. The first outlasts the process. The second belongs to a socket of the Confiner, so
// that "nft flush ruleset" spares it.
//
// The zero value is ready. It is not safe for concurrent use.
type Confiner struct {
	owner   *nftables.Conn  // of ownedTable; nil before the first Apply
	watcher *kernel.Watcher // nil before the first Apply
}

const (
	lastingTable = "strake_confine"
	ownedTable   = "strake_confine_owned"
)

// Apply makes the rules match c. It writes nothing if they already match, so call it after each signal of Changed,
// and every few seconds.
func (f *Confiner) Apply(c Confinement) error {
	if f.watcher == nil {
		f.watcher = watchRulesAndLinks()
	}
	chains, err := c.chains()
	if err != nil {
		return err
	}
	conn, err := kernel.Nftables()
	if err == nil {
		err = kernel.Ruleset{Table: &nftables.Table{Name: lastingTable, Family: nftables.TableFamilyINet}, Chains: chains}.Write(conn)
	}
	if err == nil {
		err = f.writeOwned(chains)
	}
	if err != nil {
		return fmt.Errorf("write the rules with nftables: %w", err)
	}
	return nil
}

// Changed returns a channel that receives a value after a change of the rules or the interfaces. Call Apply first.
func (f *Confiner) Changed() <-chan struct{} { return f.watcher.Changed() }

// Close ends the Confiner. The rules stay until the next boot, a flush, or RemoveConfinement.
func (f *Confiner) Close() {
	if f.watcher != nil {
		f.watcher.Close()
	}
	if f.owner != nil {
		_ = f.owner.CloseLasting() // the kernel deletes the table in any case
		f.owner = nil
	}
}

// RemoveConfinement deletes the rules of a closed Confiner.
func RemoveConfinement() error {
	conn, err := kernel.Nftables()
	if err != nil {
		return err
	}
	none := kernel.Ruleset{Table: &nftables.Table{Name: lastingTable, Family: nftables.TableFamilyINet}}
	if err := none.Write(conn); err != nil {
		return fmt.Errorf("delete the table %s: %w", lastingTable, err)
	}
	return nil
}

func (f *Confiner) writeOwned(chains []kernel.Chain) (err error) {
	if f.owner == nil {
		if f.owner, err = kernel.Nftables(nftables.AsLasting()); err != nil {
			return err
		}
	}
	table := &nftables.Table{Name: ownedTable, Family: nftables.TableFamilyINet, Flags: nftables.TableFlagOwner}
	return kernel.Ruleset{Table: table, Chains: chains}.Write(f.owner)
}

const confinedChain = "confined"

func (c Confinement) chains() ([]kernel.Chain, error) {
	links, err := kernel.Dump(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	inner, err := kernel.InnerDevices(links)
	if err != nil {
		return nil, err
	}
	output, err := processRules()
	if err != nil {
		return nil, err
	}
	var forward []*nftables.Rule
	if c.FreeBridge != "" {
		forward = append(forward, kernel.NewRule("from "+c.FreeBridge, kernel.ArrivesOn(c.FreeBridge), verdict(expr.VerdictAccept)))
	}
	forward = append(forward, kernel.NewRule("containers", toConfined()))
	filter := func(name string, hook *nftables.ChainHook) nftables.Chain {
		// The priority is after DNAT, so the destination is the real one.
		return nftables.Chain{Name: name, Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: nftables.ChainPriorityFilter}
	}
	return []kernel.Chain{
		{Chain: nftables.Chain{Name: confinedChain}, Rules: c.destinationRules(append(inner, "lo"))},
		{Chain: filter("output", nftables.ChainHookOutput), Rules: output},
		{Chain: filter("forward", nftables.ChainHookForward), Rules: forward},
	}, nil
}

// destinationRules judge each packet, and not only the first: a connection from before the rules must end, too.
func (c Confinement) destinationRules(inner []string) (rules []*nftables.Rule) {
	accept := func(comment string, matches ...[]expr.Any) {
		rules = append(rules, kernel.NewRule(comment, slices.Concat(matches...), verdict(expr.VerdictAccept)))
	}
	const reply = 1 // IP_CT_DIR_REPLY
	accept("replies", []expr.Any{&expr.Ct{Key: expr.CtKeyDIRECTION, Register: 1}, equals(reply)})
	for _, device := range inner {
		accept("to "+device, kernel.LeavesOn(device))
	}
	for _, peer := range c.Peers {
		accept("to the peer "+peer.String(), toNetwork(netip.PrefixFrom(peer, peer.BitLen())))
		if peer.Is4() { // for the backend host-gw
			accept("through the peer "+peer.String(), []expr.Any{&expr.Rt{Key: expr.RtNexthop4, Register: 1}, equals(peer.AsSlice()...)})
		}
	}
	for _, network := range c.Allow {
		accept("to the allowed "+network.String(), toNetwork(network))
	}
	invalid := binary.NativeEndian.AppendUint32(nil, expr.CtStateBitINVALID)
	return append(rules,
		kernel.NewRule("a reset would end the connection of a late reply",
			[]expr.Any{&expr.Ct{Key: expr.CtKeySTATE, Register: 1}, equals(invalid...)}, verdict(expr.VerdictDrop)),
		kernel.NewRule("refuse TCP", isTCP(), []expr.Any{&expr.Counter{}, &expr.Reject{Type: unix.NFT_REJECT_TCP_RST}}),
		kernel.NewRule("refuse the rest",
			[]expr.Any{&expr.Counter{}, &expr.Reject{Type: unix.NFT_REJECT_ICMPX_UNREACH, Code: unix.NFT_REJECT_ICMPX_ADMIN_PROHIBITED}}),
	)
}

// processRules select the confined processes. The kernel compares control groups by their inodes. A socket of the
// root group matches no such comparison.
func processRules() (rules []*nftables.Rule, _ error) {
	root, err := cgroupRoot()
	if err != nil {
		return nil, err
	}
	for _, port := range []uint16{25, 465, 587} {
		toPort := []expr.Any{
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
			equals(binary.BigEndian.AppendUint16(nil, port)...),
		}
		rules = append(rules, kernel.NewRule(fmt.Sprint("mail to port ", port), isTCP(), toPort, toConfined()))
	}
	var isElsewhere []expr.Any
	var inodes []uint64
	for _, name := range freeGroups() {
		var stat unix.Stat_t
		if err := unix.Stat(filepath.Join(root, name), &stat); errors.Is(err, unix.ENOENT) && name != "system.slice" {
			continue
		} else if err != nil {
			return nil, fmt.Errorf("find the control group %s: %w", name, err)
		}
		inodes = append(inodes, stat.Ino)
		isElsewhere = append(isElsewhere, inGroup(expr.CmpOpNeq, stat.Ino)...)
		if name == userSlice {
			rules = append(rules, kernel.NewRule(fmt.Sprint("logins of users, in ", stat.Ino), inGroup(expr.CmpOpEq, stat.Ino), isOrdinaryUser(), toConfined()))
		}
	}
	return append(rules, kernel.NewRule(fmt.Sprint("control groups other than ", inodes), isElsewhere, toConfined())), nil
}

const userSlice = "user.slice"

// freeGroups returns the names of the top control groups of the host's own programs.
func freeGroups() []string {
	names := []string{"system.slice", "init.scope", userSlice}
	text, _ := os.ReadFile("/proc/self/cgroup") // without it, this process may be confined
	_, path, _ := strings.Cut("\n"+string(text), "\n0::/")
	own, _, _ := strings.Cut(strings.TrimSpace(path), "/")
	if strings.HasSuffix(own, ".slice") && own != "machine.slice" && !slices.Contains(names, own) {
		names = append(names, own)
	}
	return names
}

func cgroupRoot() (string, error) {
	for _, dir := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} {
		var stat unix.Statfs_t
		if unix.Statfs(dir, &stat) == nil && stat.Type == unix.CGROUP2_SUPER_MAGIC {
			return dir, nil
		}
	}
	return "", errors.New("the host has no cgroup v2")
}

// inGroup compares the top control group of a packet's socket.
func inGroup(op expr.CmpOp, inode uint64) []expr.Any {
	return []expr.Any{
		&expr.Socket{Key: expr.SocketKeyCgroupv2, Level: 1, Register: 1},
		&expr.Cmp{Op: op, Register: 1, Data: binary.NativeEndian.AppendUint64(nil, inode)},
	}
}

// isOrdinaryUser matches all users but root and the one as which apt downloads. With su or with a rootless Podman,
// the processes of a service move into the slice of such a user.
func isOrdinaryUser() (matches []expr.Any) {
	apt, _ := user.Lookup("_apt") // only Debian and its kin have it
	for _, text := range []string{"0", cmp.Or(apt, &user.User{}).Uid} {
		if id, err := strconv.ParseUint(text, 10, 32); err == nil {
			matches = append(matches,
				&expr.Meta{Key: expr.MetaKeySKUID, Register: 1},
				&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: binary.NativeEndian.AppendUint32(nil, uint32(id))})
		}
	}
	return matches
}

func toNetwork(p netip.Prefix) []expr.Any {
	family := byte(unix.NFPROTO_IPV6)
	offset := uint32(24) // of the destination in the header
	if p.Addr().Is4() {
		family = unix.NFPROTO_IPV4
		offset = 16
	}
	isOfFamily := []expr.Any{&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1}, equals(family)}
	return append(isOfFamily, kernel.MatchPrefix(offset, expr.CmpOpEq, p)...)
}

func isTCP() []expr.Any {
	return []expr.Any{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, equals(unix.IPPROTO_TCP)}
}

func equals(data ...byte) *expr.Cmp { return &expr.Cmp{Register: 1, Data: data} }

func verdict(kind expr.VerdictKind) []expr.Any { return []expr.Any{&expr.Verdict{Kind: kind}} }

func toConfined() []expr.Any {
	return []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: confinedChain}}
}
