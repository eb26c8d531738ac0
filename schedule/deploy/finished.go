package deploy

import (
	"slices"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
)

// repeatFinished starts unchanged Compose services again that have exited with 0. "docker compose up" starts them all.
// A plan starts only these, so that it has no changes for a project that runs as it should:
//
//   - A service that waits for a service that starts or changes, or for which such a service waits.
//   - A service that is not known as a job, and has run for over five seconds. It may be a server that was shut down.
//
// A plan starts no superseded service, see [record.Unit.IsSuperseded].
func (p *Plan) repeatFinished(units []record.Unit, status api.Status) {
	hasChange := func(u record.Unit) bool {
		return slices.ContainsFunc(p.Changes, func(c Change) bool { return c.Unit == u.Name })
	}
	restarts := func(u record.Unit) bool {
		return slices.ContainsFunc(p.Changes, func(c Change) bool { return c.Unit == u.Name && !c.Order.KeepsRunning })
	}
	isDue := func(u record.Unit) bool {
		s := status.Units[u.Name]
		if s.Verdict.Cause == record.CauseSuperseded {
			return false
		}
		isDone := u.Profile.Compose.MayEnd && s.Verdict.Kind == record.Finished
		if !isDone || u.DesiredState != record.Launched || hasChange(u) {
			return false
		}
		mayBeServer := !u.Profile.Oneshot && s.LastRun.Finished.Sub(s.LastRun.Started) > trial.DefaultGrace
		return mayBeServer || slices.ContainsFunc(units, func(other record.Unit) bool {
			isRelated := u.Profile.Compose.Awaits(other.Name) || other.Profile.Compose.Awaits(u.Name)
			return isRelated && restarts(other)
		})
	}
	for i := slices.IndexFunc(units, isDue); i >= 0; i = slices.IndexFunc(units, isDue) {
		p.Changes = append(p.Changes, changeOf(release.Step{Verb: record.Start, Unit: units[i].Name, IsDown: true}))
	}
}
