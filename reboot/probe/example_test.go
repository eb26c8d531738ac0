//go:build linux

package probe_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"

	"github.com/strakeproject/strake/reboot/probe"
)

// Check a machine after its reboot. The result suits the field Ready of reboot.CoordinatorConfig.
func ExampleAll() {
	site := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer site.Close()
	ready := probe.All(probe.Command("test -d /proc"), probe.HTTP(site.URL))

	fmt.Println("ready:", ready(context.Background()) == nil)
	site.Close()
	fmt.Println("ready:", ready(context.Background()) == nil)
	// Output:
	// ready: true
	// ready: false
}

// Wait until the package manager asks for a reboot. On a real machine the root is "/".
func ExamplePoll() {
	root, err := os.MkdirTemp("", "probe")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(root)
	if err := os.Mkdir(filepath.Join(root, "run"), 0o755); err != nil {
		log.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(root, "run/reboot-required"), nil, 0o644); err != nil {
		log.Fatal(err)
	}

	source := probe.Poll{Checks: []probe.Func{probe.All(probe.RebootRequired(root), probe.NoUpgrade(root))}}
	if err := source.WaitNeedReboot(context.Background()); err != nil {
		log.Fatal(err)
	}
	fmt.Println("the machine needs a reboot")
	// Output: the machine needs a reboot
}
