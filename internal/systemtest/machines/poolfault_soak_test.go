//go:build linux && soak

package machines_test

import (
	"testing"
	"time"
)

func TestSoakPostgresOutlastsTheFaultsOfItsPoolWithoutAPerson(t *testing.T) {
	t.Parallel()
	p := bootPostgres(t, quickCopies)
	p.deploy(2, "Copies=2\nFailover=1min")
	stop := p.startLoad(20)
	source, holder := p.awaitCopy()
	m := p.machines[source]

	known := len(p.history())
	mend := failWrites(t, m)
	time.Sleep(10 * time.Second)
	mend()
	if got := p.awaitCommit().machine; got != source {
		t.Errorf("after failed writes: got a commit on m%d, want it on m%d", got+1, source+1)
	}
	t.Logf("ten seconds of failed writes: no commit for %.0f s", longestGap(p.history()[known-1:]))
	transcript(t, m, "\n$ eventually strake status")
	p.awaitCopy()

	// The filler is another program in the pool. Its files cost the host nothing.
	known = len(p.history())
	run(t, m, `cd /var/lib/strake-pool && test $(stat -fc %T .) = btrfs &&
		systemd-run --same-dir --unit=filler sh -c 'i=0; while :; do i=$((i+1)); fallocate -l 200M filler$i || fallocate -l 1M filler$i || sleep 1; sleep 0.05; done'`)
	transcript(t, m, "\n$ eventually strake status | grep 'has a full pool'")
	full := time.Now()
	if got := p.awaitCommit(source).machine; got != holder {
		t.Errorf("after a full pool: got a commit on m%d, want it on m%d", got+1, holder+1)
	}
	t.Logf("a full pool: on the copy after %v, and no commit for %.0f s", time.Since(full).Round(time.Second), longestGap(p.history()[known-1:]))
	stop()
	if lost := p.missing(holder, postgresPort, p.history()); len(lost) > 0 {
		t.Errorf("%d of %d acknowledged rows are lost", len(lost), len(p.history()))
	}
}

func TestSoakBackupsGoOnAfterTheirConnectionHasStalled(t *testing.T) {
	_, m := openDiary(t, 1)
	// The server of one connection stops in the middle of an upload.
	write(t, m, "/root/stall", `until pgrep -f 'restic.* backup' >/dev/null && [ $(du -sm /mnt/backup/restic | cut -f1) -gt 30 ]; do sleep 0.02; done
		pgrep -x sftp-server >stalled && xargs kill -STOP <stalled`)
	transcript(t, m, `
$ ssh-keygen -A && systemctl start ssh && ssh-keygen -qN '' -f /root/.ssh/id_ed25519 && cp /root/.ssh/id_ed25519.pub /root/.ssh/authorized_keys
$ ssh-keyscan 127.0.0.1 >/root/.ssh/known_hosts && strake recovery-key >key && strake backup --to sftp:root@127.0.0.1:/mnt/backup/restic
$ head -c 300M /dev/urandom >`+diaryFiles+`/large && systemd-run --same-dir sh stall && systemd-run strake backup --now
$ eventually test -s stalled`)
	stalled := time.Now()
	for run(t, m, "restic -r /mnt/backup/restic -p /root/key find --no-lock large | grep /large; true") == "" {
		if time.Sleep(10 * time.Second); time.Since(stalled) > 8*time.Minute {
			t.Fatal("the file is in no backup after eight minutes")
		}
	}
	took := time.Since(stalled).Round(time.Second)
	if t.Log("the file has its backup after", took); took < 4*time.Minute {
		t.Error("the upload has not stalled")
	}
	transcript(t, m, "\n$ strake backup --now")
}
