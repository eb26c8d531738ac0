package podman_test

import (
	"slices"
	"testing"

	"github.com/strakeproject/strake/unit/internal/podman"
)

func FuzzAPublishKeepsItsPortsAtAnotherAddress(f *testing.F) {
	for _, text := range []string{"80", "8080:80/udp", "[::1]::80", "127.0.0.1:1-3:4-6", "${PORT}:80", "65535:65535", ":::"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		p := podman.ParsePublish(text)
		want := p.Mappings()
		if want == nil {
			return
		}
		p.Address = "[::1]"
		if got := podman.ParsePublish(p.String()); got.Address != p.Address || !slices.Equal(got.Mappings(), want) {
			t.Errorf("%q: got %+v, want %+v", text, got, p)
		}
	})
}
