package status

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/base/wording"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/releases/planned"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file has the findings about the releases of applications.

// failureLife is the time for which a failed rollout or release is a warning.
const failureLife = 24 * time.Hour

// histories has the kept releases of each application.
type histories map[record.ApplicationName]record.Releases

// explains reports whether the failed rollout of a unit is a part of a release, or has been followed by one. A release
// that only records what runs does not count: a user has then replaced single units.
func (h histories) explains(u record.Unit) bool {
	for _, r := range slices.Backward(h[u.Application]) {
		if r.Cause != record.ByObservation && r.Cause != record.BySecret {
			isLater := cmp.Or(u.Rollout.Failed, u.Rollout.Stored.Changed).After(r.Time)
			return !isLater || r.State != record.ReleaseSucceeded
		}
	}
	return false
}

// releaseNotices returns the findings about the releases of one application. It needs o.Units.
func (o Overview) releaseNotices(all record.Releases, now time.Time) (notices []record.Finding) {
	present := all.Present()
	if failed, when := lastFailure(all); failed.Number != 0 && now.Sub(when) < failureLife {
		notices = append(notices, failedRelease(o.Layout, failed, present))
	}
	if !present.IsUnderWay() {
		return notices
	}
	n := record.Finding{
		Code:    code.ReleaseRunning,
		Subject: string(present.Application),
		Text:    fmt.Sprintf("%s is under way (%s)", present, present.State),
		Reason:  present.Waits,
		Advice:  "Wait. See: " + releasesCommand(present.Application),
	}
	if lastStep, isStuck := planned.IsStuck(present, o.Units, now); isStuck {
		n.Code = code.ReleaseStuck
		n.Text = fmt.Sprintf("%s has made no step since %s (%s)", present, wording.Time(lastStep), present.State)
		n.Advice = "See what it waits for: fleetctl rollout status"
		n.Problem = true
		if command := wayBack(present); command != "" {
			n.Advice += "\n  To take it back, run: " + command
		}
	}
	return append(notices, n)
}

// lastFailure returns the release that has failed with the time of that, or the zero value. A later release makes the
// failure obsolete if it goes forward, or brings back data.
func lastFailure(all record.Releases) (record.Release, time.Time) {
	for _, r := range slices.Backward(all) {
		switch {
		case r.Cause == record.ByFailure:
		case r.State == record.ReleaseFailed:
			if next := all.Numbered(r.Number + 1); next.Cause == record.ByFailure {
				return r, next.Time
			}
			return r, r.Time
		case !r.Cause.GoesBack() || r.WithData:
			return record.Release{}, time.Time{}
		}
	}
	return record.Release{}, time.Time{}
}

func failedRelease(l *layout.Layout, failed, present record.Release) record.Finding {
	n := record.Finding{
		Code:    code.ReleaseFailed,
		Subject: string(failed.Application),
		Text:    failed.String() + " has failed",
		Advice:  "See: " + releasesCommand(failed.Application),
	}
	if len(failed.Failures) > 0 {
		n.Reason = DescribeFailure(failed.Failures[0])
	}
	switch {
	case present.Cause != record.ByFailure:
	case present.State == record.ReleaseFailed:
		n.Text += ", and so has its way back"
	case present.IsUnderWay():
		n.Text += fmt.Sprintf(", and goes back to %d", present.Like)
	default:
		n.Text += fmt.Sprintf(", and has gone back to %d", present.Like)
	}
	if present.Cause == record.ByFailure && present.Kept != nil {
		n.Text += " except for " + strings.Join(present.Kept, ", ")
	}
	if p, ok := PointBefore(failed, l.Groups, l.IsUp); ok {
		const format = "\n  If it has damaged the data, go back to %s, without the later writes: %s"
		n.Advice += fmt.Sprintf(format, wording.Time(p.Time), dataCommand(failed.Application, failed.Base))
	}
	return n
}

// DescribeFailure returns a text such as "web.container: unit has failed (exit-code)". It may quote a unit file.
func DescribeFailure(f record.ReleaseFailure) string {
	return cmp.Or(f.Unit, "its data") + ": " + f.Message
}

// PointBefore returns the oldest recovery point of the data that a job or a service of a failed release may have changed.
// A rollback to its Base with the data takes that point. PointBefore skips a point whose machine is down, or whose data
// has been replaced since. The callback gets a machine ID.
func PointBefore(failed record.Release, groups record.VolumeGroups, isUp func(machine string) bool) (oldest record.RecoveryPoint, ok bool) {
	runsProgram := func(v record.UnitVersion) bool {
		return slices.Contains([]string{".service", ".container", ".kube"}, unit.Name(v.Unit).Suffix())
	}
	for _, g := range groups {
		for _, p := range g.RecoveryPoints(nil, isUp) {
			u := updateOf(groups, p)
			isBefore := u.Application == failed.Application && u.Release == failed.Base && u.Release != 0
			if !isBefore || !p.IsAdvisable() || !slices.ContainsFunc(u.After, runsProgram) {
				continue
			}
			if !ok || p.Time.Before(oldest.Time) {
				oldest, ok = p, true
			}
		}
	}
	return oldest, ok
}

// updateOf returns the zero value for a point that is not from before an update.
func updateOf(groups record.VolumeGroups, p record.RecoveryPoint) record.Update {
	if kept, _, err := groups.Kept(p.Name); err == nil && kept.Update != nil {
		return *kept.Update
	}
	return record.Update{}
}

// commandFor is like p.Command, but a point that names a release gets the rollback to that release.
func commandFor(l *layout.Layout, p record.RecoveryPoint) string {
	if u := updateOf(l.Groups, p); u.Release != 0 {
		return dataCommand(u.Application, u.Release)
	}
	return p.Command(l.MachineName)
}

// wayBack returns the command that takes back a release that is under way, or "".
func wayBack(r record.Release) string {
	command := "fleetctl rollback " + wording.ShellWord(string(r.Application))
	switch {
	case !r.IsUnderWay() || r.Base == 0 || r.Cause == record.ByFailure || r.WithData:
		return ""
	case r.Cause == record.ByRollback:
		return fmt.Sprintf("%s %d", command, r.Base)
	}
	return command
}

func dataCommand(application record.ApplicationName, number int) string {
	return fmt.Sprintf("fleetctl rollback %s %d --data", wording.ShellWord(string(application)), number)
}

func releasesCommand(application record.ApplicationName) string {
	return "fleetctl releases " + wording.ShellWord(string(application))
}

// ReleaseOf returns the present release of an application, or the zero value.
func (o Overview) ReleaseOf(application record.ApplicationName) record.Release {
	if i := slices.IndexFunc(o.Releases, func(r record.Release) bool { return r.Application == application }); i >= 0 {
		return o.Releases[i]
	}
	return record.Release{}
}
