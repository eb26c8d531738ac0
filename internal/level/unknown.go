package level

import (
	"bytes"
	"cmp"
	"encoding/json"
	"slices"
	"strings"
)

// KeepUnknownFields lets a program change a JSON value without dropping the fields that a later version
// has added. Decode the stored value, and encode it before and after your change. KeepUnknownFields
// returns after, plus each field that stored has and before lacks, at any depth.
//
// An object in an array keeps its fields if it is unchanged, or if it has fields named in ids and their
// values are unchanged.
func KeepUnknownFields(stored, before, after string, ids ...string) string {
	return string(keepUnknown([]byte(stored), []byte(before), []byte(after), ids))
}

type jsonObject = map[string]json.RawMessage

func keepUnknown(stored, before, after json.RawMessage, ids []string) json.RawMessage {
	if bytes.Equal(stored, before) {
		return after
	}
	var merged json.RawMessage // stays nil if there is nothing to keep
	if s, b, a, ok := decodeAll[jsonObject](stored, before, after); ok && keepInObject(s, b, a, ids) {
		merged, _ = json.Marshal(a) // all parts were just decoded
	}
	if s, b, a, ok := decodeAll[[]json.RawMessage](stored, before, after); ok && keepInArray(s, b, a, ids) {
		merged, _ = json.Marshal(a)
	}
	if merged == nil {
		return after
	}
	return merged
}

func decodeAll[T jsonObject | []json.RawMessage](stored, before, after []byte) (s, b, a T, ok bool) {
	ok = json.Unmarshal(stored, &s) == nil && json.Unmarshal(before, &b) == nil && json.Unmarshal(after, &a) == nil
	return s, b, a, ok && b != nil && a != nil
}

// keepInObject and keepInArray modify after, and report whether they did.
func keepInObject(stored, before, after jsonObject, ids []string) (changed bool) {
	for name, value := range stored {
		switch {
		case before[name] != nil && after[name] != nil:
			value = keepUnknown(value, before[name], after[name], ids)
		case hasField(before, name) || hasField(after, name):
			continue
		}
		changed = changed || !bytes.Equal(value, after[name])
		after[name] = value
	}
	return changed
}

// hasField ignores case, as package json does.
func hasField(o jsonObject, name string) bool {
	for other := range o {
		if strings.EqualFold(other, name) {
			return true
		}
	}
	return false
}

func keepInArray(stored, before, after []json.RawMessage, ids []string) (changed bool) {
	if len(stored) != len(before) {
		return false
	}
	known := make([]string, len(before))
	for i, element := range before {
		known[i] = identify(element, ids)
	}
	for i, element := range after {
		if j := slices.Index(known, identify(element, ids)); j >= 0 {
			after[i] = keepUnknown(stored[j], before[j], element, ids)
			changed = changed || !bytes.Equal(element, after[i])
		}
	}
	return changed
}

// identify returns the named fields of an element of an array, or else the whole element.
func identify(element json.RawMessage, ids []string) (id string) {
	var o jsonObject
	_ = json.Unmarshal(element, &o) // other values have no fields
	for _, name := range ids {
		if o[name] != nil {
			id += name + string(o[name])
		}
	}
	return cmp.Or(id, string(element))
}
