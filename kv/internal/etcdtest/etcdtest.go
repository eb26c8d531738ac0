// Package etcdtest starts etcd 3.4, so that tests can compare it with the packages of kv.
package etcdtest

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/testing/porttest"
)

// Start starts a cluster with one member and returns its client address, host:port. The
// member may not respond yet. Start skips the test if etcd 3.4 is not installed.
func Start(t *testing.T) (addr string) {
	t.Helper()
	bin, err := exec.LookPath("etcd")
	if err != nil {
		t.Skip("etcd is not on PATH: not compared with etcd")
	}
	version, err := exec.Command(bin, "--version").Output()
	if err != nil || !strings.HasPrefix(string(version), "etcd Version: 3.4.") {
		t.Skipf("%s is not etcd 3.4: not compared with etcd", bin)
	}
	addr = porttest.Addr(t)
	client, peer := "http://"+addr, "http://"+porttest.Addr(t)
	cmd := exec.Command(bin, "--enable-v2=true", "--data-dir", t.TempDir(), "--log-level", "error",
		"--listen-client-urls", client, "--advertise-client-urls", client,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
		"--initial-cluster", "default="+peer)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	return addr
}
