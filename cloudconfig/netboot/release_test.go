//go:build linux

package netboot

import (
	"testing"

	"github.com/strakeproject/strake/cloudconfig"
)

// The test is internal, because Open would contact these servers.
func TestInstalledMachinesGetOnlyAnUpdateServerThatTheyCanReach(t *testing.T) {
	for server, want := range map[string]string{
		"https://os.example.com/strake": "https://os.example.com/strake",
		"http://10.0.0.1:8080":          "http://10.0.0.1:8080",
		"http://localhost:8080":         "",
		"http://[::1]:8080":             "",
		"file:///srv/os":                "",
		"/srv/os":                       "",
	} {
		s := &Server{cfg: Config{Server: server, Root: t.TempDir()}}
		if err := s.selectChannel(); err != nil {
			t.Fatal(err)
		}
		text, err := s.diskConfig(&machine{}, "", "")
		config, _ := cloudconfig.Parse(text)
		if got := config.CoreOS.Update.Server; err != nil || got != want {
			t.Errorf("%s: got %q and %v, want %q", server, got, err, want)
		}
	}
}
