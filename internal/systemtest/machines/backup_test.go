//go:build linux

package machines_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

const (
	// notes keeps its files in /var/lib/notes.
	notes = "[Service]\nStateDirectory=notes\nExecStart=/bin/busybox httpd -f -p 8080 -h /var/lib/notes\n" +
		"[X-Fleet]\nHealthGrace=1s\nPin=first\nCopies=1\n"
	fromRepository = "--from /mnt/backup/restic --key-file /mnt/backup/key"
	toRepository   = "strake recovery-key >/mnt/backup/key && strake backup --to /mnt/backup/restic"
)

func TestADrillLeavesTheLiveClusterAlone(t *testing.T) {
	t.Parallel()
	shared := map[string]string{"/mnt/backup": t.TempDir()}
	r := bootRack(t, 3, quickCopies, withLoopDevices, func(c *machinelab.Config) { c.Devices = shared })
	live, spare, careless := r.machines[0], r.machines[1], r.machines[2]
	write(t, live, "/root/app/notes.service", notes+"Ports=8080\nExpose="+floatingAddr+":80\n")
	transcript(t, live, `
$ ./strake up && fleetctl apply app && echo live >/var/lib/notes/index.html
$ `+toRepository)

	transcript(t, spare, `
$ mount -o remount,bind,ro /mnt/backup && ! touch /mnt/backup/file
$ ./strake restore --drill `+fromRepository+`
^This cluster is a drill
$ fleetctl volume restore --yes --all && cat /var/lib/notes/index.html
preparing: (looking|downloading|verifying)
^live$
$ eventually strake status >status && cat status && ! grep 'backup --to' status
^Warning: this cluster is a restore drill
$ echo drill >/var/lib/notes/index.html && mount -o remount,bind,rw /mnt/backup && strake backup --to /mnt/backup/restic`)
	transcript(t, live, `
$ fleetctl volume restore --yes /var/lib/notes && cat /var/lib/notes/index.html
^live$
$ eventually strake status && curl -s http://`+floatingAddr+`
^live$`)

	transcript(t, careless, `
$ ! ./strake restore `+fromRepository+` </dev/null
^  strake-\w+ +from .* \(drill\)$
^  strake +from [^(]*$
add --history NAME
$ ./strake restore --history strake `+fromRepository+`
^Warning: the old cluster still runs on m1
$ ! fleetctl volume restore --all --yes >out 2>&1 && cat out && ! grep downloading out
the old machine still answers.*--drill`)

	// The floating address is free now, and only the cluster that is no drill may take it.
	r.powerOff(0)
	run(t, careless, "systemctl stop strake")
	transcript(t, spare, `
$ sleep 10 && ! ip -o address | grep -F `+floatingAddr+` && strake leave --force`)
	transcript(t, careless, `
$ systemctl start strake
$ eventually ip -o address | grep -F `+floatingAddr)
}

func TestAClusterReturnsTwice(t *testing.T) {
	s := bootPools(t, 3, quickCopies)
	write(t, s.machines[0], "/root/app/notes.service", notes)
	transcript(t, s.machines[0], `
$ ./strake up && fleetctl apply app && hostname >/var/lib/notes/log && `+toRepository)
	for i, m := range s.machines[1:] {
		s.powerOff(i)
		transcript(t, m, `
$ ./strake restore `+fromRepository+` </dev/null >out 2>&1 && ! grep Warning: out
$ fleetctl volume restore --all --yes && hostname >>/var/lib/notes/log && `+toRepository)
	}
	transcript(t, s.machines[2], `
$ xargs </var/lib/notes/log
^m1 m2 m3$`)
}

// flipByte changes the middle of the largest file in the repository.
const flipByte = `python3 -c 'import glob, os
name = max(glob.glob("/mnt/backup/restic/data/*/*"), key=os.path.getsize)
data = bytearray(open(name, "rb").read())
data[len(data) // 2] ^= 1
open(name, "wb").write(data)'`

func TestABadByteInTheRepositoryCostsOneFile(t *testing.T) {
	s := bootPools(t, 2, quickCopies)
	m, late := s.machines[0], s.machines[1]
	write(t, m, "/root/app/notes.service", notes)
	transcript(t, m, `
$ ./strake up && fleetctl apply app && cd /var/lib/notes && echo whole >good && head -c 10M /dev/urandom >big && cp big /root
$ `+toRepository)
	run(t, m, flipByte)
	transcript(t, m, `
$ ! strake backup --now && ! strake status
^Problem: the backup of volume /var/lib/notes fails its test: on m1: failed to read "\S+/big" from the repository
strake backup --to NEW-REPOSITORY$
$ ! fleetctl volume restore /var/lib/notes --to /root/old && cat old/*/good && ls old/* | xargs
"\S+/big".*All other files are in /root/old
^whole$
^big.damaged good$
$ ! fleetctl volume restore --yes /var/lib/notes && cmp big /var/lib/notes/big
Nothing has changed.*--partial
$ fleetctl volume restore --yes /var/lib/notes --partial && ls /var/lib/notes | xargs
^WARNING: the restore lacks "\S+/big"
^big.damaged good$
$ cp big /var/lib/notes && strake backup --to /mnt/backup/second --append-only && strake status
$ strake backup --to /mnt/backup/second && etcdctl get /_coreos.com/fleet/groups/repository
"appendOnly":true
$ strake backup --to /mnt/backup/second --unset append-only && ! etcdctl get /_coreos.com/fleet/groups/repository | grep appendOnly`)

	run(t, late, "mount -t tmpfs none /mnt/backup")
	s.join(late, m)
	transcript(t, m, `
$ eventually strake status
^Warning: m2 does not reach the repository
Code: backup-unreachable$`)
}

// rotBlock changes the first line of digits in the image of the pool, so that the checksum of its block is wrong.
const rotBlock = `python3 -c 'import mmap, os
image = mmap.mmap(os.open("/var/lib/strake-pool.img", os.O_RDWR), 0)
image[image.find(b"777777770\n777777771\n")] = 0
image.flush()'`

func TestABadBlockInThePoolCostsOneFile(t *testing.T) {
	m := bootPools(t, 1, quickCopies).machines[0]
	write(t, m, "/root/app/notes.service", notes)
	transcript(t, m, `
$ ./strake up && fleetctl apply app && cd /var/lib/notes && seq 777777770 777877770 >old && echo one >good && sync -f .`)
	run(t, m, rotBlock)
	transcript(t, m, `
$ strake recovery-key >/root/key && ! strake backup --to /mnt/backup/restic && ! strake status
^Problem: the backup of volume /var/lib/notes lacks unreadable files: "\S+/old"$
$ echo two >>/var/lib/notes/good && ! strake backup --now && ! fleetctl volume restore /var/lib/notes --to /root/out && cat out/*/* | xargs
the backup lacks "\S+/old". All other files are in /root/out
^one two$
$ rm /var/lib/notes/old && strake backup --now && strake status`)
}

// TestMeasureABackup prints what the backups of 5 GB read and send. The repository is a folder.
func TestMeasureABackup(t *testing.T) {
	if *measure == 0 {
		t.Skip("needs the flag -measure")
	}
	// The wrapper notes the bytes that each "restic backup" of the volume has read. A shell counts those of its children.
	const counter = `#!/bin/sh
/usr/bin/restic "$@"
status=$?
case "$*" in *" backup "*group:*) grep rchar /proc/$$/io >>/root/reads; esac
exit $status
`
	s := bootPools(t, 1, quickCopies, func(c *machinelab.Config) {
		c.Files["/usr/local/bin/restic"] = machinelab.File{Content: counter, Mode: 0o755}
	})
	m := s.machines[0]
	long := func(command string) string {
		out, err := m.Run(t.Context(), "", "sh", "-ec", "cd /root; "+command)
		ok(t, err)
		return strings.TrimSpace(out)
	}
	write(t, m, "/root/app/notes.service", notes)
	long(`./strake up; fleetctl apply app; cd /var/lib/notes
		for i in $(seq 100); do mkdir $i; head -c 50000000 /dev/urandom | split -b 500000 - $i/; sleep 0.3; done`)
	const size = 5e9
	var stored float64
	backUp := func(name, command string) (read, sent float64) {
		long(command)
		read = number(t, long("tail -1 reads | cut -d' ' -f2"))
		sent = number(t, long("du -sb /mnt/backup/restic | cut -f1")) - stored
		stored += sent
		t.Logf("%s: %.3f MB read, %.3f MB sent", name, read/1e6, sent/1e6)
		return read, sent
	}
	// An hourly backup is due when the last one is an hour old. Unlike "backup --now", it has no test.
	const hourly = `head -c 500000 /dev/urandom >/var/lib/notes/%d/aa; sleep 5; before=$(wc -l <reads)
		key=http://127.0.0.1:2379/v2/keys/_coreos.com/fleet/groups/$(ls /var/lib/strake-pool)
		curl -sf $key | python3 -c 'import json, sys
group = json.loads(json.load(sys.stdin)["node"]["value"])
group["backup"]["time"] = "2020-01-01T00:00:00Z"
print(json.dumps(group))' | curl -sf -X PUT --data-urlencode value@- $key
		for i in $(seq 600); do [ $(wc -l <reads) = $before ] || exit 0; sleep 1; done; false`
	backUp("the first backup", toRepository)
	for i := range 3 {
		read, sent := backUp("one changed file", fmt.Sprintf(hourly, i+1))
		if read > size/10 || sent > size/10 {
			t.Errorf("got %.0f bytes read and %.0f sent, want under a tenth of the data for each", read, sent)
		}
	}
}
