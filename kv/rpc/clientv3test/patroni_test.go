package clientv3test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

const patroniConfig = `
scope: shop
name: %[1]s
restapi: {listen: "%[1]s:28008", connect_address: "%[1]s:28008"}
etcd3: {hosts: "%[2]s"}
watchdog: {mode: "off"}
bootstrap:
  dcs: {ttl: 20, loop_wait: 1, retry_timeout: 5}
postgresql:
  listen: "%[1]s:25432"
  connect_address: "%[1]s:25432"
  data_dir: %[3]s/%[1]s
  pgpass: %[3]s/%[1]s.pgpass
  bin_dir: %[4]s
  parameters: {unix_socket_directories: ""}
  pg_hba: ["host all all 127.0.0.0/8 trust", "host replication all 127.0.0.0/8 trust"]
  authentication:
    superuser: {username: postgres}
    replication: {username: replicator}
`

func TestPatroniFailsOverWhenItsPrimaryIsKilled(t *testing.T) {
	patroni := program(t, "patroni")
	installed := must(filepath.Glob("/usr/lib/postgresql/*/bin/postgres"))
	if len(installed) == 0 {
		t.Skip("PostgreSQL is not installed")
	}
	bin, dir := filepath.Dir(installed[0]), must(os.MkdirTemp("", "patroni"))
	t.Cleanup(func() { os.RemoveAll(dir) })
	var unprivileged *syscall.Credential
	if os.Getuid() == 0 { // PostgreSQL refuses to run as root
		u := must(user.Lookup("postgres"))
		uid, gid := must(strconv.Atoi(u.Uid)), must(strconv.Atoi(u.Gid))
		must(0, os.Chown(dir, uid, gid))
		unprivileged = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
	}
	nodes, c := startCluster(t, "strake", 3)
	start := func(address string) (kill func()) {
		file := filepath.Join(dir, address+".yml")
		hosts := strings.ReplaceAll(strings.Join(endpoints(nodes), ","), "http://", "")
		must(0, os.WriteFile(file, fmt.Appendf(nil, patroniConfig, address, hosts, dir, bin), 0o644))
		cmd := exec.Command(patroni, file)
		cmd.Dir, cmd.SysProcAttr = dir, &syscall.SysProcAttr{Credential: unprivileged}
		killPatroni := run(t, cmd)
		kill = func() { // PostgreSQL leaves the process group
			killPatroni()
			stop := exec.Command(bin+"/pg_ctl", "stop", "-m", "immediate", "-D", filepath.Join(dir, address))
			stop.Dir, stop.SysProcAttr = dir, &syscall.SysProcAttr{Credential: unprivileged}
			_ = stop.Run()
		}
		t.Cleanup(kill)
		return kill
	}
	query := func(address, sql, want string) {
		await(t, sql+" at "+address, func(ctx context.Context) error {
			out, err := exec.CommandContext(ctx, bin+"/psql", "-h", address, "-p", "25432", "-U", "postgres", "-qtAc", sql).CombinedOutput()
			if got := strings.TrimSpace(string(out)); err != nil || got != want {
				return fmt.Errorf("got %q, %v, want %q", got, err, want)
			}
			return nil
		})
	}
	primary, replica := loopback(), loopback()
	killPrimary := start(primary)
	query(primary, "create table if not exists orders as select 1 as n", "")
	start(replica)
	query(replica, "select n from orders", "1")
	leaderOf(t, c, nodes).kill()
	killPrimary()
	query(replica, "update orders set n = 2 returning n", "2")
}
