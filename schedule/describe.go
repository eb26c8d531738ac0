package schedule

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// This file turns explanations into sentences. The sentences are made from Code and Detail, so that a
// client can also describe the explanation of an older server.

// Describe is like String, but returns plain sentences with the names of the machines:
//
//	web@3.service cannot be placed: 3 machines considered
//	  m1 lacks the metadata region=eu.
//	  m2 has no free port 80: web@1.service uses it.
//	  m3 has no free port 80: web@2.service uses it.
//
// The function name returns the name of a machine.
func (e Explanation) Describe(name func(id string) string) string {
	named := e
	if e.Placed != "" {
		named.Placed = name(e.Placed)
	}
	lines := []string{named.Summary()}
	switch {
	case e.Never != nil && e.Never.Code == CodeInactive:
		lines[0] = e.Unit + " is inactive, and needs no machine"
	case e.Stays != nil && e.Stays.Code == CodeNotMovable:
		lines[0] = fmt.Sprintf("%s stays on %s: %s may not move", e.Unit, named.Placed, e.Stays.Detail)
	}
	for _, r := range e.Rejected {
		near := slices.DeleteFunc(slices.Clone(e.Nearest), func(n NearMiss) bool { return n.Code != r.Code })
		slices.SortFunc(near, func(a, b NearMiss) int { return strings.Compare(name(a.Machine), name(b.Machine)) })
		isEach := len(near) == r.Machines && len(r.Ports) < 2 // near has the details of each machine
		if !isEach {
			lines = append(lines, "  "+sentence(r.Describe(name)))
		}
		for _, n := range near {
			one := Rejection{Reason: n.Reason, Machines: 1, Sample: []string{n.Machine}, Ports: r.Ports}
			if isEach {
				lines = append(lines, "  "+sentence(one.Describe(name)))
			} else if e.Admitting == 0 && r.Alone < r.Machines {
				lines = append(lines, "  "+name(n.Machine)+" meets all other rules.")
			}
		}
	}
	if w := e.Waits; w != nil {
		lines = append(lines, fmt.Sprintf("It waits %s, ahead of the units with a lower priority.", Wait{name(w.Machine), w.Units}))
	}
	for _, c := range e.WouldFitIf {
		c.Machine, c.Moves = name(c.Machine), slices.Clone(c.Moves)
		for i, m := range c.Moves {
			c.Moves[i].To = name(m.To)
		}
		lines = append(lines, sentence("It would fit "+c.String()))
	}
	return strings.Join(lines, "\n") + "\n"
}

// sentence ends text with a full stop, unless it ends with the dots of a shortened list.
func sentence(text string) string { return strings.TrimSuffix(text, ".") + "." }

// The parts of details that Describe rewrites. The functions in rules write them.
var (
	metadataDetail = regexp.MustCompile(` is not in \{[^}]*\}`)
	peerDetail     = regexp.MustCompile(`which is on [^ ,]+`)
	resourceDetail = regexp.MustCompile(`(\S+): needs (\S+), `)
)

// Describe returns a sentence without a full stop: "m2 has no free port 80: web@1.service uses it". The
// function name returns the name of a machine.
func (r Rejection) Describe(name func(id string) string) string {
	var names []string
	for _, id := range r.Sample {
		names = append(names, name(id))
	}
	if slices.Sort(names); r.Machines > len(names) {
		names = append(names, fmt.Sprintf("%d more", r.Machines-len(names)))
	}
	say := func(one, many, rest string) string {
		if r.Machines > 1 {
			one = many
		}
		return joinWords(names, "and") + " " + one + " " + rest
	}
	after := func(prefix string) string { return strings.TrimPrefix(r.Detail, prefix) }
	switch r.Code {
	case CodeCordoned:
		return say("is", "are", "cordoned")
	case CodeDraining:
		return say("is", "are", "draining")
	case CodeMachineID:
		return say("is", "are", "ruled out: the unit must run on "+name(after("is not ")))
	case CodeDedicated:
		return say("is", "are", "dedicated "+r.Detail)
	case CodeMetadata:
		return say("lacks", "lack", "the metadata "+metadataDetail.ReplaceAllStringFunc(r.Detail, strings.NewReplacer(" is not in {", "=", ", ", " or ", "}", "").Replace))
	case CodeRequire:
		return say("does", "do", "not meet the condition "+after("not "))
	case CodePeer:
		return say("is", "are", "ruled out: the unit "+peerDetail.ReplaceAllStringFunc(r.Detail, func(s string) string {
			return "which is on " + name(strings.TrimPrefix(s, "which is on "))
		}))
	case CodeConflict:
		return say("has", "have", "a conflict: the unit may not run beside "+after("with "))
	case CodeReplaced:
		return say("is", "are", "ruled out: the unit is replaced there "+r.Detail)
	case CodeMaxPerMachine:
		return say("has", "have", "reached the limit: a machine runs "+r.Detail)
	case CodePort:
		return say("has", "have", "no free port"+r.describePorts())
	case CodeResource:
		return say("has", "have", "no room: the unit "+resourceDetail.ReplaceAllString(r.Detail, "needs $2 $1 and finds "))
	case CodeReserved:
		return say("keeps its", "keep their", "free room "+r.Detail+", which has a higher priority")
	case CodeSpread:
		return say("is", "are", "ruled out: the instances would be too uneven over "+r.Detail)
	}
	return say("refuses", "refuse", "the unit: "+r.Reason.String())
}

// describePorts completes "has no free port".
func (r Rejection) describePorts() string {
	holders, isHeld := strings.CutPrefix(r.Detail, "held by ")
	if !isHeld {
		return ": " + r.Detail
	}
	verb, object := "uses", "it"
	if strings.Contains(holders, ", ") {
		verb = "use"
	}
	if len(r.Ports) > 1 {
		object = "them"
	}
	return fmt.Sprintf(" %s: %s %s %s", cmp.Or(joinWords(r.Ports, "or"), "for the unit"), holders, verb, object)
}

// joinWords returns "a, b and c".
func joinWords(words []string, and string) string {
	last := len(words) - 1
	if last < 1 {
		return strings.Join(words, "")
	}
	return strings.Join(words[:last], ", ") + " " + and + " " + words[last]
}
