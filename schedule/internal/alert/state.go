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

func encode(entries map[code.ID]entry) string {
	saved := map[string]entry{}
	for _, fault := range slices.SortedFunc(maps.Keys(entries), code.Compare) {
		key := code.OldKey(entries[fault].What)
		for saved[key] != (entry{}) {
			key += "+"
		}
		saved[key] = entries[fault]
	}
	state, _ := json.Marshal(saved) // cannot fail
	return string(state)
}

// decode takes a damaged state for an empty one, so that the open alerts are sent again.
func (t *Tracker) decode(state string) map[code.ID]entry {
	entries := map[code.ID]entry{}
	var saved map[string]entry
	if json.Unmarshal([]byte(state), &saved) != nil {
		return entries
	}
	for _, key := range slices.Sorted(maps.Keys(saved)) {
		e := saved[key]
		if e.Code == "" {
			e.ID = code.OfOldFinding(e.What, e.Advice, !t.Warns)
		}
		if !entries[e.Fault()].Sent { // 762f4f21 can have several entries for one fault
			entries[e.Fault()] = e
		}
	}
	return entries
}
