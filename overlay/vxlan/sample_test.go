//go:build linux

package vxlan_test

import (
	"context"
	"errors"
	"log"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/labtest"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/dataplane"
	"github.com/strakeproject/strake/overlay/vxlan"
)

// isOnOwnHost reports whether the test runs in namespaces of its own, with the address 192.0.2.1 and no default route.
// If not, it runs the test there.
func isOnOwnHost(t *testing.T) bool {
	const variable = "VXLAN_TEST_HOST"
	if os.Getenv(variable) != "" {
		return true
	}
	labtest.Require(t)
	const script = `mount -t tmpfs tmpfs /run && ip link add eth0 type veth peer name eth1 && ip addr add 192.0.2.1/24 dev eth0 &&
		ip link set eth0 up && ip link set eth1 up && exec "$0" -test.run "^$1\$"`
	cmd := exec.CommandContext(t.Context(), "sh", "-c", script, os.Args[0], t.Name())
	cmd.Env = append(os.Environ(), variable+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
	return false
}

var errConnected = errors.New("connected")

// untilConnected returns a context that ends when the device of the network has an address of the network.
func untilConnected(t *testing.T) context.Context {
	limited, stop := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(stop)
	ctx, cancel := context.WithCancelCause(limited)
	go func() {
		for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			if device, err := net.InterfaceByName("flannel.1"); err == nil {
				if addrs, _ := device.Addrs(); len(addrs) > 0 && strings.HasPrefix(addrs[0].String(), "10.1.") {
					cancel(errConnected)
				}
			}
		}
	}()
	return ctx
}

func TestTheSampleOfOverlayNeedsNoDefaultRoute(t *testing.T) {
	if !isOnOwnHost(t) {
		return
	}
	ctx, store := untilConnected(t), memory.New()
	defer store.Close()
	const config = `{"Network": "10.1.0.0/16", "Backend": {"Type": "vxlan"}}`
	_, err := store.Set(ctx, overlay.DefaultPrefix+"/config", config, kv.SetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	network, err := overlay.New(overlay.Config{
		Store:    store,
		PublicIP: netip.MustParseAddr("192.0.2.1"),
		Backend:  dataplane.Config{}.Backend,
	})
	if err != nil {
		log.Fatal(err)
	}
	err = network.Run(ctx)
	if !errors.Is(context.Cause(ctx), errConnected) {
		t.Errorf("got %v, want a device with an address", err)
	}
}

func TestTheSampleOfVXLANNeedsNoDefaultRoute(t *testing.T) {
	if !isOnOwnHost(t) {
		return
	}
	ctx, store := untilConnected(t), memory.New()
	defer store.Close()
	const config = `{"Network": "10.1.0.0/16", "Backend": {"Type": "vxlan"}}`
	if _, err := store.Set(ctx, overlay.DefaultPrefix+"/config", config, kv.SetOptions{}); err != nil {
		t.Fatal(err)
	}
	network, err := overlay.New(overlay.Config{
		Store:    store,
		PublicIP: netip.MustParseAddr("192.0.2.1"),
		Backend: func(network overlay.NetworkConfig) (overlay.Backend, error) {
			return vxlan.New(vxlan.Config{Network: network})
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	err = network.Run(ctx)
	if !errors.Is(context.Cause(ctx), errConnected) {
		t.Errorf("got %v, want a device with an address", err)
	}
}
