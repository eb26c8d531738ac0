// Package release has the rules for the releases of an application, see [record.Release]. It does no I/O.
//
//	client ── Request ──> store: files, secrets and Content, then one write of the History
//	engine ── History ──> Steps ──> units ──> outcome; after a failure, a release that goes back
package release

import (
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// kept is the number of releases that stay in any case.
const kept = 10

// maxDifferences and maxFailures bound the size of a History.
const maxDifferences, maxFailures = 12, 5

// History has the kept releases of one application. It is one value in the store, so each change of it is atomic.
// Its methods return changed copies.
type History struct {
	Application record.ApplicationName `json:"application"`
	Entries     []Entry                `json:"releases"` // oldest first

	Stored stored.Key `json:"-"`
}

// Entry is a release with its bookkeeping.
type Entry struct {
	record.Release
	// Content names the record of its [Content]. Files is the result of FilesOf.
	Content string `json:"content"`
	Files   string `json:"files"`
	// Work is the zero value after the end of the release.
	Work Work `json:"work,omitzero"`
}

// Work is what the engine has to do for a release, beyond making the units equal its content.
type Work struct {
	// Remove names the units to destroy, and StartAgain the unchanged units to start where they are down.
	Remove     []string `json:"remove,omitempty"`
	StartAgain []string `json:"startAgain,omitempty"`
	// Secrets names the secrets to write. It includes those of an overtaken release.
	Secrets []string `json:"secrets,omitempty"`
	// Hosts are the sites to take from other applications, with those of an overtaken release. In a release that goes
	// back, Hosts are the sites that stay with the other applications.
	Hosts []unit.Frontend `json:"hosts,omitempty"`
	// Restores bring back data.
	Restores []record.Recovery `json:"restores,omitempty"`
	// Grace replaces the HealthGrace of new units.
	Grace time.Duration `json:"grace,omitempty"`

	// Steps are set by the engine before it changes a unit. Restarts is the batch of the moves for record.Restart.
	Steps    []Step `json:"steps,omitempty"`
	Restarts string `json:"restarts,omitempty"`
}

// Present returns the last release, or the zero value.
func (h History) Present() Entry {
	if len(h.Entries) == 0 {
		return Entry{}
	}
	return h.Entries[len(h.Entries)-1]
}

// Numbered returns a release, or the zero value.
func (h History) Numbered(number int) Entry {
	if i := slices.IndexFunc(h.Entries, func(e Entry) bool { return e.Number == number }); i >= 0 {
		return h.Entries[i]
	}
	return Entry{}
}

// Releases returns the releases without their bookkeeping.
func (h History) Releases() (all record.Releases) {
	for _, e := range h.Entries {
		all = append(all, e.Release)
	}
	return all
}

// WithPresent replaces the last release.
func (h History) WithPresent(e Entry) History {
	if !e.IsUnderWay() {
		e.Work = Work{}
		e.Waits = ""
		e.Failures = e.Failures[:min(len(e.Failures), maxFailures)]
	}
	h.Entries = append(slices.Clone(h.Entries[:len(h.Entries)-1]), e)
	return h
}

// With adds a release, which overtakes one that is under way. Before is the content of the present release.
func (h History) With(e Entry, before, content Content) History {
	last := h.Present()
	e.Application = h.Application
	e.Number = last.Number + 1
	e.Base = last.Number
	e.Content = content.ID()
	e.Files = content.Files()
	differences := content.differencesFrom(before)
	e.Differences = differences[:min(len(differences), maxDifferences)]
	e.DifferenceCount = len(differences)
	if last.IsUnderWay() {
		e.Base = last.Base
		if last.MustNotReturn() {
			e.Base = last.Number
		}
		e.Work.Secrets = slices.Compact(slices.Sorted(slices.Values(slices.Concat(e.Work.Secrets, last.Work.Secrets))))
		e.Work.Hosts = distinct.Append(e.Work.Hosts, last.Work.Hosts...)
		last.State = record.ReleaseOvertaken
		h = h.WithPresent(last)
	}
	h.Entries = append(slices.Clone(h.Entries), e)
	return h
}

// Trimmed drops the releases that need not stay. The last ten stay, those that a recovery point names, and the one to
// which the present release may still go back. An application without units keeps its releases only for a point.
func (h History) Trimmed(groups record.VolumeGroups, hasUnits bool) History {
	needed := map[int]bool{}
	for _, g := range groups {
		for _, k := range g.Kept {
			if k.Update != nil && k.Update.Application == h.Application {
				needed[k.Update.Release] = true
			}
		}
	}
	present := h.Present()
	if !hasUnits && !present.IsUnderWay() && len(needed) == 0 {
		h.Entries = nil
		return h
	}
	if present.IsUnderWay() {
		needed[present.Base] = true
	}
	h.Entries = slices.DeleteFunc(slices.Clone(h.Entries), func(e Entry) bool {
		return e.Number <= present.Number-kept && !needed[e.Number]
	})
	return h
}
