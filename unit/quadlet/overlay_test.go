//go:build linux

package quadlet_test

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/container/podmanhost"
)

const networks = "\n-- shop.network --\n[Network]\nDriver=overlay\n-- blog.network --\n[Network]\nDriver=overlay\n-- local.network --\n[Network]\n"

// withOverlay opens the Runner with an Overlay. It returns a file with the last input of the generator.
func (b *bench) withOverlay(define func(string) error) (input string) {
	input = filepath.Join(b.t.TempDir(), "input")
	script := "#!/bin/sh\ncat \"$QUADLET_UNIT_DIRS\"/* >" + input + "\nexec " + b.cfg.Generator + " \"$@\"\n"
	b.cfg.Generator = input + ".sh"
	if err := os.WriteFile(b.cfg.Generator, []byte(script), 0o700); err != nil {
		b.t.Fatal(err)
	}
	b.cfg.Overlay = &podmanhost.Overlay{Domain: "x", Define: define, Range: func() (netip.Prefix, error) { return netip.ParsePrefix("10.244.0.0/16") }}
	b.open()
	return input
}

func TestPodmanGetsOneNetworkAndASearchDomainForEachFile(t *testing.T) {
	settings := regexp.MustCompile(`(?m)^(Network.*|Driver.*|PodmanArgs=(--dns-search=(dns.podman|.*\.x)|--init.*))$`)
	for text, want := range map[string]string{
		"Network=shop.network\nNetworkAlias=db":                     "Network=flannel PodmanArgs=--dns-search=systemd-shop.net.x PodmanArgs=--dns-search=dns.podman",
		"Network=shop.network:alias=db\nDNSSearch=example.org":      "Network=flannel PodmanArgs=--dns-search=systemd-shop.net.x",
		"PodmanArgs=--init --net systemd-shop\nDNSSearch=a.org":     "PodmanArgs=--init Network=flannel PodmanArgs=--dns-search=systemd-shop.net.x",
		"Network=shop.network\nNetwork=blog.network\nDNSSearch=org": "Network=flannel PodmanArgs=--dns-search=systemd-shop.net.x PodmanArgs=--dns-search=systemd-blog.net.x",
		"Network=shop.network\nNetwork=local.network\nNetworkAlias=db\nDNSSearch=org": "Network=local.network:alias=db Network=flannel " +
			"PodmanArgs=--dns-search=systemd-shop.net.x",
		"Network=flannel\nNetworkAlias=db":       "Network=flannel NetworkAlias=db PodmanArgs=--dns-search=dns.podman PodmanArgs=--dns-search=flannel.net.x",
		"Network=flannel\nDNS=none":              "Network=flannel",
		"Network=local.network\nNetworkAlias=db": "Network=local.network NetworkAlias=db",
	} {
		b := newBench(t)
		input := b.withOverlay(func(string) error { return nil })
		if err := b.load("a.container", "[Container]\nExec=/bin/true\n"+text+networks); err != nil {
			t.Fatalf("%q: %v", text, err)
		}
		compiled, err := os.ReadFile(input)
		if got := strings.Join(settings.FindAllString(string(compiled), -1), " "); err != nil || got != want {
			t.Errorf("%q: got %q and %v, want %q", text, got, err, want)
		}
	}
}

func TestAMachineWithoutTheOverlayRefusesItsContainers(t *testing.T) {
	b := newBench(t)
	refuses := func(want string) {
		t.Helper()
		if err := b.load("a.container", "[Container]\nExec=/bin/true\nNetwork=shop.network"+networks); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got the error %v, want %q", err, want)
		}
	}
	refuses("Driver=overlay needs strake with its overlay network")
	b.withOverlay(func(string) error { return errors.New("no subnet") })
	refuses("Driver=overlay: no subnet")
}
