package code

import (
	"cmp"
	"slices"
)

// ID identifies a finding. It has these fields of record.Finding.
type ID struct {
	Code    string `json:"code,omitempty"`
	Subject string `json:"subject,omitempty"`
	Machine string `json:"machine,omitempty"`
}

// Compare sorts by subject, machine and code.
func Compare(a, b ID) int {
	return cmp.Or(cmp.Compare(a.Subject, b.Subject), cmp.Compare(a.Machine, b.Machine), cmp.Compare(a.Code, b.Code))
}

// Fault returns the identity of the fault that a finding reports. A unit that does not work has one
// fault, however often the reason changes.
func (id ID) Fault() ID {
	id.Code = cmp.Or(Of(id.Code).Fault, id.Code)
	return id
}

// Hides reports whether the status shows this finding in place of another one, whose fault may go on.
func (id ID) Hides(other ID) bool {
	if id.Fault() == other.Fault() { // a problem has become a warning, or the reverse
		return true
	}
	return id.Subject == other.Subject && slices.Contains(Of(other.Code).HiddenBy, id.Code)
}
