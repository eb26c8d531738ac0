package record

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/wording"
	"github.com/strakeproject/strake/unit"
)

// ApplicationName names an application. It is empty for the units and volumes that belong to none.
type ApplicationName string

// ApplicationOf returns the application that a unit belongs to: its own, or else that of its template. The function own
// returns the stored value of a unit, and "" for a missing unit. A unit from a read has the result in Unit.Application.
func ApplicationOf(unitName string, own func(unitName string) ApplicationName) ApplicationName {
	if name := own(unitName); name != "" || unit.Name(unitName).Instance() == "" {
		return name
	}
	return own(unit.Name(unitName).Template())
}

// Application is the state of an application: its row in "strake status" and on the web page.
type Application struct {
	// Name is empty for the row of the units and volumes that belong to no application.
	Name ApplicationName `json:"name"`
	// Units has sorted names, without templates. It is empty if only the data of the application is left.
	Units   []string `json:"units,omitempty"`
	Volumes []Volume `json:"volumes,omitempty"`
	// Sites are the frontends of its units. URLs says where clients reach it, also at published ports.
	Sites []unit.Frontend `json:"sites,omitempty"`
	URLs  []string        `json:"urls,omitempty"`
	// Findings are those about its units, sites and volumes.
	Findings []Finding `json:"findings,omitempty"`

	Health   Health    `json:"health"`
	Survival Survival  `json:"survival"`
	Backup   BackupAge `json:"backup"`
}

// Health says whether an application works.
type Health struct {
	State HealthState `json:"state"`
	// Subject is the unit or the site that has decided the state, or "". Verdict is set for a unit.
	Subject string `json:"subject,omitempty"`
	Verdict Kind   `json:"verdict,omitempty"`
	// Code is set if a finding has decided the state.
	Code FindingCode `json:"code,omitempty"`
}

// HealthState is a Health in one word.
type HealthState string

// The states of an application.
const (
	HealthStopped  HealthState = "stopped"  // a user has stopped all its units
	HealthYes      HealthState = "yes"      // each unit is as desired, and no site has a problem
	HealthUpdating HealthState = "updating" // a rollout, a restart or a planned move is under way
	HealthStarting HealthState = "starting"
	HealthPartly   HealthState = "partly"  // such as one instance of several, a job or a certificate has failed
	HealthUnknown  HealthState = "unknown" // a machine does not report
	HealthNo       HealthState = "no"
)

// Describe returns the cause of the state, such as "web.container: failing", or "".
func (h Health) Describe() string {
	if cause := cmp.Or(string(h.Verdict), string(h.Code)); cause != "" {
		return h.Subject + ": " + cause
	}
	return h.Subject
}

// BackupAge is the state of the backups of all volumes of an application.
type BackupAge struct {
	// Volumes counts the volumes with data. Unsaved has those that are in no backup.
	Volumes int      `json:"volumes"`
	Unsaved []string `json:"unsaved,omitempty"`
	// OnNetwork has the volumes on NFS and the like that the units write. The cluster never saves them.
	OnNetwork []string `json:"onNetwork,omitempty"`
	// Time is that of the oldest among the last backups of the others. IsCurrent is true if none has changed since.
	Time      time.Time `json:"time,omitzero"`
	IsCurrent bool      `json:"current,omitempty"`
	// IsOff is true if the cluster makes no further backups. IsFailing is true if a backup or its test fails, or is overdue.
	IsOff     bool `json:"off,omitempty"`
	IsFailing bool `json:"failing,omitempty"`
}

// Describe returns a few words, such as "12m old", "none" or "no data".
func (b BackupAge) Describe(now time.Time) string {
	switch {
	case b.Volumes == 0 && b.OnNetwork != nil:
		return "none, data on the network"
	case b.Volumes == 0:
		return "no data"
	case len(b.Unsaved) == b.Volumes && b.IsFailing:
		return "none, failing"
	case len(b.Unsaved) == b.Volumes:
		return "none"
	}
	text := wording.Age(now.Sub(b.Time)) + " old"
	switch {
	case b.IsOff:
		text += ", turned off"
	case b.IsFailing:
		text += ", failing"
	case b.IsCurrent && b.Unsaved == nil:
		text += ", current"
	}
	if b.Unsaved != nil {
		text += fmt.Sprintf(", lacks %d of %d volumes", len(b.Unsaved), b.Volumes)
	}
	if b.OnNetwork != nil {
		text += ", lacks the data on the network"
	}
	return text
}

// Survival says what the loss of any one of its machines would do to an application.
type Survival struct {
	// Outcome is the worst among the Caveats, or SurvivesYes. It is empty if the application is stopped.
	Outcome Outcome `json:"outcome,omitempty"`
	// Caveats has the first of each kind, the worst first.
	Caveats []Caveat `json:"caveats,omitempty"`
}

// Outcome is a Survival in a few words.
type Outcome string

// The outcomes, the best first.
const (
	SurvivesYes         Outcome = "yes"     // it goes on by itself
	SurvivesUnknown     Outcome = "unknown" // nothing speaks against it, but something is unchecked
	SurvivesByCommand   Outcome = "by command"
	SurvivesFromBackup  Outcome = "from backup"
	SurvivesWithoutData Outcome = "without its data"
	SurvivesNo          Outcome = "no"
)

// String returns a text such as "yes", "by command, loses last writes", or "-" for a stopped application.
func (s Survival) String() string {
	goesOn := s.Outcome == SurvivesYes || s.Outcome == SurvivesUnknown || s.Outcome == SurvivesByCommand
	switch {
	case !goesOn || !slices.ContainsFunc(s.Caveats, func(c Caveat) bool { return c.LosesData }):
		return cmp.Or(string(s.Outcome), "-")
	case slices.ContainsFunc(s.Caveats, func(c Caveat) bool { return !c.Time.IsZero() }):
		return string(s.Outcome) + ", from an old copy"
	}
	return string(s.Outcome) + ", loses last writes"
}

// Caveat is one thing that the loss of a machine would break, cost or need.
type Caveat struct {
	Outcome Outcome `json:"outcome"`
	// LosesData is true if writes may be lost. Even a current copy lacks the last ones.
	LosesData bool `json:"losesData,omitempty"`
	// Time is that of the copy or the backup, if it lacks more than the last writes.
	Time time.Time `json:"time,omitzero"`
	// Text is for people. Detail adds the words of the scheduler or of a machine, and may quote a unit file.
	Text   string `json:"text"`
	Detail string `json:"detail,omitempty"`
	// Command is what a user would have to run after the loss, or "".
	Command string `json:"command,omitempty"`
}

// String returns a sentence without a full stop.
func (c Caveat) String() string {
	text := c.Text
	if c.Detail != "" {
		text += ": " + c.Detail
	}
	if c.Command != "" {
		text += `; after the loss it needs "` + c.Command + `"`
	}
	return text
}
