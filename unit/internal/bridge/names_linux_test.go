package bridge_test

import (
	"fmt"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/strakeproject/strake/unit/internal/bridge"
)

func TestARunningContainerGetsFurtherNamesOnce(t *testing.T) {
	m := newMachine(t)
	const file, text = "run/containers/networks/aardvark-dns/shop", "10.89.0.1\nc1 10.89.0.2  db\nc2 10.89.0.4 fd00::4 web-stand-in 192.0.2.53\n"
	m.write(file, text)
	m.write("run/lock/netavark.lock", "")
	m.write("run/containers/networks/aardvark-dns/aardvark.pid", fmt.Sprint(os.Getpid()))
	reloads := make(chan os.Signal, 1)
	signal.Notify(reloads, syscall.SIGHUP) // never stopped: the second signal may come late

	own := []netip.Addr{netip.MustParseAddr("10.89.0.4")}
	kept := bridge.Names{Network: "shop", Names: []string{"web-1", "web"}, Addresses: []netip.Addr{netip.MustParseAddr("10.89.0.3")}}
	for _, n := range []bridge.Names{kept, kept, {Network: "shop", Names: []string{"www"}}, {Network: "without-dns", Names: []string{"web"}}} {
		m.ok(m.book().Podman.AddNames(t.Context(), n, own))
	}
	<-reloads
	got, err := os.ReadFile(filepath.Join(m.root, file))
	m.ok(err)
	if want := text + "c2 10.89.0.3  web-1,web 192.0.2.53\nc2 10.89.0.4 fd00::4 www 192.0.2.53\n"; string(got) != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}
