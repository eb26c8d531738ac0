//go:build linux && soak

package machines_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

var (
	btrbk         = flag.String("btrbk", "/usr/bin/btrbk", "program of btrbk, to measure it beside Strake")
	postgresMoves = flag.Int("postgres.moves", 3, "number of moves in a subtest of TestMeasurePostgreSQL")
)

const (
	withFailover = "Copies=2\nFailover=20s"
	outsidePool  = "Pool=no"
	scale500MB   = 33
	measuredRate = 100 // transactions of pgbench a second
)

// TestMeasurePostgreSQL prints the figures of copies and backups, with the default settings.
// The flag -measure is the length of the subtests idle and copy.
func TestMeasurePostgreSQL(t *testing.T) {
	if *measure == 0 {
		t.Skip("needs the flag -measure")
	}
	t.Run("idle", measureIdlePostgres)
	t.Run("copy", measureCopies)
	t.Run("death", measureDeath)
	t.Run("commits", measureCommits)
	for size, scale := range map[string]int{"500MB": scale500MB, "5GB": 10 * scale500MB} {
		t.Run("drain-"+size, func(t *testing.T) {
			p := bootPostgres(t, "")
			p.deploy(scale, withFailover)
			p.measureMoves(func(from int) {
				p.awaitCopy()
				time.Sleep(15 * time.Second) // half of the interval
				run(t, p.machines[from], fmt.Sprintf("fleetctl drain m%d && fleetctl uncordon m%[1]d", from+1))
			})
		})
		t.Run("move-"+size, func(t *testing.T) {
			p := bootPostgres(t, "")
			p.deploy(scale, outsidePool)
			p.measureMoves(func(from int) {
				time.Sleep(15 * time.Second)
				run(t, p.machines[from], fmt.Sprintf("fleetctl volume move rows m%d && podman volume rm rows wal", (from+1)%3+1))
			})
		})
		t.Run("nomad-"+size, func(t *testing.T) { measureNomadDrain(t, scale) })
	}
}

// measureMoves logs the longest time without a commit in each move.
func (p *postgres) measureMoves(move func(from int)) {
	p.startLoad(measuredRate)
	var down []float64
	for range *postgresMoves {
		from := p.awaitCommit().machine
		known := len(p.history())
		move(from)
		to := p.awaitCommit(from).machine
		down = append(down, longestGap(p.history()[known-1:]))
		p.Logf("from m%d to m%d: down for %.1f s", from+1, to+1, down[len(down)-1])
	}
	last := p.awaitCommit().machine
	if lost := p.missing(last, postgresPort, p.history()); len(lost) > 0 {
		p.Errorf("got %d lost rows, want none", len(lost))
	}
	p.Logf("seconds down: %s; MB of tables and of WAL: %d", summary(down), p.query(last, postgresPort,
		"SELECT pg_database_size('postgres') / 1000000 UNION ALL SELECT sum(size)::bigint / 1000000 FROM pg_ls_waldir()"))
}

func measureNomadDrain(t *testing.T, scale int) {
	if *nomad == "" {
		t.Skip("needs the flag -nomad")
	}
	p := bootPostgres(t, "", func(c *machinelab.Config) { c.Programs["/usr/bin/nomad"] = *nomad })
	first := p.unpack("postgres.txtar")
	files := run(t, first, "tar -c -C /root pg nomad")
	for _, m := range p.machines {
		write(t, m, "/root/files.tar", files)
		// The data is on the same file system as the volumes of Podman.
		run(t, m, "tar -xf /root/files.tar -C /root && cd /var/lib && mkdir nomad containers/nomad && mount --bind containers/nomad nomad")
	}
	nomadScheduler.form(p.site)
	run(t, first, nomadScheduler.ready+"; nomad job run -detach /root/nomad/job.hcl")
	source := 0
	p.await("PostgreSQL", func() bool {
		source = (source + 1) % 3
		c, err := p.connect(source, postgresPort, time.Second)
		return err == nil && c.Close() == nil
	})
	p.fill(source, scale)
	p.measureMoves(func(from int) {
		time.Sleep(15 * time.Second)
		run(t, p.machines[from], "nomad node drain -self -enable -yes")
		// The copy can take longer than awaitCommit waits.
		for deadline := time.Now().Add(5 * enough); time.Now().Before(deadline); time.Sleep(time.Second) {
			if all := p.history(); all[len(all)-1].machine != from {
				break
			}
		}
		run(t, p.machines[from], "nomad node eligibility -self -enable && nomad system gc")
	})
}

func measureDeath(t *testing.T) {
	p := bootPostgres(t, "")
	p.deploy(scale500MB, withFailover)
	p.startLoad(measuredRate)
	var down []float64
	for range 3 {
		source, _ := p.awaitCopy()
		time.Sleep(15 * time.Second)
		start := time.Now()
		p.powerOff(source)
		first := p.awaitCommit(source)
		down = append(down, first.acknowledged.Sub(start).Seconds())
		p.missing(first.machine, postgresPort, nil)
		p.powerOn(source)
	}
	t.Logf("seconds from the power cut to the first commit: %s", summary(down))
}

// measureCommits lets two clusters take turns. The pool has no holder, whose work would slow down both.
func measureCommits(t *testing.T) {
	plain, pooled := bootPostgres(t, ""), bootPostgres(t, "")
	plain.deploy(scale500MB, outsidePool)
	pooled.deploy(scale500MB, "Copies=1")
	for _, clients := range []int{1, 8} {
		rates := map[*postgres][]float64{}
		for range 7 {
			for _, p := range []*postgres{plain, pooled} {
				out, err := p.pgbench(t.Context(), p.indexOf("db"), fmt.Sprint("-T 5 -c ", clients))
				if err != nil {
					t.Fatalf("%v: %s", err, out)
				}
				rates[p] = append(rates[p], number(t, regexp.MustCompile(`tps = (\S+)`).FindStringSubmatch(string(out))[1]))
			}
		}
		t.Logf("commits a second with %d clients: %s without the pool, %s in it: %.0f %%", clients, summary(rates[plain]), summary(rates[pooled]),
			100*percentile(rates[pooled], 50)/percentile(rates[plain], 50))
	}
}

const btrbkConfig = `timestamp_format long-iso
snapshot_preserve_min latest
target_preserve_min latest
ssh_identity /root/key
volume ssh://%s/var/lib/strake-pool
  snapshot_dir .btrbk
  target /mnt/copy
  subvolume %s/live-%s
`

// measureCopies samples the age of the holder's snapshot. After each snapshot of Strake, btrbk pulls
// the same subvolume to the third machine. The switch counts the bytes of both.
func measureCopies(t *testing.T) {
	p := bootPostgres(t, "", func(c *machinelab.Config) { c.Programs["/usr/bin/btrbk"] = *btrbk })
	p.deploy(scale500MB, withFailover)
	p.startLoad(measuredRate)
	source, holder := p.awaitCopy()
	m, third, from := p.machines[source], p.machines[3-source-holder], p.hosts[source].Addr()
	g := p.onlyGroup(m)
	write(t, m, "/root/.ssh/authorized_keys", run(t, third, "ssh-keygen -q -t ed25519 -N '' -f /root/key && cat /root/key.pub"))
	hostKey := run(t, m, "mkdir -p /run/sshd /var/lib/strake-pool/.btrbk && ssh-keygen -A >&2 && /usr/sbin/sshd && cat /etc/ssh/ssh_host_ed25519_key.pub")
	write(t, third, "/root/.ssh/known_hosts", fmt.Sprint(from, " ", hostKey))
	write(t, third, "/etc/btrbk.conf", fmt.Sprintf(btrbkConfig, from, g.ID, g.Epoch))
	run(t, third, "cd /var/lib/containers && truncate -s 8G copy && mkfs.btrfs -q copy && mount --mkdir -o loop copy /mnt/copy && btrbk run")
	round := func() {
		last := p.onlyGroup(m).Latest
		p.await("a snapshot", func() bool { return p.onlyGroup(m).Latest != last })
		run(t, third, "btrbk run")
		p.await("its copy", func() bool { g := p.onlyGroup(m); return len(g.Holders) == 1 && g.Holders[0].Snapshot == g.Latest })
	}
	round()
	p.switchRules(fmt.Sprintf("table bridge traffic { chain forward { type filter hook forward priority 0; "+
		"ip saddr %s ip daddr %s tcp sport 49153 counter; ip saddr %[1]s tcp sport 22 counter; }; }", from, p.hosts[holder].Addr()))
	var ages []float64
	var sampling sync.WaitGroup
	start, rounds := time.Now(), 0
	sampling.Go(func() {
		for copied := g.Holders[0].Time; time.Since(start) < *measure; time.Sleep(time.Second) {
			for _, h := range p.onlyGroup(m).Holders {
				copied = h.Time
			}
			ages = append(ages, time.Since(copied).Seconds())
		}
	})
	for ; time.Since(start) < *measure; rounds++ {
		round()
	}
	sampling.Wait()
	counts := regexp.MustCompile(`bytes (\d+)`).FindAllStringSubmatch(p.switchRules("list table bridge traffic"), 2)
	t.Logf("age in seconds: %s; 99th percentile: %.1f", summary(ages), percentile(ages, 99))
	t.Logf("bytes in %d rounds and %.0f s: Strake %s, btrbk %s", rounds, time.Since(start).Seconds(), counts[0][1], counts[1][1])
	t.Logf("transactions in the last minute: %d", p.query(source, postgresPort, "SELECT count(*) FROM pgbench_history WHERE mtime > now() - interval '1 min'"))
}

// measureIdlePostgres counts the writes to the disks of /var, which have the store, the journal and the pool's image.
func measureIdlePostgres(t *testing.T) {
	var disks []string
	repository := t.TempDir()
	p := bootPostgres(t, "", func(c *machinelab.Config) {
		disks = append(disks, addDisk(t, c))
		c.Devices["/mnt/backup"] = repository
	})
	p.deploy(1, withFailover+"\n[Container]\nEnvironment=SETTINGS=--autovacuum=off") // else PostgreSQL writes some minutes later
	run(t, p.machines[0], "strake recovery-key >/root/key && strake backup --to /mnt/backup/restic")
	p.query(p.indexOf("db"), postgresPort, "CHECKPOINT")
	time.Sleep(50 * time.Second) // for the last record of the WAL, and its copy
	t.Log(run(t, p.machines[0], "strake backup --now && strake status && fleetctl volume list"))
	time.Sleep(time.Minute) // btrfs frees the subvolumes of the restore test
	written := func(i int, m *machinelab.Machine) float64 {
		run(t, m, "{ test ! -e /var/lib/strake-pool || sync -f /var/lib/strake-pool; } && sync -f /var")
		stat, err := os.ReadFile("/sys/block/" + filepath.Base(disks[i]) + "/stat")
		ok(t, err)
		return number(t, strings.Fields(string(stat))[6]) * 512
	}
	last, total := p.each(written), make([]float64, len(disks))
	t.Logf("idle from %s", time.Now().Format(time.TimeOnly))
	for start := time.Now(); time.Since(start) < *measure; {
		time.Sleep(time.Minute)
		for i, now := range p.each(written) {
			if now > last[i] {
				t.Logf("minute %.0f: m%d has written %.0f bytes\n%s", time.Since(start).Minutes(), i+1, now-last[i],
					run(t, p.machines[i], "find /var /mnt/backup -type f -mmin -1.1 | head; journalctl -q --since -65s -n 5"))
			}
			total[i] += now - last[i]
			last[i] = now
		}
	}
	t.Logf("bytes written in %v: %.0f", *measure, total)
	t.Log(run(t, p.machines[0], "strake status && fleetctl volume list"))
}
