package record

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/errkind"
)

// MaxReleaseUnits is the largest number of units in one application, with its templates and instances.
const MaxReleaseUnits = 20000

// ErrStaleRelease means that an application has got another release since the sender of a change has looked. Nothing has
// changed. A retry needs a new plan.
var ErrStaleRelease = errkind.Conflict(errors.New("the application has changed in the meantime"))

// Release is all that one application was at one moment: the files of its units, their images, and the values of
// their secrets. A client commits it with one write, and the engine carries it out. That content never changes.
// A release that fails is followed by one with the content from before.
type Release struct {
	Application ApplicationName `json:"application"`
	// Number counts from 1.
	Number int          `json:"number"`
	Time   time.Time    `json:"time"`
	Cause  ReleaseCause `json:"cause"`
	// Author is empty if the cluster has made the release. Commit is the Git commit of the folder, or "".
	Author string `json:"author,omitempty"`
	Commit string `json:"commit,omitempty"`
	// Base is the release that ran before this one, or 0. An overtaken release is no base.
	Base int `json:"base,omitempty"`
	// Like is the release whose content this one brings back, or 0. Kept names the services that do not go back.
	Like int      `json:"like,omitempty"`
	Kept []string `json:"kept,omitempty"`
	// WithData is true if the release also brings back data.
	WithData bool `json:"withData,omitempty"`
	// Differences compares it with the release before. It has the first of DifferenceCount entries.
	Differences     []Difference `json:"differences,omitempty"`
	DifferenceCount int          `json:"differenceCount,omitempty"`

	State ReleaseState `json:"state"`
	// Waits says which job a release that is under way waits for, or is "".
	Waits string `json:"waits,omitempty"`
	// Failures has the first reasons of a failed release.
	Failures []ReleaseFailure `json:"failures,omitempty"`
}

// ReleaseCause tells what has made a release.
type ReleaseCause string

// The causes of a release.
const (
	ByApply    ReleaseCause = "apply"
	ByScale    ReleaseCause = "scale"
	BySecret   ReleaseCause = "secret"
	ByDestroy  ReleaseCause = "destroy"
	ByUpdate   ReleaseCause = "update"    // AutoUpdate= has found a new image
	ByTakeOver ReleaseCause = "take-over" // another application has taken a site
	ByRollback ReleaseCause = "rollback"  // a user has taken the application back
	ByFailure  ReleaseCause = "failure"   // the release before has failed
	// ByObservation records what already runs: after an upgrade of the cluster, or after a change of single units.
	ByObservation ReleaseCause = "observed"
)

// GoesBack reports whether a release with this cause brings back an earlier content.
func (c ReleaseCause) GoesBack() bool { return c == ByRollback || c == ByFailure }

// ReleaseState is the stage of a release, and at last its outcome. A release skips the stages that it does not need.
type ReleaseState string

// The stages in their order, and the outcomes.
const (
	ReleasePending   ReleaseState = "pending"   // the engine has not begun
	ReleaseRestoring ReleaseState = "restoring" // the data goes back
	ReleaseClearing  ReleaseState = "clearing"  // the units stop that are in the way of new ones
	ReleaseSending   ReleaseState = "sending"   // the secrets and units get their changes, which take effect together
	ReleaseRolling   ReleaseState = "rolling"   // the running units get their new files
	ReleaseStarting  ReleaseState = "starting"  // the new units are on trial
	ReleasePruning   ReleaseState = "pruning"   // sites pass to their new units, and the surplus units stop

	ReleaseSucceeded ReleaseState = "succeeded"
	ReleaseFailed    ReleaseState = "failed"
	ReleaseOvertaken ReleaseState = "overtaken" // the next release has come before its end
)

// HasReached reports whether a release is in a stage, or past it.
func (r Release) HasReached(stage ReleaseState) bool {
	order := []ReleaseState{ReleasePending, ReleaseRestoring, ReleaseClearing, ReleaseSending, ReleaseRolling, ReleaseStarting, ReleasePruning}
	at := slices.Index(order, r.State)
	return at < 0 || at >= slices.Index(order, stage)
}

// IsUnderWay reports whether the engine still works on a release.
func (r Release) IsUnderWay() bool {
	return !slices.Contains([]ReleaseState{"", ReleaseSucceeded, ReleaseFailed, ReleaseOvertaken}, r.State)
}

// String returns "release 5 of shop".
func (r Release) String() string { return fmt.Sprintf("release %d of %s", r.Number, r.Application) }

// Describe returns what a release has changed, such as "back to 3: web.container, secret key".
func (r Release) Describe() string {
	var parts []string
	for _, d := range r.Differences {
		parts = append(parts, d.String())
	}
	if more := r.DifferenceCount - len(r.Differences); more > 0 {
		parts = append(parts, fmt.Sprintf("and %d more", more))
	}
	if r.WithData {
		parts = append(parts, "the data")
	}
	text := strings.Join(parts, ", ")
	if r.Like != 0 {
		text = strings.TrimSuffix(fmt.Sprintf("back to %d: %s", r.Like, text), ": ")
	}
	if r.Kept != nil {
		text += "; keeps " + strings.Join(r.Kept, ", ")
	}
	return text
}

// Difference is a unit or a secret in which two releases differ.
type Difference struct {
	Name     string `json:"name"`
	IsSecret bool   `json:"secret,omitempty"`
	// IsNew is true if only the later release has it, and IsGone if only the earlier one has.
	IsNew  bool `json:"new,omitempty"`
	IsGone bool `json:"gone,omitempty"`
}

// String returns "web.container", "+worker.container" or "-secret key".
func (d Difference) String() string {
	text := d.Name
	if d.IsSecret {
		text = "secret " + text
	}
	switch {
	case d.IsNew:
		return "+" + text
	case d.IsGone:
		return "-" + text
	}
	return text
}

// ReleaseFailure is a reason why a release has failed.
type ReleaseFailure struct {
	// Unit is empty if the data could not go back.
	Unit string `json:"unit,omitempty"`
	// Machine is the ID of the machine on which the unit has failed, and Journal has its last log lines there.
	Machine string   `json:"machineID,omitempty"`
	Journal []string `json:"journal,omitempty"`
	Message string   `json:"message"`
	// Hash and PreviousHash are the files of a rollout that has failed.
	Hash         string `json:"hash,omitempty"`
	PreviousHash string `json:"previousHash,omitempty"`
	// Verdict is set for a unit that has failed without a rollout. After is its time limit, if it has missed that.
	Verdict Verdict       `json:"verdict,omitzero"`
	After   time.Duration `json:"after,omitempty"`
}

// Releases are the kept releases of one application, oldest first.
type Releases []Release

// Present returns the last release, or the zero value.
func (all Releases) Present() Release {
	if len(all) == 0 {
		return Release{}
	}
	return all[len(all)-1]
}

// Numbered returns a release, or the zero value.
func (all Releases) Numbered(number int) Release {
	if i := slices.IndexFunc(all, func(r Release) bool { return r.Number == number }); i >= 0 {
		return all[i]
	}
	return Release{}
}
