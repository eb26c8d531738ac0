package agent

import (
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// runChecks decides whether a unit may run on this machine. Each check is a pure function of the candidate.
// The reconciler collects the facts, and acts on the decisions:
//
//  1. Each iteration checks all desired units with the facts that are at hand. The result changes the tasks,
//     see obey, and the published state, see record.show.
//  2. When a task is due, prepare reads the store and checks the unit again. The first check that holds
//     the unit ends the attempt. That decision is published until the next attempt.
//
// The pool comes after the other checks of a load, because its step copies data. The point comes last, so that it
// has as many writes as possible.
func runChecks(c *candidate) (all decisions) {
	for _, check := range [...]func(*candidate) decision{
		checkData,
		checkBarrier,
		checkLease,
		checkImages,
		checkStore,
		checkPlacement,
		checkVolumes,
		checkSecrets,
		checkJob,
		checkPool,
		checkPoint,
	} {
		if d := check(c); !d.isZero() {
			d.finding.Subject = c.unit.Name
			all = append(all, d)
		}
	}
	return all
}

// candidate is a unit with all facts that the checks need. A fact with its zero value holds no unit.
type candidate struct {
	unit        desiredUnit
	op          operation  // load, start or prepare
	state       unit.State // zero if the unit is not loaded
	isUnloading bool

	data    dataFacts
	noLease error // why the machine lacks the lease
	images  imageFacts
	pool    poolFacts

	// isDue is true if the operation follows at once. Only then are the facts below set.
	isDue    bool
	storeErr error // of the read of these facts
	hasLeft  bool  // a move has taken the unit to another machine
	volumes  volumeFacts
	secrets  secretFacts
	job      jobFacts
	point    pointFacts
}

func (c *candidate) isLoaded() bool { return c.state.Name != "" }

// outcome is what a check demands.
type outcome int

const (
	mayGo      outcome = iota
	mustWait           // neither load nor start the unit now
	mustRefuse         // like mustWait, but the unit fails, and so does its rollout
	mustUnload         // unload the unit, so that systemd cannot start it
)

// step is work that a check needs. The reconciler does it only if all earlier checks let the unit go.
type step int

const (
	noStep         step = iota
	awaitRecords        // begin recordWait, unless it has begun
	recordVolumes       // write the records of the volumes
	arrangeVolumes      // move the volumes into the pool, or out of it
	keepPoints          // take a snapshot of the data that the unit may change
)

// decision is the result of one check. The zero value lets the unit go.
type decision struct {
	outcome outcome
	// finding is the reason. With Problem, its Text becomes the error of the unit. The short waits of a
	// normal start have no Code, and are not published: each would cost a write.
	finding record.Finding
	fault   stored.DataFault // for Run.Data
	step    step
	// stopsTriggers keeps the timers, sockets and paths of the unit stopped. They would fail without it.
	stopsTriggers bool
}

func waitQuietly(text string) decision { return waitFor("", text) }

func waitFor(code record.FindingCode, text string) decision {
	return decision{outcome: mustWait, finding: record.Finding{Code: code, Text: text}}
}

func refuse(code record.FindingCode, text string) decision {
	return decision{outcome: mustRefuse, finding: record.Finding{Code: code, Text: text, Problem: true}}
}

func (d decision) holds() bool { return d.outcome != mayGo }

func (d decision) isZero() bool {
	demandsNothing := !d.holds() && d.step == noStep && !d.stopsTriggers
	return demandsNothing && d.finding.Code == "" && d.finding.Text == "" && d.fault == stored.DataFault{}
}

// decisions are the results for one unit, in the order of the checks.
type decisions []decision

// first returns the first decision that matches, or the zero decision.
func (all decisions) first(matches func(decision) bool) decision {
	for _, d := range all {
		if matches(d) {
			return d
		}
	}
	return decision{}
}

// published returns the decision that explains the state of the unit: the first problem, or else the first
// finding with a code.
func (all decisions) published() decision {
	if d := all.first(func(d decision) bool { return d.finding.Problem }); d.holds() {
		return d
	}
	return all.first(func(d decision) bool { return d.finding.Code != "" })
}

// checkStore keeps the later checks from deciding on facts that are incomplete.
func checkStore(c *candidate) decision {
	if c.storeErr != nil {
		return waitQuietly(c.storeErr.Error())
	}
	return decision{}
}
