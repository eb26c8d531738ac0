//go:build linux

package quadlet_test

import (
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/friend"
)

func TestOnlyTheContainersOfAUnitWithTheRightUseTheStore(t *testing.T) {
	b := newBench(t)
	const container = "[Container]\nExec=/bin/sleep 1000\n"
	for name, text := range map[string]string{
		"closed":  container + "Network=host\n[X-Fleet]\nStore=no\n",
		"open":    container + "Network=host\n[X-Fleet]\nStore=yes\n",
		"earlier": container + "Network=host\n",
		"bridge":  container,
		"flat":    container + "Network=host\nCgroupsMode=disabled\n[X-Fleet]\nStore=no\n",
	} {
		b.must(b.load(name+".container", text))
	}
	b.open() // as after a restart of the program
	id := strings.Repeat("a", 64)
	for cgroup, want := range map[string]bool{
		"/closed.service/libpod-payload-" + id:  false,
		"/closed.service/.control":              true,
		"/open.service/libpod-payload-" + id:    true,
		"/earlier.service/libpod-payload-" + id: true,
		"/bridge.service/libpod-payload-" + id:  false,
		"/flat.service":                         false,
		"/docker-" + id + ".scope/open.service": false,
		"/user.slice/session-1.scope":           true,
	} {
		if err := friend.Of(b.Runner).CheckStoreAccess(t.Context(), cgroup); (err == nil) != want {
			t.Errorf("%s: got %v, want the access %v", cgroup, err, want)
		}
	}
}
