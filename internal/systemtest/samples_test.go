//go:build linux

package systemtest_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/cloudconfig/install"
	"github.com/strakeproject/strake/cloudconfig/netboot"
	"github.com/strakeproject/strake/internal/host/oschannel/releasetest"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/usage"
	"github.com/strakeproject/strake/unit"
)

// The package comments quote the tests in this file. Most of these packages have an Example that go test cannot run.

func TestTheSampleOfSchedulePacksOneMachine(t *testing.T) {
	capacity := &schedule.Resources{CPU: 8000, Memory: 16 << 30}
	plan, err := schedule.Compute(schedule.Cluster{
		Machines: []schedule.Machine{{ID: "m1", Capacity: capacity}, {ID: "m2", Capacity: capacity}},
		Units: []schedule.Unit{
			{Name: "db", Active: true, Request: schedule.Resources{CPU: 4000, Memory: 8 << 30}},
			{Name: "web", Active: true, Request: schedule.Resources{CPU: 1000, Memory: 1 << 30}},
		},
	}, schedule.Options{Strategy: schedule.Pack})
	if want := "0 db - -> m1 new\n0 web - -> m1 new\n"; err != nil || plan.String() != want {
		t.Errorf("got %q, %v, want %q", plan, err, want)
	}
}

func TestTheSampleOfInstallWritesAnImageFile(t *testing.T) {
	ctx, key, channel := t.Context(), releasetest.SharedKey(t), t.TempDir()
	key.Publish(channel, map[string]string{"strake_2.img.zst": releasetest.Compress(t, releasetest.DiskImage(t, "2", nil))})
	keyring, disk := key.Keyring, filepath.Join(t.TempDir(), "disk")
	file := must(os.Create(disk))
	defer file.Close()
	if err := file.Truncate(8 << 30); err != nil {
		t.Fatal(err)
	}

	result, err := install.Run(ctx, install.Config{
		Device:   disk,
		IfEmpty:  true,
		BaseURL:  channel,
		Keyring:  keyring,
		UserData: []byte("#cloud-config\nhostname: node2\n"),
		Root:     t.TempDir(),
		TempDir:  t.TempDir(),
	})
	if err != nil || result.Version != "2" {
		t.Errorf("got %+v, %v, want version 2", result, err)
	}
}

func TestTheSampleOfNetbootServesAScript(t *testing.T) {
	key, updates, dir := releasetest.SharedKey(t), t.TempDir(), t.TempDir()
	key.Publish(updates+"/stable", map[string]string{
		"strake_2.vmlinuz": "kernel",
		"strake_2.initrd":  "initrd",
		"strake_2.cmdline": "root=tmpfs usrhash=2\n",
		"strake_2.img.zst": "image",
	})
	keyring, list := key.Keyring, filepath.Join(t.TempDir(), "machines.txt")
	if err := os.WriteFile(list, []byte("52:54:00:12:34:56 node2 /dev/sda\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()

	machines, err := netboot.ReadList(list)
	if err != nil {
		t.Fatal(err)
	}
	server, err := netboot.Open(ctx, netboot.Config{
		Machines: machines,
		Addr:     netip.MustParseAddrPort(listener.Addr().String()),
		Dir:      dir,
		Server:   updates,
		Keyring:  keyring,
		Root:     t.TempDir(),
	})
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		defer stop()
		response, err := http.Get("http://" + listener.Addr().String() + "/netboot/v1/machines/52-54-00-12-34-56/boot.ipxe")
		if err != nil {
			t.Error(err)
			return
		}
		defer response.Body.Close()
		if response.StatusCode != http.StatusOK {
			t.Errorf("got %s for the script, want status 200", response.Status)
		}
	}()
	err = server.Serve(ctx, listener)
	if err != nil {
		t.Error(err)
	}
	<-ctx.Done()
}

func TestTheSampleOfIngressWritesTheConfigurationOfHAProxy(t *testing.T) {
	dir := must(os.MkdirTemp("", "ingress")) // the path of t.TempDir is too long for a socket
	defer os.RemoveAll(dir)
	backends := []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:8080")}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()

	cfg := ingress.ProxyConfig{Dir: dir}
	cfg.Address = netip.MustParseAddr("127.0.0.1")
	argv := ingress.Command(cfg)
	if _, err := exec.LookPath(argv[0]); err != nil {
		t.Skip("needs HAProxy")
	}
	proxy := ingress.NewProxy(cfg)
	proxy.Set(ingress.Routes{Sites: []ingress.Site{{Name: "shop.example.com", Backends: backends}}})
	running.Go(func() { proxy.Run(ctx) }) //nolint:errcheck // the wait below fails if it does not work

	err := wait.Until(ctx, func() error {
		if text, _ := os.ReadFile(dir + "/haproxy.cfg"); !strings.Contains(string(text), "127.0.0.1:8080") {
			return fmt.Errorf("got the status %+v, want a configuration with the backend", proxy.Status())
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}

type constantMeter map[string]unit.Usage

func (m constantMeter) Usage(context.Context) (map[string]unit.Usage, error) { return m, nil }

func TestTheSampleOfUsageRecordsTheMemoryOfAUnit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, meter := t.Context(), constantMeter{"web.service": {Memory: 4096}}

		var recorder usage.Recorder
		go recorder.Run(ctx, meter)
		time.Sleep(usage.Interval)
		memory := recorder.History().Units["web.service"].Memory
		if want := []int64{4096, 4096}; !slices.Equal(memory, want) {
			t.Errorf("got %v, want %v", memory, want)
		}
	})
}
