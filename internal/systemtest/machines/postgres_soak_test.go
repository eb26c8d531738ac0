//go:build linux && soak

package machines_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/schedule/record"
)

var (
	postgresBackups = flag.Int("postgres.backups", 10, "number of rounds of the soaks of backups")
	postgresEvents  = flag.Int("postgres.events", 100, "number of random events of TestSoakOfPostgreSQL")
)

// smallPostgres has a short WAL, so that events also hit checkpoints and reused segments.
const smallPostgres = `Copies=2
Failover=20s
[Container]
Environment=INITDB=--wal-segsize=1 "SETTINGS=--max_wal_size=16MB --checkpoint_warning=0 --log_checkpoints=off"`

type postgresSoak struct {
	*postgres
	*rand.Rand
	source, holder int
	checked        int       // the commits of the history that check has seen
	live           []commit  // the checked commits that the live data must still have
	keptStarts     int       // of PostgreSQL on kept data
	failovers      []float64 // seconds from a fault to the first commit on another machine
	margins        []float64 // seconds from the last commit on a machine to the start of the server on the next
}

// TestSoakOfPostgreSQL harms and moves a database under load. It also has the flags -soak.seed and -soak.cycle.
// A power cut in the lab ends all processes of a machine, but the kernel still writes their buffers.
func TestSoakOfPostgreSQL(t *testing.T) {
	s := &postgresSoak{postgres: bootPostgres(t, "machine: {copy-interval: 3s}\nreboot: {enabled: false}\n"), Rand: rand.New(rand.NewPCG(*soakSeed, 0))}
	t.Cleanup(s.logJournals)
	s.deploy(1, smallPostgres)
	s.startLoad(20)
	s.settle()
	events := []string{
		"short fault of the source", "short fault of the holder", "loss of the source", "loss of the source", "loss of the holder",
		"killed strake", "killed postgres", "move", "drain", "short fault in a move", "short fault in a move", "loss in a move",
	}
	counts := map[string]int{}
	for n := range *postgresEvents {
		event := events[s.IntN(len(events))]
		if cycle := strings.Split(*soakCycle, ","); *soakCycle != "" {
			event = cycle[n%len(cycle)]
		}
		time.Sleep(time.Duration(s.IntN(3000)) * time.Millisecond) // any moment between two copies
		t.Logf("%s event %d: %s; source m%d, holder m%d", time.Now().Format(time.TimeOnly), n, event, s.source+1, s.holder+1)
		mayLose := s.do(event)
		s.settle()
		s.compareCopies()
		s.check(mayLose)
		counts[event]++
	}
	transactions := s.query(s.source, postgresPort, "SELECT count(*) FROM pgbench_history")[0]
	if transactions == 0 {
		t.Error("pgbench has written nothing")
	}
	t.Logf("%v; %d transactions of pgbench", counts, transactions)
	t.Logf("%d acknowledged rows, of which %d were only in kept data; %d starts on kept data", s.checked, s.checked-len(s.live), s.keptStarts)
	t.Logf("seconds from the loss of the source to working: %s", summary(s.failovers))
	t.Logf("seconds between two writers: %s", summary(s.margins))
}

// TestSoakBackupsOfPostgreSQL makes pairs of backups. The first one meets files that checkpoints write. The second one
// meets the same files at rest, and reads only the changed files. With Copies=1 the source makes the backups, and
// else a holder.
func TestSoakBackupsOfPostgreSQL(t *testing.T) {
	for _, copies := range []string{"Copies=1", "Copies=2"} {
		t.Run(copies, func(t *testing.T) {
			shared := map[string]string{"/mnt/backup": t.TempDir()}
			s := &postgresSoak{postgres: bootPostgres(t, quickCopies, func(c *machinelab.Config) { c.Devices = shared })}
			t.Cleanup(s.logJournals)
			s.deploy(1, copies)
			s.source = s.indexOf("db")
			m := s.machines[s.source]
			const login = " -h 127.0.0.1 -U postgres -d postgres "
			run(t, m, postgresBin+"pgbench"+login+"-iq --partitions 100 && strake recovery-key >/root/key && strake backup --to /mnt/backup/restic")
			write(t, m, "/root/checkpoints.sql", "CHECKPOINT \\watch 0.1\n")
			for range *postgresBackups {
				stopLoad := s.startLoad(100)
				run(t, m, "systemd-run --collect --unit=checkpoints "+postgresBin+"psql"+login+"-qf /root/checkpoints.sql")
				rest := func() {
					// Later writes would give each file a new time, and so hide an old block.
					s.await("the snapshot of the backup", s.isSaving)
					stopLoad()
					run(t, m, "systemctl stop checkpoints")
				}
				s.checkBackup(rest)
				s.query(s.source, postgresPort, "CHECKPOINT")
				s.checkBackup(func() {})
				wantIncremental(t, m)
			}
		})
	}
}

// wantIncremental requires that the last backup of the only group has skipped some files.
func wantIncremental(t *testing.T, m *machinelab.Machine) {
	t.Helper()
	transcript(t, m, `
$ strake recovery-key >key && restic -r /mnt/backup/restic -p key snapshots --no-lock --json --latest 1 --tag group:$(ls /var/lib/strake-pool)
"files_unmodified":[1-9]`)
}

// mappedWriter keeps 300 files mapped. It counts up in one after the other, and writes only while the file "go" exists.
// Only the first write to a clean page sets the times of a file.
const mappedWriter = `import itertools, mmap, os, time
pages = []
for i in range(300):
    fd = os.open(f"/var/lib/rows/{i:03}", os.O_RDWR | os.O_CREAT)
    os.ftruncate(fd, 8192)
    pages.append(mmap.mmap(fd, 8192))
for n in itertools.count():
    while not os.path.exists("/root/go"):
        time.sleep(0.01)
    pages[n % 200][:8] = n.to_bytes(8)
    time.sleep(0.002)
`

// TestSoakBackupsOfMappedFiles is like TestSoakBackupsOfPostgreSQL, with a program that writes through mmap.
func TestSoakBackupsOfMappedFiles(t *testing.T) {
	for _, copies := range []string{"Copies=1", "Copies=2"} {
		t.Run(copies, func(t *testing.T) {
			s := bootPools(t, 2, quickCopies)
			m := s.machines[0]
			write(t, m, "/root/writer.py", mappedWriter)
			write(t, m, "/root/app/writer.service", "[Service]\nStateDirectory=rows\nExecStart=/usr/bin/python3 /root/writer.py\n"+
				"[X-Fleet]\nHealthGrace=1s\nPin=first\nRequire=hostname=m1\n"+copies+"\n")
			run(t, m, "/root/strake up")
			s.join(s.machines[1], m)
			run(t, m, "cd /root && fleetctl apply app && strake recovery-key >/root/key && strake backup --to /mnt/backup/restic")
			for range *postgresBackups {
				run(t, m, "touch /root/go && sleep 1")
				done := make(chan error, 1)
				go func() {
					_, err := m.Run(t.Context(), "", "timeout", "600", "fleetctl", "backup")
					done <- err
				}()
				for len(done) == 0 && !s.isSaving() {
					time.Sleep(20 * time.Millisecond)
				}
				run(t, m, "rm /root/go")
				ok(t, <-done)
				run(t, m, "cd /root && fleetctl backup && fleetctl volume restore /var/lib/rows --to /root/old && diff -r /var/lib/rows old/* && rm -r old")
				wantIncremental(t, m)
			}
		})
	}
}

func (s *site) isSaving() bool {
	return slices.ContainsFunc(s.machines, func(m *machinelab.Machine) bool {
		return run(s.T, m, "ls -d /var/lib/strake-pool/*/work-backup; true") != ""
	})
}

// checkBackup requires that a new backup has equal sums of pgbench, and all rows from before the call.
func (s *postgresSoak) checkBackup(meanwhile func()) {
	before := s.history()
	done := make(chan error, 1)
	go func() {
		_, err := s.machines[s.source].Run(s.Context(), "", "timeout", "600", "fleetctl", "backup")
		done <- err
	}()
	meanwhile()
	ok(s.T, <-done)
	if lost := s.missingInRestored(s.source, "", before); len(lost) > 0 {
		s.Fatalf("the backup lacks %d of %d earlier rows, from row %d on", len(lost), len(before), lost[0].row)
	}
}

// do reports whether the event allows a fail-over.
func (s *postgresSoak) do(event string) (mayLose bool) {
	short, cut := time.Duration(1+s.IntN(7))*time.Second, []string{"power cut", "cut link"}[s.IntN(2)]
	target := (s.source + 1 + s.IntN(2)) % 3
	switch event {
	case "short fault of the source":
		s.harm(cut, s.source, func() { time.Sleep(short) })
	case "short fault of the holder":
		s.harm(cut, s.holder, func() { time.Sleep(short) })
	case "loss of the holder":
		s.harm(cut, s.holder, func() { time.Sleep(25 * time.Second) })
	case "loss of the source":
		start := time.Now()
		s.harm(cut, s.source, func() {
			took := s.awaitCommit(s.source).acknowledged.Sub(start).Seconds()
			s.Logf("working after %.1f s", took)
			s.failovers = append(s.failovers, took)
		})
		return true
	case "killed strake":
		s.harm(event, []int{s.source, s.holder}[s.IntN(2)], func() {})
	case "killed postgres":
		run(s.T, s.machines[s.source], "pkill -KILL --oldest --exact postgres")
	case "move":
		run(s.T, s.machines[target], fmt.Sprint("timeout 180 fleetctl volume move rows m", target+1))
	case "drain":
		run(s.T, s.machines[target], fmt.Sprintf("timeout 180 fleetctl drain m%d && fleetctl uncordon m%[1]d", s.source+1))
	case "short fault in a move":
		s.interruptMove(target, []string{cut, cut, "killed strake"}[s.IntN(3)], func(int) { time.Sleep(short) })
	case "loss in a move":
		s.interruptMove(target, cut, func(victim int) {
			time.Sleep(20 * time.Second)
			s.awaitCommit(victim)
		})
		return true
	default:
		s.Fatalf("unknown event %q", event)
	}
	return false
}

// harm gives a machine a fault until wait returns. Clients still reach a machine behind a cut link.
func (s *postgresSoak) harm(fault string, i int, wait func()) {
	s.Logf("%s %s: m%d", time.Now().Format(time.TimeOnly), fault, i+1)
	switch fault {
	case "power cut":
		s.powerOff(i)
		defer s.powerOn(i)
	case "cut link":
		s.switchRules(fmt.Sprintf("table bridge partition { chain forward { type filter hook forward priority 0; "+
			"ip saddr %s ip daddr != %s drop; ip daddr %[1]s ip saddr != %[2]s drop; }; }", s.hosts[i].Addr(), outsideAddr))
		defer s.switchRules("delete table bridge partition")
	case "killed strake":
		run(s.T, s.machines[i], "systemctl kill --kill-whom=main -s KILL strake")
	}
	wait()
}

// interruptMove harms the source or the target when a move has reached a random phase.
func (s *postgresSoak) interruptMove(target int, fault string, wait func(victim int)) {
	victim, third := []int{s.source, target}[s.IntN(2)], 3-s.source-target
	phases := []string{"preparing", "stopping", "copying", "starting"}[s.IntN(4):]
	done := make(chan error, 1)
	go func() {
		_, err := s.machines[third].Run(s.Context(), "", "sh", "-c", fmt.Sprint("timeout 300 fleetctl volume move rows m", target+1))
		done <- err
	}()
	phase := ""
	for len(done) == 0 && !slices.Contains(phases, phase) {
		time.Sleep(30 * time.Millisecond)
		phase = s.movePhase(third)
	}
	s.Logf("the move to m%d is in the phase %q", target+1, phase)
	s.harm(fault, victim, func() { wait(victim) })
	if err := <-done; err != nil {
		s.Log(err) // the move may fail
	}
}

// movePhase returns "" if a machine knows of no move under way.
func (s *site) movePhase(machine int) string {
	var list struct{ Moves []struct{ Phase string } }
	if err := s.askFleet(s.machines[machine], "moves", &list); err != nil {
		return err.Error()
	}
	for _, m := range list.Moves {
		if !slices.Contains([]string{"complete", "failed", "cancelled"}, m.Phase) {
			return m.Phase
		}
	}
	return ""
}

// settle waits until the database works and has a new copy, and the machines have found all kept data.
func (s *postgresSoak) settle() {
	s.await("a settled cluster", func() bool {
		if s.movePhase(0)+s.movePhase(1)+s.movePhase(2) != "" {
			return false
		}
		before := s.awaitCommit()
		s.source, s.holder = s.awaitCopy()
		status, after := run(s.T, s.machines[0], "strake status 2>&1; true"), s.awaitCommit()
		return strings.Count(status, "  up  ") == 3 && strings.Contains(status, " working") &&
			after.machine == s.source && after.serverStart.Equal(before.serverStart) && hasFoundKept(s.onlyGroup(s.machines[0]))
	})
}

func hasFoundKept(g record.VolumeGroup) bool {
	return g.ID != "" && !slices.ContainsFunc(g.Kept, func(k record.KeptData) bool { return k.Snapshot == "" })
}

// compareCopies requires that the copy of the holder has the bytes of its original. A move would show only some differences.
func (s *postgresSoak) compareCopies() {
	var sums [2]string
	s.await("a snapshot that lasts for a comparison", func() bool {
		name := "/var/lib/strake-pool/" + s.onlyGroup(s.machines[0]).Holders[0].Snapshot
		var errs [2]error
		var both sync.WaitGroup
		for i, machine := range []int{s.source, s.holder} {
			both.Go(func() {
				sums[i], errs[i] = s.machines[machine].Run(s.Context(), "", "bash", "-ec",
					`set -o pipefail; cd $0; find . -type f -print0 | sort -z | xargs -0 cksum; test -d $0`, name)
			})
		}
		both.Wait()
		return errors.Join(errs[:]...) == nil
	})
	if sums[0] != sums[1] {
		differing := slices.DeleteFunc(strings.Split(sums[1], "\n"), func(line string) bool { return strings.Contains(sums[0], line) })
		s.Fatalf("the copy on m%d differs from its original on m%d in %q", s.holder+1, s.source+1, differing)
	}
}

// check looks for two writers and for each acknowledged row, and then forgets the kept data.
func (s *postgresSoak) check(mayLose bool) {
	all, m := s.history(), s.machines[0]
	for i := max(s.checked, 1); i < len(all); i++ {
		if last, next := all[i-1], all[i]; last.machine != next.machine {
			margin := next.serverStart.Sub(last.acknowledged).Seconds()
			if margin <= 0 {
				s.Fatalf("two writers overlap for %.1f s: %+v and %+v", -margin, last, next)
			}
			s.margins = append(s.margins, margin)
		}
	}
	s.live = append(s.live, all[s.checked:]...)
	lost := s.missing(s.source, postgresPort, s.live)
	s.Logf("down for %.1f s; the live data on m%d lacks %d rows", longestGap(all[max(s.checked-1, 0):]), s.source+1, len(lost))
	s.checked = len(all)
	if len(lost) > 0 && !mayLose {
		s.Errorf("got %d lost rows from row %d on, want none in this event", len(lost), lost[0].row)
	}
	s.live = slices.DeleteFunc(s.live, func(c commit) bool { return slices.Contains(lost, c) })
	for _, k := range s.onlyGroup(m).Kept {
		rest := s.missingInRestored(slices.Index(s.ids, k.Machine), "--kept "+k.Name, lost)
		s.keptStarts++
		if first := slices.IndexFunc(lost, func(c commit) bool { return !slices.Contains(rest, c) }); first >= 0 {
			transcript(s.T, m, fmt.Sprintf("\n$ ! strake status\n^Problem: volume .* lacks what was written on m%d after\n--kept %s", lost[first].machine+1, k.Name))
			if at := lost[first].acknowledged; at.Before(k.LostAfter) {
				s.Errorf("the status reports a loss after %v, but a row from %v is lost", k.LostAfter, at)
			}
		}
		lost = rest
		run(s.T, m, "fleetctl volume forget --yes --kept "+k.Name)
	}
	if len(lost) > 0 {
		s.Fatalf("%d rows are neither in the live nor in the kept data, from %v on m%d", len(lost), lost[0].acknowledged, lost[0].machine+1)
	}
	s.awaitGreen(m)
}

// missingInRestored starts a second PostgreSQL on the files from a restore with some flags, and returns the commits that it lacks.
func (s *postgresSoak) missingInRestored(i int, flags string, commits []commit) []commit {
	const control = "setpriv --reuid 65534 --regid 65534 --clear-groups " + postgresBin + "pg_ctl -D /srv/kept/rows/pg "
	run(s.T, s.machines[i], "timeout 180 fleetctl volume restore rows --to /srv/kept "+flags+` && chmod 755 /srv/kept && cd /srv/kept/rows/pg &&
		ln -sfn /srv/kept/wal/pg pg_wal && rm -f postmaster.pid && echo host all all all trust >pg_hba.conf &&
		`+control+`start -l log -o "-F -p 5433 -h 0.0.0.0 -k ''" || { cat log >&2; false; }`)
	defer run(s.T, s.machines[i], control+"stop -m immediate && rm -r /srv/kept")
	return s.missing(i, 5433, commits)
}

func (s *postgresSoak) logJournals() {
	for i, m := range s.machines {
		if s.Failed() {
			log, _ := m.Run(context.Background(), "", "sh", "-c", "journalctl -o short-precise -u strake -n 100; ls /var/lib/strake-pool/*; fleetctl volume list; fleetctl events | tail -30") // it may be off
			s.Logf("m%d:\n%s", i+1, log)
		}
	}
}
