package record_test

import (
	"encoding/json"
	"testing"

	"github.com/strakeproject/strake/schedule/record"
)

func TestTheJSONOfAFindingHasTheWholeMessage(t *testing.T) {
	for want, f := range map[string]record.Finding{
		`{"text":"m1 is down"}`: {Text: "m1 is down"},
		`{"code":"unit-down","subject":"a","text":"a: m1 cannot load it: bad key","advice":"Look","problem":true}`: {
			Code:    "unit-down",
			Subject: "a",
			Unit:    "a",
			Text:    "m1 cannot load it",
			Reason:  "bad key",
			Advice:  "Look",
			Problem: true,
		},
	} {
		if got, err := json.Marshal(f); err != nil || string(got) != want {
			t.Errorf("got %s, %v, want %s", got, err, want)
		}
		var read record.Finding
		if err := json.Unmarshal([]byte(want), &read); err != nil || !read.IsJoined || read.Text != f.Message() {
			t.Errorf("from %s: got %+v, %v, want the whole message as a joined text", want, read, err)
		}
	}
}
