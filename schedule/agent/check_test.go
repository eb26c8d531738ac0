package agent

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func newCandidate(op operation) *candidate {
	return &candidate{op: op, unit: desiredUnit{Unit: record.Unit{Name: "a.service", DesiredState: record.Launched}}}
}

func missingRows() stored.DataFault {
	return stored.DataFault{Volume: "rows", Reason: "is missing", Code: "data-missing"}
}

func verb(d decision) string { return [...]string{"go", "wait", "refuse", "unload"}[d.outcome] }

// Each line adds a fault that must come before all faults above it.
func TestTheFirstCheckThatHoldsAUnitDecides(t *testing.T) {
	c := newCandidate(load)
	c.isDue = true
	if all := runChecks(c); all != nil {
		t.Fatalf("got %+v without a fault, want no decision", all)
	}
	for _, step := range []struct {
		add  func()
		want string
	}{
		{func() { c.pool.stored = &groupFacts{hasFailover: true} }, "wait : the record of its volume group is about to change"},
		{func() {
			c.pool = poolFacts{stored: &groupFacts{}, isUnrecorded: true, hasBegun: true, err: errors.New("full")}
		}, "refuse data-not-in-pool: full"},
		{func() { c.pool.isUnsupported = true }, "refuse unit-unsupported: " + errNoPool.Error()},
		{func() { c.pool.isCopying = true }, "wait unit-copying: its data enters or leaves the pool"},
		{func() { c.job.stampAhead = time.Second }, "wait : the clock is 1s behind the last run of the timer"},
		{func() { c.job.isUnsupported = true }, "refuse unit-unsupported: this machine does not support Once=yes"},
		{func() { c.secrets.missing = errors.New("no key") }, "refuse unit-no-secret: no key"},
		{func() { c.volumes.isUnrecorded = true }, "wait : its volumes are not recorded yet"},
		{func() { c.volumes.elsewhere = "on m2" }, "refuse data-elsewhere: on m2"},
		{func() { c.volumes.moving = "rows" }, "wait : volume rows is moving"},
		{func() { c.hasLeft = true }, "wait : the unit has moved away"},
		{func() { c.storeErr = errors.New("timeout") }, "wait : timeout"},
		{func() { c.images.lack = &unit.LackError{Reason: "no image"} }, "refuse unit-no-image: no image"},
		{func() { c.images.lack = &unit.LackError{Reason: "no /srv", Path: true} }, "refuse unit-no-path: no /srv"},
		{func() { c.images.isAwaited = true }, "wait : the images and paths of its group are not checked yet"},
		{func() { c.noLease = errNoQuorum }, "wait unit-no-lease: " + errNoQuorum.Error()},
		{func() { c.noLease = errNoFencer }, "refuse unit-no-lease: " + errNoFencer.Error()},
		{func() { c.data.isVoid = true }, "wait : its volumes are not checked yet"},
		{func() { c.data.fault = missingRows() }, "refuse data-missing: volume rows is missing"},
	} {
		step.add()
		d := runChecks(c).first(decision.holds)
		got := fmt.Sprintf("%s %s: %s", verb(d), d.finding.Code, d.finding.Text)
		if got != step.want || d.finding.Subject != "a.service" {
			t.Errorf("got %q about %q, want %q about a.service", got, d.finding.Subject, step.want)
		}
	}
}

func TestOnlyARunThatBeganOnTheRightDataOutlivesAFault(t *testing.T) {
	since := time.Unix(1, 0)
	unreadable := stored.DataFault{Volume: "rows", Unreadable: true, Code: "data-unreadable"}
	for _, test := range []struct {
		active string
		data   dataFacts
		want   string
	}{
		{"active", dataFacts{fault: missingRows(), passed: since}, "wait"},
		{"active", dataFacts{fault: missingRows()}, "unload"},
		{"active", dataFacts{fault: missingRows(), isVoid: true}, "wait"},
		{"active", dataFacts{fault: unreadable}, "wait"},
		{"failed", dataFacts{fault: unreadable, passed: since}, "unload"},
		{"failed", dataFacts{fault: missingRows(), isVoid: true}, "refuse"},
	} {
		c := newCandidate(start)
		c.state = unit.State{Name: "a.service", Active: test.active, Since: since}
		c.data = test.data
		if got := verb(checkData(c)); got != test.want {
			t.Errorf("%s with %+v: got %s, want %s", test.active, test.data, got, test.want)
		}
	}
}

func TestTheStateHasTheCodeAndTheFieldsOfEarlierVersions(t *testing.T) {
	c := newCandidate(load)
	want := func(load string, run stored.Run) {
		t.Helper()
		got := unitReport{state: c.state}.show(c.unit, stored.Run{}, runChecks(c), retry{})
		if got.state.Load != load || got.run != run {
			t.Errorf("got %q with %+v, want %q with %+v", got.state.Load, got.run, load, run)
		}
	}
	c.data.isVoid = true
	c.images.isAwaited = true
	want("", stored.Run{})
	c.pool.isCopying = true
	want("not-found", stored.Run{BlockedBy: "unit-copying", Copying: true})
	c.noLease = errNoQuorum
	want("not-found", stored.Run{BlockedBy: "unit-no-lease", NoLease: errNoQuorum.Error()})
	c.data.fault = missingRows()
	want("error", stored.Run{BlockedBy: "data-missing", NoLease: errNoQuorum.Error(), Data: missingRows()})
	c.state = unit.State{Name: "a.service", Load: "loaded", Active: "active"}
	want("loaded", stored.Run{Data: missingRows()})
}
