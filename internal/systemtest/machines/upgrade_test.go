//go:build linux

package machines_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/kv"
)

const (
	// lastRelease is the commit of version 0.5.0, the only one that this version runs beside.
	lastRelease = "55badb36"
	// releaseBeforeDefaults is the commit of version 0.4.0. Its units still run after two upgrades.
	releaseBeforeDefaults = "f2080e28"
)

// buildRelease returns a program of a commit.
func buildRelease(commit, name string) ([]byte, error) {
	dir, err := os.MkdirTemp("", "strake-release")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	// With older versions of golang.org/x, the compiler would have to build Pebble and most other modules again.
	// The source has the same path each time, or Go's cache would not know it.
	const script = `source=/var/tmp/strake-source-$0 && trap 'rm -rf "$source"' EXIT && mkdir -p "$source" &&
		git -C ../../.. archive "$0" | tar -x -C "$source" && cat ../../../go.sum >>"$source/go.sum" &&
		go mod edit $(awk '$1 ~ /^golang.org.x/ { print "-require=" $1 "@" $2 }' ../../../go.mod) "$source/go.mod" &&
		go build -C "$source" -mod=mod -ldflags=-s -o "$1/program" "./cmd/$2"`
	if out, err := exec.CommandContext(ctx, "flock", "/var/tmp/strake-source.lock", "sh", "-c", script, commit, dir, name).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("build %s: %w\n%s", commit, err, out)
	}
	return os.ReadFile(filepath.Join(dir, "program"))
}

// releaseBuilds has a function for each commit, so that tests share one build.
var releaseBuilds sync.Map

// programOf returns the program strake of a commit.
func programOf(t *testing.T, commit string) []byte {
	build, _ := releaseBuilds.LoadOrStore(commit, sync.OnceValues(func() ([]byte, error) { return buildRelease(commit, "strake") }))
	program, err := build.(func() ([]byte, error))()
	ok(t, err)
	return program
}

// withRelease makes /root/strake the program of a commit. The present version is /root/new/strake.
func withRelease(t *testing.T, commit string) func(*machinelab.Config) {
	program := t.TempDir() + "/strake"
	ok(t, os.WriteFile(program, programOf(t, commit), 0o755))
	return func(c *machinelab.Config) {
		c.Programs["/root/new/strake"] = c.Programs["/root/strake"]
		c.Programs["/root/strake"] = program
	}
}

// withTwoReleases makes /root/strake the program of releaseBeforeDefaults, and /root/last/strake that of lastRelease.
func withTwoReleases(t *testing.T) func(*machinelab.Config) {
	withLast, withFirst := withRelease(t, lastRelease), withRelease(t, releaseBeforeDefaults)
	return func(c *machinelab.Config) {
		present := c.Programs["/root/strake"]
		withLast(c)
		c.Programs["/root/last/strake"] = c.Programs["/root/strake"]
		c.Programs["/root/strake"] = present
		withFirst(c)
	}
}

// bootLastRelease forms a cluster of three machines with /root/old/strake.
func bootLastRelease(t *testing.T) (*site, *machinelab.Machine) {
	debianRoot(t)
	if exec.Command("git", "cat-file", "-e", lastRelease).Run() != nil {
		t.Fatal("needs the history of the repository")
	}
	old := programOf(t, lastRelease) // before the parallel tests begin, which need the processors
	s := bootSite(t, 3, calm)
	m := s.unpack("folders.txtar")
	for i, next := range s.machines {
		write(t, next, "/root/old/strake", string(old))
		command := "strake up"
		if i > 0 {
			command = run(t, m, "strake token")
		}
		run(t, next, "chmod +x /root/old/strake && /root/old/"+command)
	}
	return s, m
}

// startLoad gives each machine a unit, a container with a volume and a secret, and a client that writes
// keys. It returns a function that ends the clients, and checks that nothing was restarted or lost.
func (s *site) startLoad() (check func()) {
	t, first := s.T, s.machines[0]
	write(t, first, "/root/db@.container", "[Container]\nImage=localhost/web\nRunInit=yes\nContainerName=db\nVolume=rows%i:/rows\n"+
		"Volume=%d/db-password:/run/password:ro\n[X-Fleet]\nSecrets=db-password\nMachineMetadata=hostname=m%i\n")
	run(t, first, "cd /root && "+setSecret+" && fleetctl start www@1 www@2 www@3 db@1.container db@2.container db@3.container")
	const (
		runs = "systemctl show -P InvocationID 'www@*' 'db@*' | sort | xargs"
		data = "podman exec db busybox cat /rows/first /run/password | xargs"
	)
	var before []string
	for _, m := range s.machines {
		awaitOutput(t, m, "podman exec db sh -c 'echo row >/rows/first' && "+data, "row hunter2")
		startWriter(t, m, "/load/$(hostname)-", 5, "true")
		before = append(before, run(t, m, runs))
	}
	return func() {
		for _, m := range s.machines {
			run(t, m, "systemctl stop load")
		}
		s.awaitHealthy(first, threeMembers)
		// Each gateway reads from its own member. The keys of the heartbeats change all the time.
		const content = `for key in load _coreos.com/fleet/unit _coreos.com/fleet/secrets _cluster/machines; do
			curl -sf "127.0.0.1:2379/v2/keys/$key?recursive=true&sorted=true&quorum=true" || exit; done >/root/content; sha256sum /root/content`
		for i, m := range s.machines {
			want(t, m, [][2]string{{runs, strings.TrimSpace(before[i])}, {data, "row hunter2"}, {content, strings.TrimSpace(run(t, first, content))}}...)
			count := run(t, m, "cd /root && etcdctl ls /load >stored && ! grep -vxFf stored acknowledged && wc -l <acknowledged")
			t.Logf("m%d: all %s acknowledged writes are there", i+1, strings.TrimSpace(count))
		}
		run(t, first, "fleetctl restart db@1.container") // decrypts the secret again
		awaitOutput(t, first, data, "row hunter2")
	}
}

func TestTheLastReleaseUpgradesUnderWrites(t *testing.T) {
	s, m := bootLastRelease(t)
	check := s.startLoad()
	transcript(t, m, `
$ ./strake upgrade --only m1 --only m3
^  m2 holds back level 8: it runs an older version, or is out of reach$
$ strake status
^Cluster level: 7\n  m2 holds back level 8`)
	run(t, m, "cd /root && old/strake upgrade strake")
	awaitOutput(t, m, "strake status | grep level", fmt.Sprint("Cluster level: ", kv.MaxLevel))
	transcript(t, m, `
$ ! strake upgrade old/strake
upgrade stopped at m3: that version is too old for cluster level `+fmt.Sprint(kv.MaxLevel))
	check()

	run(t, m, "fleetctl destroy db@3.container www@3")
	run(t, s.machines[2], "strake leave --force")
	transcript(t, s.machines[2], `
$ ! old/`+strings.TrimSpace(run(t, m, "strake token"))+`
join refused: the cluster has level `+fmt.Sprint(kv.MaxLevel)+`, this version supports 7`)
}

func TestAMachineRollsBackToTheLastRelease(t *testing.T) {
	s, m := bootLastRelease(t)
	check := s.startLoad()
	// This unit is unhealthy under a version that ends with the word "bad".
	write(t, s.machines[1], "/root/check", "! tail -c 4 /proc/$(systemctl show -P MainPID strake)/exe | grep -q bad")
	write(t, m, "/root/picky.service", "[Service]\nExecStart=/bin/sleep infinity\n[X-Fleet]\nMachineMetadata=hostname=m2\nHealthCheck=/bin/sh /root/check\n")
	run(t, m, "cd /root && fleetctl start picky")
	s.awaitHealthy(m, threeMembers)
	transcript(t, m, `
$ (cat strake; echo bad) >bad && ./strake upgrade --only m3 --only m1
$ ! strake upgrade bad --only m2
upgrade stopped at m2: the new version failed its trial .*picky.service fails its health check on m2.*, and the old one runs again
$ strake status
^Cluster level: 7$
$ strake upgrade old/strake --only m3 && strake status | grep -c $(sha256sum old/strake | cut -c-7)
^2$`)
	check()
}

func TestTheLastReleaseReturnsAfterAPowerCut(t *testing.T) {
	s, m := bootLastRelease(t)
	run(t, m, "systemd-run --unit=up /root/strake upgrade --only m3")
	const isOnTrial = "test -e /etc/systemd/system/strake.service.d/upgrade.conf && " +
		"cmp /root/strake /proc/$(systemctl show -P MainPID strake)/exe && systemctl is-active strake"
	awaitOutput(t, s.machines[2], isOnTrial, "active")
	transcript(t, m, `
$ ! ./strake upgrade --only m2 && systemctl stop up
another upgrade is running on m3`)
	s.powerOff(2)
	s.powerOn(2)
	s.awaitHealthy(m, threeMembers)
	run(t, s.machines[2], "cmp /root/old/strake /usr/bin/strake")
}

func TestCopiesAndBackupsGoOnThroughAnUpgrade(t *testing.T) {
	s := bootPools(t, 3, quickCopies, withRelease(t, lastRelease))
	s.form()
	m := s.unpack("copies.txtar")
	check := s.startLoad()
	transcript(t, m, `
$ echo Copies=3 >>wiki/wiki.container && fleetctl apply wiki && fleetctl exec wiki -- sh -c 'echo one >/pages/page'
$ strake recovery-key >key && strake backup --to /mnt/backup/restic
$ new/strake upgrade --only m1 && fleetctl exec wiki -- sh -c 'echo two >>/pages/page' && fleetctl backup
$ fleetctl volume move systemd-pages m2 && fleetctl exec wiki -- sh -c 'echo three >>/pages/page'
$ eventually `+allCopied+`
$ strake upgrade /root/strake --only m1 && cmp strake /usr/bin/strake && new/strake upgrade
$ fleetctl exec wiki -- busybox cat /pages/page | xargs
^one two three$
$ fleetctl volume restore systemd-pages --to /mnt/backup/last && xargs </mnt/backup/last/systemd-pages/page
^one two$`)
	check()
}

func TestAVersionThatBreaksSomethingIsRolledBack(t *testing.T) {
	s := bootSite(t, 1, calm)
	m := s.machines[0]
	for name, harm := range map[string]string{
		"stops-unit": "systemctl stop www@1",
		// This version ignores the sockets that systemd has kept. If there are none, httpd takes the port.
		"blocks-dns": "unset LISTEN_FDNAMES && busybox httpd -p $(/root/strake config | awk '/listen:/ {print $2}')",
	} {
		write(t, m, "/root/"+name, "#!/bin/sh\ntest $1 = daemon && "+harm+"\nexec /root/strake \"$@\"\n")
	}
	write(t, m, "/root/failed.service", "[Service]\nExecStart=/bin/false\n")
	transcript(t, m, `
$ ./strake up && fleetctl start www@1 && ! strake upgrade stops-unit
failed its trial \(www@1.service has ended on m1.*, and the old one runs again\nOn m1
$ cmp strake /usr/bin/strake && strake status
^Warning: the last upgrade of m1 was rolled back
$ ! strake upgrade blocks-dns
failed its trial \(DNS server: .*address already in use
$ (cat strake; echo 2) >strake2 && systemd-run strake upgrade /root/strake2 && until cmp -s strake2 /usr/bin/strake; do sleep 0.1; done`)
	s.powerOff(0)
	s.powerOn(0)
	s.awaitHealthy(m, "m1 member")
	transcript(t, m, `
$ cmp strake /usr/bin/strake
$ eventually strake status
# The cluster may have been healthy by the state of www@1 from before the power cut.
rolled back: the new version was interrupted
$ ! fleetctl start failed && strake upgrade strake2 && cmp strake2 /usr/bin/strake
$ ! strake status | grep rolled && ! ls /usr/bin/strake.* && ! systemctl cat strake | grep upgrade`)
}
