package record

import (
	"errors"

	"github.com/strakeproject/strake/schedule/internal/base/errkind"
)

// ErrDowngrade means that a rollback would give an older image to a service that has worked on its data with the present
// one, or a former volume. Nothing has changed. Set Rollback.Downgrade, Keep or Data.
var ErrDowngrade = errkind.Conflict(errors.New("a service would get an older image on its present data, or a former volume"))

// Rollback asks for a release with the content of an earlier one. It needs no folder, registry or build. A unit that
// a user has stopped stays stopped.
type Rollback struct {
	Application ApplicationName `json:"application"`
	// Seen is the number of the last release that the sender has seen. See [ErrStaleRelease].
	Seen int `json:"seen"`
	// To is the number of the earlier release. Default: the one that ran before the present one. If the present one has
	// gone back itself, only a rollback with Data has a default, which is the same release again.
	To int `json:"to,omitempty"`
	// Data also brings back the data from the end of that release. The present data becomes kept data.
	Data bool `json:"data,omitempty"`
	// KeepData names the volumes that may keep their present data. Without it, Data fails unless each volume goes back.
	KeepData []string `json:"keepData,omitempty"`
	// Points replaces To and Data. It names recovery points from before one update, at most one of each group.
	Points []string `json:"points,omitempty"`
	// Keep names units whose services keep their present files.
	Keep []string `json:"keep,omitempty"`
	// Downgrade accepts the Downgrades and the Abandoned volumes of the RollbackPlan.
	Downgrade bool `json:"downgrade,omitempty"`
	// DryRun only plans.
	DryRun bool `json:"dryRun,omitempty"`
}

// RollbackPlan says what a [Rollback] does.
type RollbackPlan struct {
	// Release is the new release. Its Number is 0 if the application already has that content.
	Release Release `json:"release"`
	// Steps are in the order of execution.
	Steps []Step `json:"steps,omitempty"`
	// Secrets names the secrets that get an earlier value.
	Secrets []string `json:"secrets,omitempty"`
	// Downgrades names the units that get an older image on data that a later one has worked on.
	Downgrades []string `json:"downgrades,omitempty"`
	// Abandoned names the volumes whose units go back to a former volume, and so lose the writes since they left it.
	Abandoned []string `json:"abandoned,omitempty"`
	// Restores has a move for each group whose data goes back. Its Risks say what is lost.
	Restores []Move `json:"restores,omitempty"`
	// Warnings are sentences about what does not go back.
	Warnings []string `json:"warnings,omitempty"`
}

// NeedsDowngrade reports whether the cluster carries the plan out only with [Rollback.Downgrade].
func (p RollbackPlan) NeedsDowngrade() bool { return p.Downgrades != nil || p.Abandoned != nil }

// Step is what a release does to one unit.
type Step struct {
	Verb Verb   `json:"verb"`
	Unit string `json:"unit"`
	// Diff has the lines that the step adds and removes, without the values that look like passwords.
	Diff string `json:"diff,omitempty"`
}

// Verb is the kind of a step.
type Verb string

// The verbs, in the order of execution. Destroy comes first for a unit that is in the way of a new one.
const (
	Submit  Verb = "submit"  // store a template
	Load    Verb = "load"    // put a unit on a machine without starting it
	Start   Verb = "start"   // a new unit, or one that has stopped or failed
	Replace Verb = "replace" // roll out a new file
	Restart Verb = "restart" // a secret of the unit has another value
	Destroy Verb = "destroy"
)
