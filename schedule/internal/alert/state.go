package alert

import (
	"encoding/json"
	"maps"
	"slices"

	"github.com/strakeproject/strake/internal/code"
)

// The saved state is a JSON object of entries. During an upgrade, the sender can be of any release:
//
//   - 762f4f21 finds an entry by its key, and saves no code.
//   - Later releases ignore the keys, and find an entry by its code and subject.
//   - Up to 0.4.0, an entry names no receiver, and counts for all. These releases merge the entries of one fault.

// savedEntry is the entry of one receiver.
type savedEntry struct {
	entry
	To string `json:"to,omitempty"`
}

func encode(byReceiver map[string]entries) string {
	saved := map[string]savedEntry{}
	for _, to := range slices.Sorted(maps.Keys(byReceiver)) {
		entries := byReceiver[to]
		for _, fault := range slices.SortedFunc(maps.Keys(entries), code.Compare) {
			key := code.OldKey(entries[fault].What)
			for saved[key] != (savedEntry{}) {
				key += "+"
			}
			saved[key] = savedEntry{entries[fault], to}
		}
	}
	state, _ := json.Marshal(saved) // cannot fail
	return string(state)
}

// decode returns the entries of a receiver. It takes a damaged state for an empty one, so that the open alerts are
// sent again.
func (t *Tracker) decode(state, to string) entries {
	entries := entries{}
	var saved map[string]savedEntry
	if json.Unmarshal([]byte(state), &saved) != nil {
		return entries
	}
	for _, key := range slices.Sorted(maps.Keys(saved)) {
		e := saved[key]
		if e.To != "" && e.To != to {
			continue
		}
		if e.Code == "" {
			e.ID = code.OfOldFinding(e.What, e.Advice, !t.Warns)
		}
		if !entries[e.Fault()].Sent { // 762f4f21 can have several entries for one fault
			entries[e.Fault()] = e.entry
		}
	}
	return entries
}
