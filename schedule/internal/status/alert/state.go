package alert

import (
	"encoding/json"
	"maps"
	"slices"

	"github.com/strakeproject/strake/internal/code"
)

// The saved state is a JSON object of entries. Its keys mean nothing: a sender finds an entry by its code and subject.
// An entry of version 0.4.0 names no receiver, and counts for all. That version merges the entries of one fault.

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
			key := fault.Code + " " + fault.Subject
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
		if e.Code == "" { // version 0.3.0 has saved none, so its open alerts are sent again
			continue
		}
		if !entries[e.Fault()].Sent { // a fault can have an entry for all, and one for this receiver
			entries[e.Fault()] = e.entry
		}
	}
	return entries
}
