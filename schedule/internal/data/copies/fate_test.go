//go:build linux

package copies

import (
	"reflect"
	"testing"
)

// allEvidence returns each combination of the facts, for each kind and for one of a later version.
func allEvidence(t *testing.T) (all []evidence) {
	var e evidence
	facts := []*bool{
		&e.isInUse, &e.isNamed, &e.isOfThisEpoch, &e.isOnSource, &e.hasFault,
		&e.isAwaited, &e.hasBegun, &e.isForgotten, &e.isSuperseded, &e.hasEnded, &e.isRemoved, &e.awaitsRemoval,
	}
	if want := reflect.TypeFor[evidence]().NumField() - 1; len(facts) != want {
		t.Fatalf("the test varies %d of %d facts", len(facts), want)
	}
	for _, e.kind = range []string{"live", "snap", "kept", "undo", "next", "work", "later"} {
		for bits := range 1 << len(facts) {
			for i, fact := range facts {
				*fact = bits>>i&1 == 1
			}
			all = append(all, e)
		}
	}
	return all
}

func TestASubvolumeGoesIfAndOnlyIfNothingNeedsIt(t *testing.T) {
	for _, e := range allEvidence(t) {
		got := fateOf(e)
		is := func(kind string) bool { return e.kind == kind && !e.isRemoved }
		isLastOfItsEpoch := is("snap") && !e.isSuperseded
		isNeeded := false
		for reason, applies := range map[string]bool{
			"it is in use":                    e.isInUse,
			"the record names it":             e.isNamed,
			"a removal may not come about":    e.awaitsRemoval,
			"its kind is unknown":             e.kind == "later",
			"it may have unsent writes":       e.kind == "live",
			"no user has given it up":         is("kept") && !e.isForgotten,
			"it is the last of a past epoch":  isLastOfItsEpoch && !e.isOfThisEpoch,
			"the live data is lost":           isLastOfItsEpoch && e.hasFault,
			"an undo may need it":             is("undo") && !e.hasEnded,
			"its move goes on":                is("next") && e.isAwaited,
			"it is the data of this epoch":    is("next") && e.isOfThisEpoch,
			"it was the data of a past epoch": is("next") && e.hasBegun,
		} {
			isNeeded = isNeeded || applies
			if applies && got.deletes() {
				t.Errorf("%+v is deleted, although %s", e, reason)
			}
		}
		if !isNeeded && !got.deletes() {
			t.Errorf("%+v stays for no reason", e)
		}
	}
}

func TestDataInUseIsNeitherRenamedNorRetired(t *testing.T) {
	for _, e := range allEvidence(t) {
		got := fateOf(e)
		isUntouchable := e.isInUse || e.isNamed || e.awaitsRemoval || e.kind == "later"
		if isUntouchable && got != stays {
			t.Errorf("%+v has the fate %d, want it to stay", e, got)
		}
		if e.isOfThisEpoch && e.isOnSource && got == isRetired {
			t.Errorf("%+v is retired, but is the live data", e)
		}
	}
}
