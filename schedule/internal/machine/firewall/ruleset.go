//go:build linux

package firewall

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/kernel"
)

// ruleset follows a packet through the chains, as the kernel would:
//
//  1. The packet passes each base chain of its hooks. A drop in one of them is final.
//  2. A rule matches always, never, or maybe. After maybe, both ways are followed.
//  3. A base chain blocks the packet if no way ends with accept.
//
// A real packet would not name the chain, and to be forwarded it needs a container at each end.
type ruleset struct {
	conn   *nftables.Conn
	chains []*nftables.Chain
	rules  map[chainName][]*nftables.Rule // read at their first use
	err    error                          // of the first read that has failed
}

type chainName struct {
	table nftables.Table
	name  string
}

type match int

const (
	never match = iota
	maybe
	always
)

func matchIf(condition bool) match {
	if condition {
		return always
	}
	return never
}

// outcome has the ways in which a chain can end.
type outcome struct {
	accepts, returns bool
	droppedBy        string // the last chain that can drop the packet
}

// maxDepth is the kernel's limit for nested jumps.
const maxDepth = 16

func readRuleset() (*ruleset, error) {
	conn, err := nftables.New(nftables.AsLasting())
	if err != nil {
		return nil, fmt.Errorf("read nftables: %w", err)
	}
	r := &ruleset{conn: conn, rules: map[chainName][]*nftables.Rule{}}
	tables, err := conn.ListTables()
	if err == nil {
		r.chains, err = conn.ListChains()
	}
	if err != nil {
		r.close()
		return nil, fmt.Errorf("read nftables: %w", err)
	}
	for _, t := range tables {
		isDormant := t.Flags&nftables.TableFlagDormant != 0
		seesIPv4 := t.Family == nftables.TableFamilyIPv4 || t.Family == nftables.TableFamilyINet
		if isDormant || !seesIPv4 || t.Name == kernel.AdmissionTable {
			r.chains = slices.DeleteFunc(r.chains, func(c *nftables.Chain) bool { return c.Table.Name == t.Name && c.Table.Family == t.Family })
		}
	}
	return r, nil
}

func (r *ruleset) close() { _ = r.conn.CloseLasting() }

// drops returns the chain in which a base chain is certain to drop the packet, or "".
func (r *ruleset) drops(base *nftables.Chain, p packet) string {
	hook := nftables.ChainHookInput
	if p.isForwarded {
		hook = nftables.ChainHookForward
	}
	if base.Type != nftables.ChainTypeFilter || base.Hooknum == nil || *base.Hooknum != *hook && *base.Hooknum != *nftables.ChainHookPrerouting {
		return ""
	}
	switch o := r.follow(chainName{*base.Table, base.Name}, p, 0); {
	case o.accepts, o.returns && (base.Policy == nil || *base.Policy == nftables.ChainPolicyAccept):
		return ""
	case o.returns:
		return base.Name
	default:
		return o.droppedBy
	}
}

func (r *ruleset) follow(c chainName, p packet, depth int) (o outcome) {
	if _, ok := r.rules[c]; !ok {
		rules, err := r.conn.GetRules(&c.table, &nftables.Chain{Name: c.name})
		r.rules[c], r.err = rules, cmp.Or(r.err, err)
	}
	for _, rule := range r.rules[c] {
		m, verdict := r.evaluate(&c.table, rule, p)
		if m == never || verdict.Kind == expr.VerdictContinue {
			continue
		}
		continues := m == maybe
		switch kind := verdict.Kind; {
		case kind == expr.VerdictDrop:
			o.droppedBy = c.name
		case kind == expr.VerdictReturn:
			o.returns = true
		case (kind == expr.VerdictJump || kind == expr.VerdictGoto) && depth < maxDepth:
			inner := r.follow(chainName{c.table, verdict.Chain}, p, depth+1)
			o.accepts, o.droppedBy = inner.accepts, cmp.Or(inner.droppedBy, o.droppedBy)
			o.returns = o.returns || inner.returns && kind == expr.VerdictGoto
			continues = continues || inner.returns && kind == expr.VerdictJump
		default:
			o.accepts = true
		}
		if o.accepts || !continues {
			return o
		}
	}
	o.returns = true
	return o
}

// evaluate tells whether a rule matches, and its verdict.
func (r *ruleset) evaluate(table *nftables.Table, rule *nftables.Rule, p packet) (match, expr.Verdict) {
	m, registers := always, map[uint32][]byte{}
	// The library omits expressions that it does not know, so a value must not stay in its register.
	take := func(register uint32) []byte {
		defer clear(registers)
		return registers[register]
	}
	ignoresSource := p.AnySource && slices.ContainsFunc(rule.Exprs, readsPort)
	for _, e := range rule.Exprs {
		switch e := e.(type) {
		case *expr.Counter, *expr.Log:
		case *expr.Meta:
			registers[e.Register] = p.meta(e.Key)
		case *expr.Payload:
			registers[e.DestRegister] = p.payload(e)
			if ignoresSource && readsSource(e) {
				delete(registers, e.DestRegister)
			}
		case *expr.Ct:
			registers[e.Register] = p.conntrack(e.Key)
		case *expr.Bitwise:
			registers[e.DestRegister] = mask(take(e.SourceRegister), e)
		case *expr.Cmp:
			m = min(m, compare(registers[e.Register], e.Op, e.Data))
			if e.Op != expr.CmpOpGte { // the upper end of a range follows
				clear(registers)
			}
		case *expr.Range:
			value := take(e.Register)
			inside := min(compare(value, expr.CmpOpGte, e.FromData), compare(value, expr.CmpOpLte, e.ToData))
			m = min(m, inside.invertIf(e.Op == expr.CmpOpNeq))
		case *expr.Lookup:
			found, data := r.lookup(table, e.SetName, take(e.SourceRegister))
			if m = min(m, found.invertIf(e.Invert)); e.IsDestRegSet && e.DestRegister == unix.NFT_REG_VERDICT {
				return m, decodeVerdict(data)
			}
		case *expr.Match:
			m = min(m, p.extension(e))
		case *expr.Verdict:
			return m, *e
		case *expr.Reject:
			return m, expr.Verdict{Kind: expr.VerdictDrop}
		case *expr.Queue:
			return m, expr.Verdict{Kind: expr.VerdictAccept}
		case *expr.Target:
			switch e.Name {
			case "REJECT":
				return m, expr.Verdict{Kind: expr.VerdictDrop}
			case "NFQUEUE":
				return m, expr.Verdict{Kind: expr.VerdictAccept}
			}
		default:
			m = maybe
			clear(registers)
		}
		if m == never {
			break
		}
	}
	return m, expr.Verdict{Kind: expr.VerdictContinue}
}

func readsPort(e expr.Any) bool {
	switch e := e.(type) {
	case *expr.Payload:
		return e.Base == expr.PayloadBaseTransportHeader && e.Offset+e.Len == 4
	case *expr.Match:
		return e.Name == "tcp" || e.Name == "udp" || e.Name == "multiport"
	}
	return false
}

func readsSource(e *expr.Payload) bool {
	return e.Base == expr.PayloadBaseNetworkHeader && e.Offset == 12
}

func (m match) invertIf(condition bool) match {
	if condition {
		return always - m
	}
	return m
}

func mask(value []byte, e *expr.Bitwise) []byte {
	if len(e.Mask) != len(value) || len(e.Xor) != len(value) {
		return nil
	}
	for i := range value {
		value[i] = value[i]&e.Mask[i] ^ e.Xor[i]
	}
	return value
}

func compare(value []byte, op expr.CmpOp, data []byte) match {
	if len(value) < len(data) {
		return maybe
	}
	order := bytes.Compare(value[:len(data)], data)
	switch op {
	case expr.CmpOpEq, expr.CmpOpNeq:
		return matchIf(order == 0).invertIf(op == expr.CmpOpNeq)
	case expr.CmpOpLt, expr.CmpOpGte:
		return matchIf(order < 0).invertIf(op == expr.CmpOpGte)
	default:
		return matchIf(order > 0).invertIf(op == expr.CmpOpLte)
	}
}

// lookup tells whether a set has a key. For a map, it also returns the data.
func (r *ruleset) lookup(table *nftables.Table, name string, key []byte) (_ match, data []byte) {
	if key == nil {
		return maybe, nil
	}
	set, err := r.conn.GetSetByName(table, name)
	if err != nil { // the library does not know all types of keys
		return maybe, nil
	}
	elements, err := r.conn.GetSetElements(set)
	if err != nil {
		return maybe, nil
	}
	floor := nftables.SetElement{IntervalEnd: true} // the greatest element up to key
	for _, e := range elements {
		switch order := bytes.Compare(e.Key, floor.Key); {
		case len(e.Key) != len(key): // a concatenation, or the element *
			return maybe, nil
		case bytes.Compare(e.Key, key) <= 0 && (order > 0 || order == 0 && !e.IntervalEnd):
			floor = e
		}
	}
	return matchIf(!floor.IntervalEnd && (set.Interval || bytes.Equal(floor.Key, key))), floor.Val
}

// decodeVerdict decodes the data of a verdict map. An unknown verdict counts as accept.
func decodeVerdict(data []byte) expr.Verdict {
	v := expr.Verdict{Kind: expr.VerdictAccept}
	attributes, _ := nl.ParseRouteAttr(data)
	for _, a := range attributes {
		switch {
		case a.Attr.Type == unix.NFTA_VERDICT_CODE && len(a.Value) == 4:
			v.Kind = expr.VerdictKind(int32(binary.BigEndian.Uint32(a.Value)))
		case a.Attr.Type == unix.NFTA_VERDICT_CHAIN:
			v.Chain = strings.TrimRight(string(a.Value), "\x00")
		}
	}
	return v
}
