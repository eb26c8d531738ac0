package release_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
)

func entry(cause record.ReleaseCause, state record.ReleaseState, like int) release.Entry {
	return release.Entry{Release: record.Release{Cause: cause, State: state, Like: like}}
}

func historyOf(entries ...release.Entry) release.History {
	h := release.History{Application: "shop"}
	for _, e := range entries {
		h = h.With(e, release.Content{}, release.Content{})
	}
	return h
}

var (
	good    = entry(record.ByApply, record.ReleaseSucceeded, 0)
	bad     = entry(record.ByApply, record.ReleaseFailed, 0)
	rolling = entry(record.ByApply, record.ReleaseRolling, 0)
)

func TestTheTargetOfARollback(t *testing.T) {
	backTo1 := entry(record.ByFailure, record.ReleaseSucceeded, 1)
	for name, c := range map[string]struct {
		history release.History
		request record.Rollback
		want    string
	}{
		"the release before":           {historyOf(good, good, good), record.Rollback{}, "2"},
		"not an overtaken one":         {historyOf(good, rolling, good), record.Rollback{}, "1"},
		"not a failed one":             {historyOf(good, bad, backTo1, good), record.Rollback{}, "3"},
		"a number":                     {historyOf(good, good, good), record.Rollback{To: 1}, "1"},
		"the data after a failure":     {historyOf(good, bad, backTo1), record.Rollback{Data: true}, "1"},
		"nothing after a failure":      {historyOf(good, bad, backTo1), record.Rollback{}, "release 3 of shop has gone back already: to go further, give the number of a release"},
		"nothing before the first one": {historyOf(good), record.Rollback{}, "release 1 of shop is the first one"},
		"an unknown number":            {historyOf(good, good), record.Rollback{To: 7}, "shop has no release 7; its releases are from 1 to 2"},
	} {
		target, err := c.history.Target(c.request)
		got := fmt.Sprint(target.Number)
		if err != nil {
			got = err.Error()
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestTheReleasesThatStay(t *testing.T) {
	h := historyOf(slices.Repeat([]release.Entry{good}, 13)...)
	point := record.VolumeGroups{{Kept: []record.KeptData{{Update: &record.Update{Application: "shop", Release: 2}}}}}
	overtaken := historyOf(append([]release.Entry{good}, slices.Repeat([]release.Entry{rolling}, 12)...)...)
	for name, c := range map[string]struct {
		got  release.History
		want string
	}{
		"the last ten":               {h.Trimmed(nil, true), "[4 5 6 7 8 9 10 11 12 13]"},
		"one that a point names":     {h.Trimmed(point, true), "[2 4 5 6 7 8 9 10 11 12 13]"},
		"the way back":               {overtaken.Trimmed(nil, true), "[1 4 5 6 7 8 9 10 11 12 13]"},
		"none without units":         {h.Trimmed(nil, false), "[]"},
		"without units, for a point": {h.Trimmed(point, false), "[2 4 5 6 7 8 9 10 11 12 13]"},
	} {
		var numbers []int
		for _, e := range c.got.Entries {
			numbers = append(numbers, e.Number)
		}
		if got := fmt.Sprint(numbers); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}
