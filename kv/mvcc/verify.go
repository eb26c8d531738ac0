package mvcc

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/kv/internal/state"
)

// Content has all that a client can read. It leaves out the compacted history, which is about to be deleted.
func (section) Content(r pebble.Reader) (state.ContentRule, error) {
	h, err := readHead(r)
	isReadable := func(revision int64) bool { return h.compacted < revision && revision <= h.revision }
	return func(key, value []byte) ([]byte, bool, error) {
		isHistory := key[0] == tableUndo || key[0] == tableLog
		if isHistory && !isReadable(lastNumber(key)) {
			return nil, false, nil
		}
		switch key[0] {
		case tableCurrent, tableUndo:
			record, err := inlineRecord(r, key, value)
			return record, true, err
		case tableLog, tableLease, tableAttached, headKey[0]:
			return value, true, nil
		case settingsKey[0]:
			return h.settings.canonical(), true, nil
		}
		return nil, false, nil
	}, err
}

// canonical encodes the settings for the hash. Their JSON differs between an empty list and a missing one, and
// may gain fields in a later version. Package fmt sorts the keys of a map.
func (s *settings) canonical() []byte {
	users := map[string]string{}
	for name, u := range s.Access.Users {
		users[name] = fmt.Sprintf("%x %q", u.Hash, u.Roles)
	}
	roles := map[string]string{}
	for name, permissions := range s.Access.Roles {
		roles[name] = ""
		for _, p := range permissions {
			roles[name] += fmt.Sprintf("%x %x %d,", p.Key, p.End, p.Rights)
		}
	}
	b := fmt.Appendf(nil, "%t %d %q %q %x", s.Access.Enabled, s.Access.Revision, users, roles, s.Secret)
	for _, a := range s.Alarms {
		b = fmt.Appendf(b, " %d %d", a.Member, a.Type)
	}
	return b
}
