package cloudconfig

// Script is a script in the user-data.
//
// Deprecated: Use string.
type Script = string

// Substitute replaces variables such as $private_ipv4 in a text. The report has a warning for each
// unknown address.
//
// Deprecated: Use [Read], which substitutes the addresses in all parts.
func Substitute(text string, a Addresses) (string, Report) { return substitute(text, a) }

// Draft is user-data before addresses are substituted. The zero value has no text.
//
// Deprecated: Use [Validate] and [Read].
type Draft struct{ data []byte }

// NewDraft returns the Draft of data, which must not change afterwards.
//
// Deprecated: Use [Validate] and [Read].
func NewDraft(data []byte) *Draft { return &Draft{data} }

// Report checks the user-data.
//
// Deprecated: Use [Validate].
func (d *Draft) Report() Report { return Validate(d.data) }

// Read parses the user-data. After an error, the result is nil.
//
// Deprecated: Use the function [Read], which also returns the valid values after an error.
func (d *Draft) Read(a Addresses) (*UserData, error) {
	u, err := Read(d.data, a)
	if err != nil {
		return nil, err
	}
	return u, nil
}
