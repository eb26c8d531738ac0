//go:build linux

package daemon_test

import (
	"encoding/json"
	"errors"
	"maps"
	"os"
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
