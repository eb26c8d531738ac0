//go:build linux

package cluster_test

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/internal/testing/sweep"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/raftstore"
)

var damageSeeds = flag.Uint64("cluster.seeds", 1, "number of seeds for flipped bits")

// A site is three machines with members, and the writes that they have acknowledged.
type site struct {
	t        testing.TB
	random   *rand.Rand
	machines []*machine
	written  map[string]string // in both key spaces
}

func newSite(t testing.TB, seed uint64) *site {
	a := create(t, 3)
	s := &site{t: t, random: rand.New(rand.NewPCG(seed, 0)), written: map[string]string{}}
	s.machines = []*machine{a, a.admit("b"), a.admit("c")}
	for _, m := range s.machines { // only the damage may cause a replacement
		m.stop()
		m.cfg.ReplaceAfter = time.Hour
		m.start()
	}
	s.awaitEqual()
	return s
}

// write stores values that do not compress, through the member on a machine.
func (s *site) write(on *machine, count int) {
	must(0, on.Member().WaitLevel(s.t.Context(), kv.MaxLevel))
	for range count {
		key := fmt.Sprintf("/data/%03d", len(s.written))
		var value string
		for len(value) < 300 {
			value += fmt.Sprintf("%x", s.random.Uint64())
		}
		must(on.Member().Set(s.t.Context(), key, value, kv.SetOptions{}))
		must(on.Member().V3().Put(s.t.Context(), mvcc.Put{Key: []byte(key), Value: []byte(value)}))
		s.written[key] = value
	}
}

// trimLogs makes a snapshot necessary for each member that is new or away.
func (s *site) trimLogs(machines ...*machine) {
	for _, m := range machines {
		must(0, m.Member().CheckHealth(s.t.Context()))
		must(0, m.Member().ShrinkLog(s.t.Context()))
	}
}

// flush adds table files to each member. So the next compaction comes at another step of a test.
func (s *site) flush(times int) {
	for range times {
		s.write(s.machines[0], 1)
		s.trimLogs(s.machines...)
	}
}

// byRole returns the machine of the leader first.
func (s *site) byRole() []*machine {
	i := slices.IndexFunc(s.machines, func(m *machine) bool { return m.Member().Leader() == m.Member().ID() })
	return slices.Concat(s.machines[i:], s.machines[:i])
}

// awaitEqual waits for three voters with one hash, and reads each acknowledged write on each of them.
func (s *site) awaitEqual() {
	s.t.Helper()
	s.machines[0].await("equal", func() string {
		var hashes []string
		for _, m := range s.machines {
			member := m.Member()
			if member == nil || m.Err() != nil {
				return fmt.Sprint(m.self.Name, ": ", m.Err())
			}
			integrity := member.Integrity()
			isLearner := func(m kv.Member) bool { return m.Learner }
			if !integrity.Confirmed || integrity.Verified.IsZero() || len(member.Members()) != 3 || slices.ContainsFunc(member.Members(), isLearner) {
				return fmt.Sprintf("%s: %+v among %v", m.self.Name, integrity, member.Members())
			}
			hashes = append(hashes, integrity.Hash)
		}
		if len(slices.Compact(hashes)) > 1 {
			return fmt.Sprint(hashes)
		}
		for _, m := range s.machines {
			if err := s.readWritten(m); err != nil { // a read may be the first to meet the damage
				return fmt.Sprint(m.self.Name, ": ", err)
			}
		}
		return "equal"
	})
}

// readWritten ends the test if a member gives a wrong value.
func (s *site) readWritten(m *machine) error {
	member := m.Member()
	if member == nil {
		return errors.New("it is no member")
	}
	if err := member.CheckHealth(s.t.Context()); err != nil {
		return err
	}
	for key, want := range s.written {
		v2, err := member.Get(s.t.Context(), key, kv.GetOptions{})
		if errors.Is(err, kv.ErrKeyNotFound) {
			s.t.Fatalf("%s lacks %s", m.self.Name, key)
		}
		if err != nil {
			return err
		}
		v3, err := member.V3().Range(s.t.Context(), mvcc.Range{Span: mvcc.Key(key), Serializable: true})
		if err != nil {
			return err
		}
		if v2.Node.Value != want || len(v3.KeyValues) != 1 || string(v3.KeyValues[0].Value) != want {
			s.t.Fatalf("%s on %s: got %.20q and %.20v, want %.20q", key, m.self.Name, v2.Node.Value, v3.KeyValues, want)
		}
	}
	return nil
}

// flipBit changes one bit in the largest file that matches, and returns its path. The bit is in the part of the file
// that is in use.
func (s *site) flipBit(m *machine, pattern string) (path string) {
	time.Sleep(time.Second) // lets the compactions end, which delete files
	var content []byte
	for _, match := range must(filepath.Glob(filepath.Join(m.cfg.Dir, "store", "member", pattern))) {
		if b, err := os.ReadFile(match); err == nil && len(b) >= len(content) {
			path, content = match, b
		}
	}
	if path == "" {
		s.t.Fatalf("%s has no file %s", m.self.Name, pattern)
	}
	offset := s.random.IntN(len(bytes.TrimRight(content, "\x00")))
	f := must(os.OpenFile(path, os.O_WRONLY, 0))
	must(f.WriteAt([]byte{content[offset] ^ 1<<s.random.IntN(8)}, int64(offset)))
	must(0, f.Close())
	s.t.Logf("flipped a bit at %d of %s", offset, path)
	return path
}

// fileKinds has a pattern for each kind of file with content. The value is true if a checksum covers each bit.
var fileKinds = map[string]bool{
	"state*/*.sst":      true,
	"state*/*.blob":     true,
	"state*/MANIFEST-*": false, // the type of a record is checked only when it is read
	"state*/OPTIONS-*":  false,
	"log/*.seg":         false, // the gaps between records mean nothing
	"log/seglog":        false,
	"identity.json":     true,
	"current.json":      true,
}

func TestAFlippedBitCostsAtMostOneMember(t *testing.T) {
	t.Parallel()
	for seed := range *damageSeeds {
		for pattern, isCovered := range fileKinds {
			t.Run(fmt.Sprint(seed, " ", strings.ReplaceAll(pattern, "/", " ")), func(t *testing.T) {
				t.Parallel()
				memnet.Run(t, func(t testing.TB) {
					s := newSite(t, seed)
					for healer, victim := range sweep.Pairs([]string{"none", "away", "wiped"}, []int{0, 1}) {
						for tries := 1; !s.damage(pattern, isCovered, victim, healer); tries++ {
							if tries == 10 {
								t.Fatal("each damaged file has gone before a member read it")
							}
							s.flush(tries)
						}
					}
				})
			})
		}
	}
}

// damage flips a bit on the leader, which is victim 0, or on a follower. The third member needs a snapshot
// meanwhile, unless the healer is "none". The result is false if the try has proved nothing: a compaction can replace
// the file with sound blocks from the cache.
func (s *site) damage(pattern string, isCovered bool, victim int, healer string) (counts bool) {
	for _, m := range s.machines {
		if pattern == "current.json" && !fileExists(m.cfg.Dir+"/store/member/current.json") {
			s.healWhile(m, "away", func() {}) // the file comes with the first snapshot
		}
	}
	all := s.byRole()
	m := all[victim]
	s.t.Logf("--- %s of %s, which is victim %d; healer: %s", pattern, m.self.Name, victim, healer)
	id := m.Member().ID()
	var path string
	s.healWhile(all[2], healer, func() { path = s.flipBit(m, pattern) })
	// The daily check finds what the snapshot has not. A start reads the rest.
	if member := m.Member(); member.ID() == id && member.Verify(s.t.Context()) == nil {
		m.stop()
		m.start()
	}
	time.Sleep(time.Second)
	s.awaitEqual()
	if isCovered && m.Member().ID() == id {
		if !fileExists(path) {
			return false
		}
		s.t.Fatalf("the damaged member on %s has not been replaced", m.self.Name)
	}
	if last, _ := m.LastDamage(); isCovered && !fileExists(last.Kept) {
		s.t.Errorf("got %+v, want a record with the old folder", last)
	}
	return true
}

// healWhile stops a machine, calls a function, and starts the machine so that it needs a snapshot. The machine
// is "away" or "wiped". With "none" it keeps running.
func (s *site) healWhile(m *machine, how string, meanwhile func()) {
	others := slices.DeleteFunc(slices.Clone(s.machines), func(other *machine) bool { return other == m })
	if how != "none" {
		m.stop()
		time.Sleep(5 * time.Second) // a leader keeps the log for a member that was active just now
	}
	s.write(others[0], 5)
	s.trimLogs(others...)
	meanwhile()
	if how == "wiped" {
		must(0, os.RemoveAll(m.cfg.Dir+"/store"))
	}
	if how != "none" {
		m.start()
	}
	time.Sleep(3 * time.Second)
	s.awaitEqual()
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// image copies the data of a stopped machine, and returns a function that puts it back.
func (m *machine) image() (revert func()) {
	store, image := m.cfg.Dir+"/store", m.t.TempDir()+"/image"
	must(0, exec.Command("cp", "-a", store, image).Run())
	return func() { must(0, errors.Join(os.RemoveAll(store), os.Rename(image, store))) }
}

// A fork describes two histories: the odd member has the lost one, and the two others have gone on from old disks.
type fork struct {
	lostWrites, lostElections, laterWrites int
	isTrimmed                              bool // the log of the odd member
	areOthersTrimmed                       bool
	startsFirst                            bool // the odd member gets no answer at its start
}

func TestTheMemberWithAnotherHistoryIsReplacedAndItsDataKept(t *testing.T) {
	t.Parallel()
	runForks(t, map[string]fork{
		"it is ahead and has trimmed its log": {lostWrites: 50, lostElections: 3, isTrimmed: true},
		"the others are ahead":                {lostWrites: 1, laterWrites: 50},
		"the odd member is ahead":             {lostWrites: 50},
		"the odd member has more terms":       {lostWrites: 1, lostElections: 3, laterWrites: 50},
		"it is ahead with more terms":         {lostWrites: 50, lostElections: 3},
	})
}

func TestTheMemberWithAnotherHistoryWinsNoElection(t *testing.T) {
	t.Parallel()
	runForks(t, map[string]fork{
		"it starts first with the longest log": {lostWrites: 50, startsFirst: true},
		"it starts first with more terms":      {lostWrites: 1, lostElections: 5, laterWrites: 50, startsFirst: true},
		"the others have trimmed their logs":   {lostWrites: 1, lostElections: 3, laterWrites: 50, areOthersTrimmed: true},
	})
}

func runForks(t *testing.T, forks map[string]fork) {
	for name, f := range forks {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			memnet.Run(t, f.run)
		})
	}
}

func (f fork) run(t testing.TB) {
	s, ctx := newSite(t, 0), t.Context()
	odd, rest := s.machines[0], s.machines[1:]
	each := func(do func(*machine), machines ...*machine) {
		for _, m := range machines {
			do(m)
		}
	}
	stop := func(m *machine) { m.stop() }
	each(stop, s.machines...)
	reverts := []func(){rest[0].image(), rest[1].image()}
	each((*machine).start, s.machines...)
	s.awaitEqual()
	for range f.lostElections {
		all := s.byRole()
		must(0, all[0].Member().TransferLeadership(ctx, all[1].Member().ID()))
	}
	for range f.lostWrites {
		must(odd.Store().Set(ctx, "/owner", "alice", kv.SetOptions{}))
	}
	if f.isTrimmed {
		s.trimLogs(odd)
	}
	each(stop, s.machines...)
	reverts[0]()
	reverts[1]()
	each((*machine).start, rest...)
	rest[0].awaitMembers("a? b c")
	must(rest[0].Store().Set(ctx, "/owner", "bob", kv.SetOptions{}))
	s.write(rest[0], f.laterWrites)
	if f.areOthersTrimmed {
		time.Sleep(5 * time.Second) // a new leader keeps the log for each member
		s.trimLogs(rest...)
	}

	if f.startsFirst {
		each(stop, rest...)
		odd.start()
		time.Sleep(10 * time.Second)
		each((*machine).start, rest...)
	} else {
		odd.start()
	}
	odd.await("true", func() string { _, found := odd.LastDamage(); return fmt.Sprint(found) })
	s.awaitEqual()
	for _, m := range s.machines {
		_, wasReplaced := m.LastDamage()
		owner := must(m.Member().Get(ctx, "/owner", kv.GetOptions{Quorum: true})).Node.Value
		if owner != "bob" || wasReplaced != (m == odd) {
			t.Errorf("%s has the owner %s, and was replaced: %t; want bob, and only a replaced", m.self.Name, owner, wasReplaced)
		}
	}
	if last, _ := odd.LastDamage(); !strings.Contains(last.Reason, "majority") || !fileExists(last.Kept+"/member/corrupt.json") {
		t.Errorf("got %+v, want the reason and the old folder", last)
	}
}

func TestARecoveryWorksBesideTwoDamagedMembers(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		s := newSite(t, 0)
		good, bad := s.machines[0], s.machines[1:]
		s.write(good, 20)
		s.trimLogs(s.machines...)
		for _, m := range bad {
			m.stop()
			s.flipBit(m, "state*/*.sst")
		}
		for _, m := range bad {
			m.start()
			m.await("true", func() string { return fmt.Sprint(errors.Is(m.Damaged(), raftstore.ErrCorrupt)) })
		}
		time.Sleep(time.Minute) // the machines cannot know that no write would be lost
		plan := must(bad[0].PlanRecovery(t.Context()))
		if plan.Source.Name != "a" || len(plan.Damaged) != 2 || plan.Salvages() {
			t.Fatalf("got %+v, want a as the source, and two damaged machines", plan)
		}
		must(0, bad[0].Recover(t.Context(), plan))
		s.awaitEqual()

		last := bad[0] // its user deletes the damaged data, and a later recovery puts good data into that folder
		damage, _ := last.LastDamage()
		must(0, os.RemoveAll(damage.Kept))
		time.Sleep(time.Minute)
		good.stop()
		bad[1].stop()
		time.Sleep(time.Minute)
		must(0, last.Recover(t.Context(), must(last.PlanRecovery(t.Context()))))
		if now, _ := last.LastDamage(); now.Kept != "" || !fileExists(damage.Kept) {
			t.Errorf("got %+v, want no folder in the record, and new data in %q", now, damage.Kept)
		}
	})
}

func TestARecoverySalvagesTheCopyWithTheMostKeys(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		s := newSite(t, 0)
		s.write(s.machines[0], 40)
		s.trimLogs(s.machines...)
		for _, m := range s.machines {
			m.stop()
		}
		for i, m := range s.machines {
			pattern := "state*/*.sst"
			if i == 1 {
				pattern = "state*/*.blob" // these have only the history
			}
			for _, path := range must(filepath.Glob(filepath.Join(m.cfg.Dir, "store", "member", pattern))) {
				must(0, os.Remove(path))
			}
			m.start()
			m.await("true", func() string { return fmt.Sprint(errors.Is(m.Damaged(), raftstore.ErrCorrupt)) })
		}
		plan := must(s.machines[0].PlanRecovery(t.Context()))
		if want := s.machines[1].self; plan.Source.Name != want.Name || !plan.Salvages() {
			t.Fatalf("got %+v, want a salvage on %s", plan, want.Name)
		}
		must(0, s.machines[0].Recover(t.Context(), plan))
		s.awaitEqual()
	})
}

func TestARecoverySalvagesTheLastCopy(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a, ctx := create(t, 3), t.Context()
		s := &site{t: t, random: rand.New(rand.NewPCG(0, 0)), machines: []*machine{a}, written: map[string]string{}}
		s.write(a, 20)
		s.trimLogs(a)
		s.flipBit(a, "state*/*.blob")
		if err := a.BackupLocal(ctx, io.Discard); !errors.Is(err, raftstore.ErrCorrupt) {
			t.Errorf("backup of a damaged member: got %v, want ErrCorrupt", err)
		}
		if err := a.Backup(ctx, io.Discard); err == nil {
			t.Error("the backup through a damaged member has succeeded")
		}
		a.await("true", func() string { return fmt.Sprint(a.Damaged() != nil) })

		plan := must(a.PlanRecovery(ctx))
		must(0, a.Recover(ctx, plan))
		last, _ := a.LastDamage()
		if !plan.Salvages() || !last.Salvaged || len(last.Losses) > 0 || !fileExists(last.Kept) {
			t.Errorf("got the plan %+v and the record %+v, want a salvage without a loss", plan, last)
		}
		s.machines = append(s.machines, a.admit("b"), a.admit("c"))
		s.awaitEqual()
	})
}
