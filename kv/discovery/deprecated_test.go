package discovery_test

import (
	"testing"

	"github.com/strakeproject/strake/kv/discovery"
)

func TestDialChecksTheURLAndTheProxy(t *testing.T) {
	token, err := discovery.Dial("http://example.invalid/token", discovery.DialOptions{})
	if err != nil {
		t.Fatal(err)
	}
	token.Close()
	for url, proxy := range map[string]string{"http://example.invalid": "", "http://example.invalid/token": "http://"} {
		if _, err := discovery.Dial(url, discovery.DialOptions{Proxy: proxy}); err == nil {
			t.Errorf("URL %q, proxy %q: got no error", url, proxy)
		}
	}
}
