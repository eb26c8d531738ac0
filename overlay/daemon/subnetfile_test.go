//go:build linux

package daemon_test

import (
	"encoding/json"
	"errors"
	"maps"
	"os"
	"strings"
	"testing"

	"github.com/strakeproject/strake/overlay/daemon"
)

func TestThePodmanNetworkIsNotIsolated(t *testing.T) {
	dir := t.TempDir()
	err := errors.Join(os.WriteFile(dir+"/subnet.env", []byte("FLANNEL_SUBNET=10.244.1.1/24\nFLANNEL_MTU=1420\n"), 0o600),
		daemon.WritePodmanNetwork(dir+"/subnet.env", dir, "flannel"))
	text, errRead := os.ReadFile(dir + "/flannel.json")
	var got struct{ Options map[string]string }
	want := map[string]string{"mtu": "1420", "isolate": "false"}
	if err := errors.Join(err, errRead, json.Unmarshal(text, &got)); err != nil || !maps.Equal(got.Options, want) {
		t.Errorf("got %v, %v, want the options %v", got.Options, err, want)
	}
}

func TestThePodmanNetworkKeepsTheRangeOfItsSubnet(t *testing.T) {
	dir := t.TempDir()
	write := func(subnet string) string {
		err := errors.Join(os.WriteFile(dir+"/subnet.env", []byte("FLANNEL_SUBNET="+subnet+"\nFLANNEL_MTU=1420\n"), 0o600),
			daemon.WritePodmanNetwork(dir+"/subnet.env", dir, "flannel"))
		text, errRead := os.ReadFile(dir + "/flannel.json")
		if err := errors.Join(err, errRead); err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	narrowed := strings.Replace(write("10.244.1.1/24"), `"gateway"`, `"lease_range": {"end_ip": "10.244.1.99"}, "gateway"`, 1)
	if err := os.WriteFile(dir+"/flannel.json", []byte(narrowed), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := write("10.244.1.1/24"); !strings.Contains(got, "10.244.1.99") {
		t.Errorf("got %s, want the range", got)
	}
	if got := write("10.244.2.1/24"); strings.Contains(got, "lease_range") {
		t.Errorf("got %s for a new subnet, want no range", got)
	}
}
