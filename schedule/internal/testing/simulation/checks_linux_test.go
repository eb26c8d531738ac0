package simulation

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

// This file checks the promises by what the visitors get, which rows exist, and what the machines run:
//
//  1. Each acknowledged row is in the live data. Otherwise it is kept, and the status or the operator's command tells why.
//     Only a lost disk excuses a row, and no recovery point ends before its time.
//  2. A site that does not answer has a problem in the status. A command that succeeds has reached its goal.
//  3. When the faults have ended, all units run without a person, and then nothing moves.
//  4. A bad release goes back. A good one does not, unless a fault has stopped its units.
//  5. The store keeps nothing of applications that are gone.
//  6. The shop runs one whole release, on data that has had its migration. No earlier migration runs on that data.
//  7. While a quorum and a usable copy exist, the site answers again within Failover= and a minute.
//  8. No other application gets the site or the data of the shop.
//
// The world checks at each start that a unit has its data and its image, and that no guarded unit runs twice.

const (
	// settleLimit outlasts the patience with a holder.
	settleLimit = 20 * time.Minute
	// silenceLimit is the time for which a site may be down under a green status.
	silenceLimit = 90 * time.Second
	// steadyTime is the time for which a site must answer to count as back.
	steadyTime = 10 * time.Second
	// usableLag is the number of rows that a usable copy may lack. The visitors write one in a second.
	usableLag = 60
)

// books has what the checks remember. It is guarded by world.mu.
type books struct {
	acked    []int // the rows that the live data must have
	served   []int // the rows of the data that has last served a visitor
	answered time.Time
	resumed  time.Time // the first answer after a gap
	steady   time.Time // the last answer at least steadyTime after that
	excused  time.Time // until then the site has had a reason to be down

	keptNews      string // the status before the operator has deleted the kept data of the last round
	roundBegin    time.Time
	oldPoints     []record.KeptData // at that time
	releases      int               // likewise
	hasHarmed     bool              // a fault of this round may have stopped the units of the shop
	hasLostQuorum bool
	hasLostRoom   bool // a disk was lost or full
	needsPerson   bool // the live data is lost, and no fail-over is promised
}

// serve writes a row for a visitor. The caller holds the lock.
func (s *simulation) serve(on string) {
	if time.Since(s.answered) > 2*time.Second {
		s.resumed = time.Now()
	}
	s.answered = time.Now()
	if time.Since(s.resumed) >= steadyTime {
		s.steady = time.Now()
	}
	t := s.Disks[on].At(shopRows)
	s.Clock++
	t.Rows[shopRows] = append(slices.Clip(t.Rows[shopRows]), s.Clock)
	t.Version++
	s.acked = append(s.acked, s.Clock)
	s.served = t.Rows[shopRows]
}

func (s *simulation) beginRound() {
	g := s.shopGroup()
	entry := cmp.Or(s.fixedEntry, s.Pick(s.members...))
	s.Locked(func() {
		s.entry = entry
		s.roundBegin = time.Now()
		s.oldPoints = slices.DeleteFunc(slices.Clone(g.Kept), func(k record.KeptData) bool { return k.Update == nil })
		s.releases = s.cache.History("shop").Present().Number
		s.hasHarmed, s.hasLostQuorum, s.hasLostRoom, s.needsPerson = false, false, false, false
	})
}

// noteFault runs under the lock.
func (s *simulation) noteFault(k strike, roles map[string]string) {
	s.excused = time.Now()
	s.hasHarmed = s.hasHarmed || !k.isMild && (k.machine == roles["source"] || k.machine == s.shopGroup().Machine)
	s.hasLostRoom = s.hasLostRoom || k.name == "full disk" || k.name == "full pool"
}

// noteLostDisk excuses the rows that no other disk has. The caller holds the lock.
func (s *simulation) noteLostDisk() {
	s.hasLostRoom = true
	var trees []*fakecluster.Tree
	for _, d := range s.Disks {
		trees = slices.AppendSeq(trees, maps.Values(d.Trees))
	}
	gone := lacking(s.acked, trees...)
	s.acked = slices.DeleteFunc(s.acked, func(row int) bool { return slices.Contains(gone, row) })
}

// lacking returns the rows that none of the trees has.
func lacking(rows []int, trees ...*fakecluster.Tree) []int {
	return slices.DeleteFunc(slices.Clone(rows), func(row int) bool {
		return slices.ContainsFunc(trees, func(t *fakecluster.Tree) bool {
			_, has := slices.BinarySearch(t.Rows[shopRows], row)
			return has
		})
	})
}

// hasUsableData reports whether a healthy machine has the live data, or a fresh copy for a fail-over. The caller holds the lock.
func (s *simulation) hasUsableData(g record.VolumeGroup) bool {
	treeOf := func(machine, name string) *fakecluster.Tree {
		if d := s.Disks[machine]; d != nil && s.Machines[machine] != nil && s.hit[machine] == "" {
			return d.Trees[name]
		}
		return nil
	}
	isFresh := func(h record.Holder) bool {
		t := treeOf(h.Machine, h.Snapshot)
		if t == nil || s.failover == 0 {
			return false
		}
		rows := t.Rows[shopRows]
		isRestored := h.Filling // the copy is from before a restore, or has yet to be confirmed
		return !isRestored && len(s.served)-len(rows) <= usableLag && len(rows) <= len(s.served) && slices.Equal(rows, s.served[:len(rows)])
	}
	return treeOf(g.Machine, g.ID+"/live-"+g.Epoch) != nil || slices.ContainsFunc(g.Holders, isFresh)
}

// watchShop checks promises 2 and 7 until the test ends.
func (s *simulation) watchShop() {
	for delay := time.Second; wait.Sleep(s.Context(), delay) == nil && !s.Failed(); {
		g := s.shopGroup()
		var down, unexcused time.Duration
		s.Locked(func() {
			delay = max(time.Second, time.Until(s.RestsUntil))
			if s.isClosed || s.answered.IsZero() || delay > time.Second || s.LacksQuorum {
				s.answered = time.Now().Add(delay)
				s.steady = s.answered
			}
			down = time.Since(s.answered)
			if time.Since(s.steady) > 2*time.Second && (!s.hasUsableData(g) || s.awaitsRepetition()) {
				s.excused = time.Now()
			}
			unexcused = min(time.Since(s.steady), time.Since(s.excused)) - steadyTime
		})
		if s.failover > 0 && unexcused > s.failover+time.Minute {
			s.Errorf("the site has been down for %v beside usable data: %+v\n%s", unexcused.Round(time.Second), g.Holders, listFindings(s.findings()))
		}
		if down.Round(time.Second) == silenceLimit && !slices.ContainsFunc(s.findings(), func(n record.Finding) bool { return n.Problem }) {
			s.Errorf("the site has been down for %v, and the status is green", silenceLimit)
		}
	}
}

// findings returns the status on a machine without a fault.
func (s *simulation) findings() []record.Finding {
	var id string
	s.Locked(func() { id = s.members[slices.IndexFunc(s.members, func(id string) bool { return s.hit[id] == "" })] })
	all, err := findingsOf{s, s.Registry, id}.Findings(s.Context())
	if err != nil && s.Context().Err() == nil {
		s.Error(err)
	}
	return all
}

func listFindings(findings []record.Finding) (text string) {
	for _, n := range findings {
		text += fmt.Sprintf("  %s: %s\n", n.Code, n.Message())
	}
	return text
}

// settle checks promise 3.
func (s *simulation) settle() {
	s.Helper()
	var reason string
	for end, calm := time.Now().Add(settleLimit), 0; calm < 3 && !s.Failed(); time.Sleep(5 * time.Second) {
		calm++
		if reason = s.whyUnsettled(); reason != "" {
			calm = 0
			s.helpIfNeeded()
		}
		if time.Now().After(end) {
			s.Errorf("%v after the last fault, %s; the status says:\n%s", settleLimit, reason, listFindings(s.findings()))
		}
	}
	if s.Failed() {
		s.FailNow()
	}
}

// whyUnsettled returns "" if all work has ended, and all units run.
func (s *simulation) whyUnsettled() string {
	if phases := s.phasesNow(command{}, nil); phases[0] != anyTime {
		return fmt.Sprintf("the cluster is in %q", phases)
	}
	for _, u := range s.cache.Overview().Units {
		switch on := s.Where(u.Name); {
		case u.Name == shopReport && !u.Verdict.OK:
			s.beginNight() // the next one
			return "the nightly job " + u.Verdict.String()
		case !u.Verdict.OK || u.RollingOut():
			return u.Name + " " + u.Verdict.On(u.Verdict.Machine)
		case u.Verdict.Kind == record.Working && !u.Global() && !u.Profile.Job && on != u.Verdict.Machine:
			return fmt.Sprintf("the status says that %s %s, but it works on %q", u.Name, u.Verdict.On(u.Verdict.Machine), on)
		}
	}
	var down time.Duration
	if s.Locked(func() { down = time.Since(s.answered) }); down > 2*time.Second {
		return "the site does not answer"
	}
	if name := s.strayCopy(); name != "" {
		return name + " is of a past epoch, and neither kept nor deleted"
	}
	// These tell of the past. They end with a command or with time.
	news := []record.FindingCode{code.WritesLost, code.ReleaseFailed, code.JobMissed, code.BackupTestFailed, code.BackupOld}
	for _, n := range s.findings() {
		if n.Code == code.JobFailed {
			s.beginNight()
		}
		if n.Problem && !slices.Contains(news, n.Code) || n.Code == code.CopiesMissing {
			return "the status has the finding " + string(n.Code)
		}
	}
	return ""
}

// strayCopy returns a snapshot whose fate is open, or "".
func (s *simulation) strayCopy() (stray string) {
	g := s.shopGroup()
	s.Locked(func() {
		for id := range s.Machines {
			for name, t := range s.Disks[id].Trees {
				isNamed := g.Holder(id) != nil && g.Holder(id).Snapshot == name
				if epoch.IsCopied(name) && epoch.Of(name) != g.Epoch && len(t.Rows[shopRows]) > 0 && !isNamed {
					stray = name + " on " + id
				}
			}
		}
	})
	return stray
}

// awaitsRepetition reports whether a migration with Once=yes has begun, and has not succeeded. Only a person may repeat it.
func (s *simulation) awaitsRepetition() bool {
	job, _ := s.cache.Unit(shopMigrate)
	run := job.RunOf(job.Hash)
	return s.isOnce && !job.RollingOut() && !job.MayRunOnce() && run.Result != record.JobSucceeded && !run.IsOpen()
}

// helpIfNeeded acts where nothing else is promised: for such a migration, and if the live data is lost while no copy is
// fit for an automatic fail-over.
func (s *simulation) helpIfNeeded() {
	if s.awaitsRepetition() {
		s.tell("the operator starts the migration again: %v", s.Client.RequestStart(s.Context(), shopMigrate))
	}
	g := s.shopGroup()
	var isUsable bool
	var down time.Duration
	s.Locked(func() { isUsable, down = s.hasUsableData(g), time.Since(s.answered) })
	if g.Fault == "" || isUsable || down < s.failover+2*time.Minute {
		return
	}
	for _, n := range s.findings() {
		if n.Code != code.VolumeUnreachable {
			continue
		}
		cause := record.MoveRestore
		if advice, _, _ := strings.Cut(n.Advice, "\n"); strings.Contains(advice, "volume failover") {
			cause = record.MoveFailover
		}
		s.Locked(func() { s.needsPerson = true })
		s.tell("the operator follows the advice %q", n.Advice)
		s.tell("the %s ends: %v", cause, s.recoverShop(s.Limited(), s.Client, cause))
	}
}

// checkRound runs when the cluster has settled.
func (s *simulation) checkRound(c command, result error) {
	s.Helper()
	s.checkVersion(c, result)
	s.checkRows(c)
	s.checkPoints(c)
	s.checkOwners()
	s.keptNews = listFindings(s.findings())
	for _, g := range s.cache.VolumeGroups() {
		for _, k := range g.Kept {
			if k.Update == nil && !s.Failed() {
				s.OK(s.Client.ForgetKept(s.Context(), k.Name))
			}
		}
	}
}

// checkVersion checks promises 4 and 6, and the goal of a command.
func (s *simulation) checkVersion(c command, result error) {
	versions := map[string]int{}
	var mayFail bool
	s.Locked(func() {
		mayFail = s.hasHarmed || s.hasLostQuorum
		for _, m := range s.Machines {
			for name, u := range m.Units {
				if versionOf(u.File) != 0 {
					versions[name+" on "+m.ID] = versionOf(u.File)
				}
			}
		}
	})
	distinct := slices.Compact(slices.Sorted(maps.Values(versions)))
	if len(versions) != 3 || len(distinct) != 1 {
		s.Fatalf("the shop runs no whole release: %v", versions)
	}
	version, latest := distinct[0], s.cache.History("shop").Present().Release
	switch {
	case c.mustFail && result == nil:
		s.Errorf("the deploy of a bad version has succeeded")
	case version != s.running && version != c.version, result == nil && c.version != 0 && version != c.version:
		s.Errorf("version %d runs, after version %d and a command for version %d", version, s.running, c.version)
	case c.version != 0 && !c.replacesData && version != c.version && latest.Number > s.releases && !mayFail:
		s.Errorf("a good release has gone back, although no fault has stopped its units")
	}
	s.running = version
	if latest.State == record.ReleaseSucceeded {
		s.versions[latest.Number] = version
	}
}

// checkOwners checks promise 8 by the files on the machines.
func (s *simulation) checkOwners() {
	s.Locked(func() {
		for id, m := range s.Machines {
			for name, u := range m.Units {
				text := u.File.String()
				if !strings.HasPrefix(name, "shop-") && (strings.Contains(text, shopRows) || strings.Contains(text, shopSite.Host)) {
					s.Errorf("%s on %s has the site or the data of the shop", name, id)
				}
			}
		}
	})
}

// checkRows checks the first part of promise 1. From then on, the live data is what counts.
func (s *simulation) checkRows(c command) {
	g := s.shopGroup()
	isReported := slices.ContainsFunc(s.findings(), func(n record.Finding) bool { return n.Code == code.WritesLost })
	s.Locked(func() {
		live := s.Disks[g.Machine].At(shopRows)
		var kept []*fakecluster.Tree
		for _, k := range g.Kept {
			if t := s.Disks[k.Machine].Trees[k.Snapshot]; t != nil {
				kept = append(kept, t)
			}
		}
		missing := lacking(s.acked, live)
		if gone := lacking(missing, kept...); len(gone) > 0 {
			s.Errorf("%d acknowledged rows are neither live nor kept, from %d on", len(gone), gone[0])
		}
		if len(missing) > 0 && !isReported && !c.replacesData && !s.needsPerson {
			s.Errorf("the live data lacks %d acknowledged rows, and the status is silent", len(missing))
		}
		s.acked = slices.Clone(live.Rows[shopRows])
	})
}

// checkPoints checks the second part of promise 1.
func (s *simulation) checkPoints(c command) {
	g := s.shopGroup()
	s.Locked(func() {
		exists := func(machine, snapshot string) bool { return s.Disks[machine].Trees[snapshot] != nil }
		for _, p := range s.oldPoints {
			isListed := slices.ContainsFunc(g.Kept, func(k record.KeptData) bool { return k.Snapshot == p.Snapshot })
			if !c.endsPoints && !s.hasLostRoom && !p.IsMissing && s.Machines[p.Machine] != nil && (!isListed || !exists(p.Machine, p.Snapshot)) {
				s.Errorf("the recovery point %s on %s has ended before its time", p.Name, p.Machine)
			}
		}
		for _, p := range g.RecoveryPoints(nil, func(id string) bool { return s.Machines[id] != nil }) {
			if p.Name != "" && p.Obstacle == "" && !exists(p.Machine, p.Snapshot) {
				s.Errorf("the recovery point %s is offered, but %s does not have it", p.Name, p.Machine)
			}
		}
	})
}

func (s *simulation) checkPointsHaveEnded() {
	for _, k := range s.shopGroup().Kept {
		if k.Update != nil {
			s.Errorf("the recovery point %s on %s is eight days old", k.Name, k.Machine)
		}
	}
}

// checkShopIsGone looks at the disks and the units.
func (s *simulation) checkShopIsGone() {
	s.Locked(func() {
		for id, m := range s.Machines {
			for name, t := range s.Disks[id].Trees {
				if len(t.Rows[shopRows]) > 0 {
					s.Errorf("%s still has rows of the shop in %s", id, name)
				}
			}
			for name := range m.Units {
				if strings.HasPrefix(name, "shop-") {
					s.Errorf("%s still has %s", id, name)
				}
			}
		}
		s.acked, s.served = nil, nil
	})
}

// checkEnd checks the end of promise 3, and promise 5.
func (s *simulation) checkEnd() {
	s.beginRound()
	before := s.CountStarts()
	if time.Sleep(2 * time.Minute); s.CountStarts() != before {
		s.Errorf("units start without a fault:\nbefore %s\nafter  %s", before, s.CountStarts())
	}
	s.OK(s.BackUp())
	isAboutBackups := func(n record.Finding) bool { return n.Code == code.BackupTestFailed || n.Code == code.BackupOld }
	if slices.ContainsFunc(s.findings(), isAboutBackups) {
		s.Errorf("after a new backup, the status says:\n%s", listFindings(s.findings()))
	}
	s.tell("the operator destroys the shop, and waits for a month")
	s.Locked(func() { s.isClosed = true })
	s.OK(destroyWithData(s.Limited(), s.Client, "shop"))
	s.restAndCheck(4 * fakecluster.EightDays)
	s.checkShopIsGone()
	root, err := s.Store.Get(s.Context(), "/", kv.GetOptions{Recursive: true})
	s.OK(err)
	for nodes := root.Node.Nodes; len(nodes) > 0; nodes = append(nodes[1:], nodes[0].Nodes...) {
		if n := nodes[0]; strings.Contains(n.Key+n.Value, "shop") && !strings.Contains(n.Key, "/events/") {
			s.Errorf("the store still has %s: %.200s", n.Key, n.Value)
		}
	}
}
