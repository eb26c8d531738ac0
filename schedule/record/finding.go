package record

import (
	"encoding/json"

	"github.com/strakeproject/strake/unit"
)

// Finding is something that is wrong in the cluster, or will be at a known time. Code, Subject and Machine identify it.
// Its texts are for people. Their wording may change with each version, and they can contain control characters.
type Finding struct {
	Code FindingCode `json:"code,omitempty"`
	// Subject names the unit, machine, volume or other thing that has the fault. It is empty if
	// the code says it all.
	Subject string `json:"subject,omitempty"`
	// Machine is the name of a machine, if each machine can have this fault on its own.
	Machine string `json:"machine,omitempty"`

	// Unit, Text and Reason are the parts of [Finding.Message]. Text is the summary. Unit is set if Text is about
	// a unit that it does not name. Reason has the words that may quote a unit file, so the page hides it from
	// readers without a login.
	Unit   string `json:"-"`
	Text   string `json:"text"`
	Reason string `json:"-"`
	// IsJoined is true if Text is the whole message. JSON has only that, so each finding from the API is joined.
	IsJoined bool `json:"-"`
	// Advice is the next step, for an operator who has the programs strake and fleetctl.
	Advice string `json:"advice,omitempty"`
	// Problem is false for a warning.
	Problem bool `json:"problem,omitempty"`
	// Frontends are the ports and names that are not served as they should be for this reason.
	Frontends []unit.Frontend `json:"frontends,omitempty"`
}

// Message returns the whole text, such as "web.service: m1 cannot load it: unknown key".
func (f Finding) Message() string {
	text := f.Text
	if f.Unit != "" {
		text = f.Unit + ": " + text
	}
	if f.Reason != "" {
		text += ": " + f.Reason
	}
	return text
}

// MarshalJSON writes the whole message as the text.
func (f Finding) MarshalJSON() ([]byte, error) {
	type plain Finding
	f.Text = f.Message()
	return json.Marshal(plain(f))
}

// UnmarshalJSON sets IsJoined.
func (f *Finding) UnmarshalJSON(data []byte) error {
	type plain Finding
	*f = Finding{IsJoined: true}
	return json.Unmarshal(data, (*plain)(f))
}

// FindingCode is the kind of a finding, such as "backup-old". The page docs/findings.md lists each
// code with its subject and its next step. Later versions add codes, and change none.
type FindingCode string
