//go:build linux

package kernel

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"github.com/google/nftables/xt"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Nftables returns a connection whose transactions may have the addresses of a whole cluster.
//
// It has no deadline. The kernel answers within the call that sends a request, and the library never waits for more.
// But it would repeat its read for ever if the process had stood still until after a deadline.
func Nftables(options ...nftables.ConnOption) (*nftables.Conn, error) {
	// The kernel allocates only what it uses. In a user namespace it grants less, which is enough for about a hundred rules.
	const wholeTransaction = 256 << 20
	enlarge := nftables.WithSockOptions(func(c *netlink.Conn) error {
		return errors.Join(c.SetReadBuffer(wholeTransaction), c.SetWriteBuffer(wholeTransaction))
	})
	return nftables.New(append(options, enlarge)...)
}

// NewRule returns an nftables rule with a comment. SameRules compares only comments, so the comments of a
// chain must contain all its parameters.
func NewRule(comment string, parts ...[]expr.Any) *nftables.Rule {
	return &nftables.Rule{Exprs: slices.Concat(parts...), UserData: userdata.AppendString(nil, userdata.TypeComment, comment)}
}

// SameRules reports whether two lists of rules have the same comments.
func SameRules(a, b []*nftables.Rule) bool {
	return slices.EqualFunc(a, b, func(a, b *nftables.Rule) bool { return CommentOf(a) == CommentOf(b) })
}

// IsForward reports whether c is iptables' chain FORWARD.
func IsForward(c *nftables.Chain) bool { return c.Table.Name == "filter" && c.Name == "FORWARD" }

// LoadAddr reads an address of the same family as p from the IP header.
func LoadAddr(offset uint32, p netip.Prefix) *expr.Payload {
	return &expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: uint32(p.Addr().BitLen() / 8)}
}

// MatchPrefix compares an address in the IP header with a prefix.
func MatchPrefix(offset uint32, op expr.CmpOp, p netip.Prefix) []expr.Any {
	addr := LoadAddr(offset, p)
	return []expr.Any{
		addr,
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: addr.Len, Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen()), Xor: make([]byte, addr.Len)},
		&expr.Cmp{Op: op, Register: 1, Data: p.Masked().Addr().AsSlice()},
	}
}

// ArrivesOn matches the name of the input interface. It may end with a star.
func ArrivesOn(pattern string) []expr.Any { return matchInterface(expr.MetaKeyIIFNAME, pattern) }

// LeavesOn is like ArrivesOn, for the output interface.
func LeavesOn(pattern string) []expr.Any { return matchInterface(expr.MetaKeyOIFNAME, pattern) }

func matchInterface(key expr.MetaKey, pattern string) []expr.Any {
	name, isPrefix := strings.CutSuffix(pattern, "*")
	if !isPrefix {
		name += strings.Repeat("\x00", unix.IFNAMSIZ-len(name))
	}
	return []expr.Any{&expr.Meta{Key: key, Register: 1}, &expr.Cmp{Register: 1, Data: []byte(name)}}
}

// ReplaceRules replaces the rules of a chain whose comments begin with prefix, unless they equal want.
func ReplaceRules(conn *nftables.Conn, chain *nftables.Chain, prefix string, want []*nftables.Rule) error {
	actual, err := conn.GetRules(chain.Table, chain)
	if err != nil {
		return err
	}
	actual = slices.DeleteFunc(actual, func(r *nftables.Rule) bool { return !strings.HasPrefix(CommentOf(r), prefix) })
	if SameRules(actual, want) {
		return nil
	}
	for _, r := range actual {
		err = errors.Join(err, conn.DelRule(r))
	}
	AddRules(conn, chain, want)
	return err
}

// CommentOf returns the comment of a rule. iptables-restore turns a comment into a match.
func CommentOf(r *nftables.Rule) string {
	for _, e := range r.Exprs {
		if m, ok := e.(*expr.Match); ok {
			if comment, ok := m.Info.(*xt.Comment); ok {
				return string(*comment)
			}
		}
	}
	comment, _ := userdata.GetString(r.UserData, userdata.TypeComment)
	return comment
}

// AddRules appends rules to a chain.
func AddRules(conn *nftables.Conn, chain *nftables.Chain, rules []*nftables.Rule) {
	for _, r := range rules {
		// The library gives the rule its handle. With that, a second use would replace a rule.
		conn.AddRule(&nftables.Rule{Table: chain.Table, Chain: chain, Exprs: r.Exprs, UserData: r.UserData})
	}
}

// AdmissionTable has the rules with which package nat closes addresses to some containers. Package firewall must
// not take them for the fault of another program.
const AdmissionTable = "flannel_admission"
