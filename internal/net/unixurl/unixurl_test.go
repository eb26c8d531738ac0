package unixurl_test

import (
	"testing"

	"github.com/strakeproject/strake/internal/net/unixurl"
)

func TestOnlyTwoSchemesNameASocket(t *testing.T) {
	for scheme, want := range map[string]string{"unix": "http", "unixs": "https", "http": "http", "https": "https", "unixgram": "unixgram", "": ""} {
		if got, isSocket := unixurl.HTTPScheme(scheme), unixurl.Is(scheme); got != want || isSocket != (scheme != want) {
			t.Errorf("%q: got %q and socket %t, want %q and %t", scheme, got, isSocket, want, scheme != want)
		}
	}
}
