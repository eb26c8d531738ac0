package jointoken

import (
	"errors"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"
)

// Grant is the token of a person or a program: G1.CA.SECRET.
type Grant struct {
	// CA is the Hash of the cluster's CA.
	CA, Secret string
}

var grantFormat = lazy.Regexp(`^G1\.([A-Z2-7]{26})\.([A-Z2-7]{26})$`)

// IsGrant reports whether a token is meant as a grant. It may still be malformed.
func IsGrant(text string) bool { return strings.HasPrefix(text, "G1.") }

// ParseGrant parses the result of [Grant.String].
func ParseGrant(text string) (Grant, error) {
	parts := grantFormat().FindStringSubmatch(text)
	if parts == nil {
		return Grant{}, errors.New("malformed grant: want G1 and two groups of 26 characters, separated by dots")
	}
	return Grant{parts[1], parts[2]}, nil
}

// String returns the token with its secret.
func (g Grant) String() string { return "G1." + g.CA + "." + g.Secret }
