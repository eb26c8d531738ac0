//go:build linux

package firewall

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/net/kernel"
)

// This file judges forwarded packets by the table "filter" of iptables-legacy, which nftables does not show. The rules
// that admit containers beside Docker exist only in nftables, so the remedy is to leave iptables-legacy.

var legacyCommands = []string{
	"for p in iptables ip6tables; do update-alternatives --set $p /usr/sbin/$p-nft; done",
	"# Then reboot, so that Docker and the firewall write their rules anew.",
}

// addLegacy adds the packets that iptables-legacy is certain to drop.
func (e *BlockedError) addLegacy(forwarded []packet) error {
	tables, _ := os.ReadFile("/proc/thread-self/net/ip_tables_names") // the file exists only with the module
	if len(forwarded) == 0 || !slices.Contains(strings.Fields(string(tables)), "filter") {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), kernel.Timeout)
	defer cancel()
	// command.Output would start the program on another thread, which may be in another network namespace.
	saved, err := command.New(ctx, "iptables-legacy-save", "-t", "filter").Output()
	if err != nil {
		return fmt.Errorf("read iptables-legacy: %w", err)
	}
	rules, forward := parseLegacy(string(saved))
	for _, p := range forwarded {
		if rules.drops(forward, p) != "" {
			e.add("iptables-legacy", p, legacyCommands)
		}
	}
	return nil
}

var legacyComment = regexp.MustCompile(` -m comment --comment ("(\\.|[^"\\])*"|\S+)`)

// parseLegacy translates the output of iptables-save. The result reads nothing from the kernel.
func parseLegacy(saved string) (_ *ruleset, forward *nftables.Chain) {
	var table nftables.Table
	forward = &nftables.Chain{Table: &table, Name: "FORWARD", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookForward}
	r := &ruleset{rules: map[chainName][]*nftables.Rule{{table, forward.Name}: nil}}
	isChain := func(name string) bool { _, exists := r.rules[chainName{table, name}]; return exists }
	for line := range strings.Lines(saved) {
		switch words := strings.Fields(legacyComment.ReplaceAllString(line, "")); {
		case len(words) < 2:
		case words[0] == ":FORWARD" && words[1] == "DROP":
			forward.Policy = new(nftables.ChainPolicyDrop)
		case strings.HasPrefix(words[0], ":"):
			r.rules[chainName{table, words[0][1:]}] = nil
		case words[0] == "-A":
			c := chainName{table, words[1]}
			r.rules[c] = append(r.rules[c], &nftables.Rule{Exprs: parseLegacyRule(words[2:], isChain)})
		}
	}
	return r, forward
}

func parseLegacyRule(words []string, isChain func(string) bool) (all []expr.Any) {
	for len(words) >= 2 {
		isNegated := words[0] == "!" && len(words) > 2
		if isNegated {
			words = words[1:]
		}
		flag, value := words[0], words[1]
		switch {
		case flag == "-j" && isChain(value):
			return append(all, &expr.Verdict{Kind: expr.VerdictJump, Chain: value})
		case flag == "-g" && isChain(value):
			return append(all, &expr.Verdict{Kind: expr.VerdictGoto, Chain: value})
		case flag == "-j":
			return append(all, legacyTarget(value))
		}
		if match := legacyMatch(flag, value, isNegated); match != nil {
			all = append(all, match...)
			words = words[2:]
		} else {
			all = append(all, &expr.Match{Name: flag}) // it may match
			words = words[1:]
		}
	}
	return all
}

func legacyTarget(name string) expr.Any {
	kinds := map[string]expr.VerdictKind{"ACCEPT": expr.VerdictAccept, "DROP": expr.VerdictDrop, "RETURN": expr.VerdictReturn}
	if kind, isVerdict := kinds[name]; isVerdict {
		return &expr.Verdict{Kind: kind}
	}
	return &expr.Target{Name: name}
}

// legacyMatch returns nil for a flag that it does not know.
func legacyMatch(flag, value string, isNegated bool) (match []expr.Any) {
	const source, destination = 12, 16 // offsets in the header
	network, err := netip.ParsePrefix(value)
	isNetwork := err == nil && network.Addr().Is4()
	isName := len(value) < unix.IFNAMSIZ
	pattern := strings.Replace(value, "+", "*", 1)
	switch {
	case flag == "-i" && isName:
		match = kernel.ArrivesOn(pattern)
	case flag == "-o" && isName:
		match = kernel.LeavesOn(pattern)
	case flag == "-s" && isNetwork:
		match = kernel.MatchPrefix(source, expr.CmpOpEq, network)
	case flag == "-d" && isNetwork:
		match = kernel.MatchPrefix(destination, expr.CmpOpEq, network)
	case (flag == "--ctstate" || flag == "--state") && !isNegated:
		state := &xt.ConntrackMtinfo3{}
		state.MatchFlags = uint16(xt.ConntrackState)
		bits := map[string]uint32{"NEW": expr.CtStateBitNEW, "ESTABLISHED": expr.CtStateBitESTABLISHED}
		for name := range strings.SplitSeq(value, ",") {
			state.StateMask |= uint16(bits[name])
		}
		return []expr.Any{&expr.Match{Name: "conntrack", Info: state}}
	default:
		return nil
	}
	if comparison, ok := match[len(match)-1].(*expr.Cmp); ok && isNegated {
		comparison.Op = expr.CmpOpNeq
	}
	return match
}
