package level_test

import (
	"encoding/json"
	"testing"

	"github.com/strakeproject/strake/internal/level"
)

var changes = []struct{ what, stored, before, after, want string }{
	{"no unknown field", `{"b": 1, "a": 1}`, `{"b":1,"a":1}`, `{"b":2,"a":1}`, `{"b":2,"a":1}`},
	{"a large number", `{"a":1,"x":18446744073709551615}`, `{"a":1}`, `{"a":2}`, `{"a":2,"x":18446744073709551615}`},
	{"a cleared field", `{"a":1,"x":1}`, `{"a":1}`, `{}`, `{"x":1}`},
	{"a field that was empty", `{"a":0}`, `{}`, `{"a":1}`, `{"a":1}`},
	{"another case", `{"max":1}`, `{"Max":1}`, `{"Max":2}`, `{"Max":2}`},
	{"a map", `{"u":{"al":{"x":1},"bo":{"x":2}}}`, `{"u":{"al":{},"bo":{}}}`, `{"u":{"bo":{"a":1}}}`, `{"u":{"bo":{"a":1,"x":2}}}`},
	{"a removed element", `[{"a":1,"x":1},{"a":2,"x":2}]`, `[{"a":1},{"a":2}]`, `[{"a":2},{"a":3}]`, `[{"a":2,"x":2},{"a":3}]`},
	{"a changed element", `[{"id":1,"x":1}]`, `[{"id":1}]`, `[{"id":2},{"id":1,"a":1}]`, `[{"id":2},{"a":1,"id":1,"x":1}]`},
	{"sorted strings", `["b","a"]`, `["a","b"]`, `["a"]`, `["a"]`},
	{"null", `{"a":{"x":1}}`, `{"a":{}}`, `{"a":null}`, `{"a":null}`},
	{"no JSON", `text`, `{}`, `{"a":1}`, `{"a":1}`},
}

func TestAChangeKeepsUnknownFields(t *testing.T) {
	for _, c := range changes {
		if got := level.KeepUnknownFields(c.stored, c.before, c.after, "id"); got != c.want {
			t.Errorf("%s: got %s, want %s", c.what, got, c.want)
		}
	}
}

// The kept fields must not alter what the writer reads back.
func FuzzKeepUnknownFields(f *testing.F) {
	type record struct {
		ID, A int               `json:",omitempty"`
		U     map[string]record `json:",omitempty"`
		L     []record          `json:",omitempty"`
	}
	for _, c := range changes {
		f.Add(c.stored, c.after)
	}
	f.Fuzz(func(t *testing.T, stored, changed string) {
		recode := func(text string) string {
			var r record
			if json.Unmarshal([]byte(text), &r) != nil {
				return ""
			}
			b, _ := json.Marshal(r)
			return string(b)
		}
		before, after := recode(stored), recode(changed)
		if got := level.KeepUnknownFields(stored, before, after, "ID"); before != "" && recode(got) != after {
			t.Errorf("%s changed to %s is %s", stored, after, got)
		}
	})
}
