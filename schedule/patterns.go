package schedule

import (
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/internal/placement/nodeset"
)

// The kinds of patterns. Each kind is a field of Unit.
const (
	conflict     = iota // Conflicts
	softConflict        // SoftConflicts
	replace             // Replaces
)

// pattern is a pattern for unit names, such as "web@*.service". A unit carries the
// pattern if the pattern is in its Conflicts, SoftConflicts or Replaces.
type pattern struct {
	text   string
	prefix string // literal beginning of all names that match
	refs   int    // units that carry the pattern
	// Both fields count units per node. In carriers are the units that list the pattern in an
	// option. In matched are the units whose names match it.
	carriers, matched nodeset.Tally
}

func (p *pattern) matches(name string) bool {
	ok, err := path.Match(p.text, name)
	return ok && err == nil
}

// patternIndex finds the patterns that match a name without trying all patterns. The key
// of a pattern is the text before the first wildcard. To find the patterns for a name,
// patternIndex looks up each prefix of the name:
//
//	"web@*.service"  has the key "web@"
//	"web@1.service"  has the prefixes "", "w", "we", "web", "web@", "web@1", ...
//
// It skips a prefix if no key has the same length.
type patternIndex struct {
	byText   map[string]*pattern
	byPrefix map[string][]*pattern
	lengths  []int // of the prefixes, ascending
}

func newPatternIndex() patternIndex {
	return patternIndex{byText: map[string]*pattern{}, byPrefix: map[string][]*pattern{}}
}

// add returns the pattern with the given text. If there is none, add creates it and isNew
// is true.
func (x *patternIndex) add(text string) (p *pattern, isNew bool) {
	if p = x.byText[text]; p != nil {
		return p, false
	}
	p = &pattern{text: text, prefix: text}
	if i := strings.IndexAny(text, `*?[\`); i >= 0 {
		p.prefix = text[:i]
	}
	x.byText[text] = p
	x.byPrefix[p.prefix] = append(x.byPrefix[p.prefix], p)
	if i, known := slices.BinarySearch(x.lengths, len(p.prefix)); !known {
		x.lengths = slices.Insert(x.lengths, i, len(p.prefix))
	}
	return p, true
}

func (x *patternIndex) remove(p *pattern) {
	delete(x.byText, p.text)
	x.byPrefix[p.prefix] = without(x.byPrefix[p.prefix], p)
	if len(x.byPrefix[p.prefix]) == 0 {
		delete(x.byPrefix, p.prefix)
	}
}

// matching returns the patterns that match a name.
func (x *patternIndex) matching(name string) []*pattern {
	var found []*pattern
	for _, n := range x.lengths {
		if n > len(name) {
			break
		}
		for _, p := range x.byPrefix[name[:n]] {
			if p.matches(name) {
				found = append(found, p)
			}
		}
	}
	return found
}

// patterns returns the patterns of a unit by kind. Global units only use Conflicts.
func (u *Unit) patterns() [3][]string {
	if u.Global {
		return [3][]string{conflict: u.Conflicts}
	}
	return [3][]string{conflict: u.Conflicts, softConflict: u.SoftConflicts, replace: u.Replaces}
}

// carryPatterns records which patterns a unit carries. It compares each new pattern with
// the names of all units.
func (s *state) carryPatterns(u *unit) {
	for kind, texts := range u.patterns() {
		if len(texts) == 0 {
			continue
		}
		t := u.ownRelations()
		for _, text := range texts {
			p, isNew := s.patterns[kind].add(text)
			if slices.Contains(t.carries[kind], p) {
				continue
			}
			t.carries[kind] = append(t.carries[kind], p)
			p.refs++
			if !isNew {
				continue
			}
			for name, v := range s.units {
				if !strings.HasPrefix(name, p.prefix) || !p.matches(name) {
					continue
				}
				relations := v.ownRelations()
				relations.matches[kind] = append(relations.matches[kind], p)
				if v.node != nil {
					p.matched.Add(v.node.index, 1)
				}
				for i := range relations.on.All {
					p.matched.Add(i, 1)
				}
			}
		}
	}
}

// releasePattern records that one unit no longer carries a pattern. It removes the
// pattern if no other unit carries it.
func (s *state) releasePattern(kind int, p *pattern) {
	if p.refs--; p.refs > 0 {
		return
	}
	s.patterns[kind].remove(p)
	for name, v := range s.units {
		if strings.HasPrefix(name, p.prefix) && v.relations != &noRelations {
			v.matches[kind] = without(v.matches[kind], p)
		}
	}
}

// without returns a copy of a list without the given element.
func without[T comparable](list []T, element T) []T {
	i := slices.Index(list, element)
	if i < 0 {
		return list
	}
	return slices.Concat(list[:i], list[i+1:])
}

// conflictsWith reports whether two units may not share a machine because of their
// Conflicts.
func (u *unit) conflictsWith(v *unit) bool {
	return u != v && (u.carriesMatch(conflict, v) || v.carriesMatch(conflict, u))
}

// carriesMatch reports whether a pattern of u matches the name of v.
func (u *unit) carriesMatch(kind int, v *unit) bool {
	return slices.ContainsFunc(u.carries[kind], func(p *pattern) bool { return slices.Contains(v.matches[kind], p) })
}
