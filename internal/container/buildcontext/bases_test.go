package buildcontext_test

import (
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/container/buildcontext"
)

func TestAStageIsNoBase(t *testing.T) {
	for dockerfile, want := range map[string]string{
		"FROM php:8\nRUN true\n": "php:8",
		"\uFEFFfrom --platform=linux/amd64 node AS Build\r\nFROM nginx\r\nCOPY --from=build /a /a\r\nCOPY --from=acme/tool:2 /b /b": "node nginx acme/tool:2",
		"FROM redis AS redis\nFROM redis\n": "redis",
	} {
		if got := strings.Join(buildcontext.Bases(dockerfile), " "); got != want {
			t.Errorf("%q: got %q, want %q", dockerfile, got, want)
		}
	}
}
