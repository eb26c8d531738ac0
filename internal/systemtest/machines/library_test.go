//go:build linux

package machines_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/cloudconfig/datasource"
	"github.com/strakeproject/strake/cloudconfig/network"
	"github.com/strakeproject/strake/cloudconfig/systemd"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/dataplane"
	"github.com/strakeproject/strake/overlay/nat"
	"github.com/strakeproject/strake/overlay/underlay"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/login1"
	"github.com/strakeproject/strake/reboot/probe"
	"github.com/strakeproject/strake/reboot/updateengine"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	unitmemory "github.com/strakeproject/strake/unit/memory"
)

// The package comments quote the tests in this file and in library_units_test.go.

func TestAProgramAppliesTheNetworkOfAPlatform(t *testing.T) {
	t.Parallel()
	if !inMachine(t) {
		return
	}
	ctx, config, logger := limited(t), &cloudconfig.Config{}, slog.Default()
	runHere(t, addEth0)
	var meta datasource.Metadata
	meta.Network.Format = network.Debian
	meta.Network.Data = []byte("auto eth0\niface eth0 inet static\naddress 192.0.2.7\nnetmask 255.255.255.0\n")
	root, err := os.OpenRoot("/")
	ok(t, err)
	defer root.Close()

	manager, err := systemd.Open(ctx, systemd.Config{})
	ok(t, err)
	defer manager.Close()
	setup, err := network.Convert(meta.Network.Format, meta.Network.Data)
	ok(t, err)
	plan, err := cloudconfig.NewPlan(config, root.FS(), cloudconfig.Options{Units: setup.Units})
	ok(t, err)
	err = setup.Prepare(ctx, logger)
	ok(t, err)
	err = cloudconfig.Apply(ctx, plan, cloudconfig.Machine{Root: "/", Units: manager})
	ok(t, err)
	awaitHere(t, "ip address show eth0 up", "192.0.2.7/24")
}

func TestAProgramRunsTheOverlay(t *testing.T) {
	t.Parallel()
	if !inDebianMachine(t) {
		return
	}
	runHere(t, addEth0+" && ip address add 192.0.2.1/24 dev eth0 && ip route add default dev eth0")

	t.Run("underlay", func(t *testing.T) {
		i, err := underlay.Find(underlay.Options{})
		fmt.Println(i.Name, i.Addr)
		if err != nil || i.Name != "eth0" || i.Addr.String() != "192.0.2.1" {
			t.Errorf("got %+v, %v, want eth0 with 192.0.2.1", i, err)
		}
	})
	t.Run("nat", func(t *testing.T) {
		cfg := nat.Config{Masquerade: true, Forward: true}
		err := nat.Apply(cfg, netip.MustParsePrefix("10.1.0.0/16"), netip.MustParsePrefix("10.1.5.0/24"))
		ok(t, err)
		awaitHere(t, "nft list ruleset | grep masquerade", "10.1.0.0/16")
	})
	t.Run("dataplane", func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		store := memory.New()
		defer store.Close()
		go func() {
			defer stop()
			awaitHere(t, "ip address show flannel.1", "inet 10.2.")
			awaitHere(t, "nft list ruleset | grep masquerade", "10.2.0.0/16")
		}()
		_, err := store.Set(ctx, "/coreos.com/network/config", `{"Network": "10.2.0.0/16", "Backend": {"Type": "vxlan"}}`, kv.SetOptions{})
		ok(t, err)
		host := dataplane.Config{Firewall: nat.Config{Masquerade: true, Forward: true}}
		network, err := overlay.New(overlay.Config{Store: store, Backend: host.Backend, IPMasq: true})
		ok(t, err)
		err = network.Run(ctx)
		if ctx.Err() == nil {
			t.Errorf("Run ended early: %v", err)
		}
		<-ctx.Done()
	})
}

func TestAProgramServesTheNamesOfUnits(t *testing.T) {
	t.Parallel()
	if !inDebianMachine(t) {
		return
	}
	ctx := limited(t)
	runHere(t, addEth0+" && ip address add 192.0.2.1/24 dev eth0")
	runHere(t, "systemctl unmask systemd-resolved && systemctl start systemd-resolved")
	n, err := node.Open(ctx, node.Config{
		Dir:    t.TempDir(),
		Self:   trust.Machine{Name: "m1", Addr: netip.MustParseAddr("192.0.2.1")},
		Runner: unitmemory.New(),
		DNS:    &node.DNSConfig{Resolved: true},
	})
	ok(t, err)
	defer n.Close(ctx)
	ok(t, n.Ready(ctx))

	f := parseUnit(t, "[X-Fleet]\nGlobal=true\n")
	ok(t, n.Fleet().PutUnit(ctx, api.NewUnit("web.service", f, record.Launched)))
	awaitHere(t, "resolvectl query web.strake.internal", "192.0.2.1")
}

func TestAProgramUsesTheHooksOfAReboot(t *testing.T) {
	t.Parallel()
	if !inDebianMachine(t) {
		return
	}
	ctx := limited(t)
	var cfg reboot.CoordinatorConfig

	t.Run("probe", func(t *testing.T) {
		health := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		defer health.Close()
		healthURL := health.URL
		ok(t, os.WriteFile("/usr/bin/lb-admin", []byte("#!/bin/sh\necho $* >/run/lb\n"), 0o755))
		runHere(t, "touch /run/reboot-required")

		cfg.Source = probe.Poll{Checks: []probe.Func{probe.RebootRequired("/")}}
		cfg.Drain = probe.Command("lb-admin disable $(hostname)")
		cfg.Ready = probe.All(probe.Systemd("running"), probe.HTTP(healthURL))
		ok(t, cfg.Source.WaitNeedReboot(ctx))
		ok(t, cfg.Drain(ctx))
		awaitHere(t, "cat /run/lb", "disable runner")
		ok(t, cfg.Ready(ctx))
	})
	t.Run("updateengine", func(t *testing.T) {
		engine := updateengine.New(updateengine.Config{})
		go engine.Run(ctx)
		cfg.Source = probe.Poll{Checks: []probe.Func{engine.NeedsReboot}, Wake: engine.Changed()}
		for engine.NeedsReboot(ctx) != nil { // a signal is lost until Run has subscribed
			ok(t, updateengine.SendNeedReboot(ctx))
		}
		ok(t, cfg.Source.WaitNeedReboot(ctx))
	})
	t.Run("login1", func(t *testing.T) {
		machine := login1.Machine{Delay: 5 * time.Minute}
		cfg.Announce, cfg.Rebooter = machine.Announce, machine
		ok(t, cfg.Announce(ctx)) // no user is logged in, so there is no delay
		runHere(t, "systemd-run systemd-inhibit --what=shutdown --who=backup sleep infinity")
		awaitHere(t, "systemd-inhibit --list", "backup")
		if err := cfg.Rebooter.Reboot(ctx); !errors.Is(err, login1.ErrInhibited) {
			t.Errorf("Reboot during a backup: got %v, want ErrInhibited", err)
		}
	})
}

const addEth0 = "ip link add eth0 up type veth peer name other && ip link set other up"

// runHere runs a shell command for a test that runs in a machine.
func runHere(t *testing.T, command string) {
	t.Helper()
	if out, err := exec.Command("sh", "-c", command).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", command, err, out)
	}
}

// awaitHere is like runHere, but repeats the command until its output contains want.
func awaitHere(t *testing.T, command, want string) {
	t.Helper()
	for start := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		out, err := exec.Command("sh", "-c", command).CombinedOutput()
		if err == nil && strings.Contains(string(out), want) {
			return
		}
		if time.Since(start) > enough {
			t.Errorf("%s: got %q, %v, want %q", command, out, err, want)
			return
		}
	}
}

// background runs a function until the test ends. The function must then return nil.
func background(t *testing.T, f func(context.Context) error) {
	ended := make(chan error)
	go func() { ended <- f(t.Context()) }()
	t.Cleanup(func() { ok(t, <-ended) })
}

func newRegistry(t *testing.T) *registry.Registry {
	store := memory.New()
	t.Cleanup(func() { store.Close() })
	return registry.New(store, registry.Config{})
}
