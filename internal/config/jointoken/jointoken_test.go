package jointoken_test

import (
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/config/jointoken"
)

const group = "ABCDEFGHIJKLMNOPQRSTUVWXYZ"

// Configs outlive the version that has rendered them. The tokens are from openssl.
func TestAKeyAlwaysYieldsTheSameTokens(t *testing.T) {
	const text = "K1." + group + ".2.1800000000"
	key, err := jointoken.ParseKey(text)
	if err != nil || key.String() != text || key.Expires().Format(time.DateTime) != "2027-01-15 08:00:00" {
		t.Fatalf("got %v, which expires at %v, and %v, want %s", key, key.Expires(), err, text)
	}
	want := []string{"S2.DEC6FD4LKNU6ISQB5NMBDFD5NJ.2VYFD7YPKODN3GFH7BB5BQ5UM3", "S2.DEC6FD4LKNU6ISQB5NMBDFD5NJ.5TR7OIOLXL7ZPXA3V22AL5IO53"}
	tokens := key.Tokens()
	if len(tokens) != len(want) {
		t.Fatalf("got %v, want %v", tokens, want)
	}
	for i, token := range tokens {
		if parsed, err := jointoken.Parse(want[i]); token.String() != want[i] || parsed != token || err != nil {
			t.Errorf("got %v, and parsed %v and %v, want %s", token, parsed, err, want[i])
		}
	}
}

func TestErrorsQuoteNoSecret(t *testing.T) {
	for _, text := range []string{
		"", "S1.G.G", "S2.G.G.G", "S3.G.G", "S1.G.G.G2", "S1.G.G.G\n", " S2.G.G", "s2.G.G",
		"K1.G.0.1", "K1.G.10000.1", "K1.G.2", "K1.G.2.-1", "K2.G.2.1",
	} {
		text = strings.ReplaceAll(text, "G", group)
		_, tokenErr := jointoken.Parse(text)
		_, keyErr := jointoken.ParseKey(text)
		if tokenErr == nil || keyErr == nil || strings.Contains(tokenErr.Error()+keyErr.Error(), group) {
			t.Errorf("%q: got %v and %v, want two errors without the text", text, tokenErr, keyErr)
		}
	}
}
