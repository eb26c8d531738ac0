package page

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/record"
)

// This file has the rollback of an application. The button in the list, the question and its answer each name the release
// that the user has seen, and the store refuses them after any later one. So a request that is sent twice acts once.

// formOf returns the fields of the forms for a rollback.
func formOf(q record.Rollback) url.Values {
	form := url.Values{"seen": {strconv.Itoa(q.Seen)}, "to": {strconv.Itoa(q.To)}, "keep": q.Keep}
	if q.Data {
		form.Set("data", "true")
	}
	if q.Downgrade {
		form.Set("downgrade", "true")
	}
	return form
}

// questionPath returns the link to the question about a rollback.
func questionPath(q record.Rollback) string {
	return applicationPath(q.Application) + "?ask=rollback&" + formOf(q).Encode()
}

// readRollback is the reverse of formOf. It sends the refusal of an invalid or forbidden request.
func (p *Page) readRollback(w http.ResponseWriter, r *http.Request, form url.Values) (q record.Rollback, ok bool) {
	q = record.Rollback{
		Application: record.ApplicationName(r.PathValue("application")),
		Data:        form.Get("data") == "true",
		Downgrade:   form.Get("downgrade") == "true",
		Keep:        form["keep"],
	}
	var errSeen, errTo error
	q.Seen, errSeen = strconv.Atoi(form.Get("seen"))
	q.To, errTo = strconv.Atoi(form.Get("to"))
	switch {
	case errSeen != nil || errTo != nil:
		p.refuse(w, r, errors.New("the form does not name its releases"))
	case q.Data && !p.roleOf(r).Allows(api.RoleAdmin):
		p.send(w, http.StatusForbidden, view{User: api.CallerOf(r.Context()), Error: "A rollback of data needs the role admin."})
	default:
		return q, true
	}
	return q, false
}

// refuse says why a request has had no effect, and leads back to the page of its application or unit.
func (p *Page) refuse(w http.ResponseWriter, r *http.Request, reason error) {
	back := link{Text: cmp.Or(r.PathValue("application"), r.PathValue("unit")), Target: r.URL.EscapedPath()}
	p.send(w, http.StatusConflict, view{
		User:    api.CallerOf(r.Context()),
		Error:   "This request has changed nothing: " + reasonOf(reason) + ".",
		Content: p.html("refusal", back),
	})
}

// isRefusal reports whether the page or the API has refused a change. After other errors the change may have happened.
func isRefusal(err error) bool {
	if response, ok := errors.AsType[*api.Error](err); ok {
		return response.Code < http.StatusInternalServerError
	}
	_, isInvalid := errors.AsType[*record.InvalidError](err)
	return isInvalid
}

// rollBack carries out the answer to the question.
func (p *Page) rollBack(w http.ResponseWriter, r *http.Request) {
	if !p.mayChange(w, r) {
		return
	}
	_ = r.ParseForm() // an unreadable form names no release
	q, ok := p.readRollback(w, r, r.PostForm)
	if !ok {
		return
	}
	commit := func(ctx context.Context, c *api.Client) error {
		plan, err := c.RollBack(ctx, q)
		if err == nil && plan.Release.Number == 0 {
			return invalid.Errorf("the application already has that content")
		}
		return err
	}
	p.perform(w, r, procedure{run: commit}, applicationPath(q.Application)+"#releases")
}

// askRollback shows the plan of a rollback, and has the button that carries it out.
func (p *Page) askRollback(w http.ResponseWriter, r *http.Request, s *snapshot) {
	q, ok := p.readRollback(w, r, r.URL.Query())
	if !ok {
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()
	q.DryRun = true
	var plan record.RollbackPlan
	err := p.call(ctx, func(ctx context.Context, c *api.Client) (err error) {
		plan, err = c.RollBack(ctx, q)
		return err
	})
	if err != nil {
		p.refuse(w, r, err)
		return
	}
	q.To = cmp.Or(plan.Release.Like, q.To)
	q.Downgrade = plan.NeedsDowngrade()
	path := applicationPath(q.Application)
	asked := question{
		Title:   fmt.Sprintf("Roll %s back to release %d?", q.Application, q.To),
		Button:  "Roll back",
		Action:  "rollback",
		Path:    path,
		Back:    path,
		Fields:  formOf(q),
		Effects: s.effectsOfRollback(plan),
		Diff:    p.diffOfPlan(ctx, plan, p.roleOf(r)),
		Others:  otherWays(q, plan, p.roleOf(r).Allows(api.RoleAdmin) && s.hasPoint(q.Application)),
	}
	switch {
	case plan.Release.Number == 0:
		asked.Button = ""
	case q.Downgrade:
		asked.Button = "Roll back and downgrade"
	case q.Data:
		asked.Button = "Roll back with the data"
	}
	p.send(w, http.StatusOK, view{Title: asked.Title, User: api.CallerOf(ctx), Content: p.html("question", asked)})
}

// hasPoint reports whether some data has a recovery point from the end of a release of an application.
func (s *snapshot) hasPoint(application record.ApplicationName) bool {
	isOwn := func(k record.KeptData) bool { return k.Update != nil && k.Update.Application == application }
	return slices.ContainsFunc(s.Overview.Groups, func(g record.VolumeGroup) bool { return slices.ContainsFunc(g.Kept, isOwn) })
}

// otherWays returns the links to the questions about related rollbacks.
func otherWays(q record.Rollback, plan record.RollbackPlan, offersData bool) (all []link) {
	other := record.Rollback{Application: q.Application, Seen: q.Seen, To: q.To}
	if q.Data {
		return []link{{"Keep the present data", questionPath(other)}}
	}
	if plan.Downgrades != nil {
		keeping := other
		keeping.Keep = slices.Concat(q.Keep, plan.Downgrades)
		all = append(all, link{"Let " + strings.Join(plan.Downgrades, ", ") + " stay", questionPath(keeping)})
	}
	if offersData {
		other.Data = true
		all = append(all, link{"Also bring back the data", questionPath(other)})
	}
	return all
}

// effectsOfRollback puts the losses first.
func (s *snapshot) effectsOfRollback(plan record.RollbackPlan) (effects []string) {
	if plan.Release.Number == 0 {
		return []string{"Nothing would change: the application already has these files and secrets."}
	}
	var paused []string
	for _, m := range plan.Restores {
		for _, risk := range m.Risks {
			effects = append(effects, s.describeRisk(m, risk))
		}
		paused = distinct.Append(paused, m.Units...)
	}
	effects = slices.Concat(effects, sentence("These units stop while the data goes back: ", paused), s.effectsOfPause(paused...))
	for _, name := range plan.Downgrades {
		effects = append(effects, name+" gets an older image on data that the newer one has worked on. If the update has changed the format of its volumes, it may fail, or damage them.")
	}
	for _, text := range plan.Warnings {
		effects = append(effects, "Warning: "+text+".")
	}
	units := func(verbs ...record.Verb) (names []string) {
		for _, step := range plan.Steps {
			if slices.Contains(verbs, step.Verb) {
				names = append(names, step.Unit)
			}
		}
		return names
	}
	effects = slices.Concat(effects,
		sentence("These units restart: ", units(record.Replace, record.Restart)),
		sentence("These units restart with them: ", s.dependents(units(record.Replace, record.Restart)...)),
		sentence("These units start: ", units(record.Start)),
		sentence("These units get their earlier files, and do not start: ", units(record.Submit, record.Load)),
		sentence("These units are destroyed: ", units(record.Destroy)),
		sentence("These secrets get their earlier values: ", plan.Secrets),
		sentence("These units stay as they are: ", plan.Release.Kept),
	)
	if plan.Restores == nil {
		effects = append(effects, "The data does not go back.")
	}
	return append(effects, "The next apply of the unchanged folder brings the change back.")
}

func volumeNames(m record.Move) (names []string) {
	for _, v := range m.Volumes {
		names = append(names, v.Name)
	}
	return names
}

func (s *snapshot) describeRisk(m record.Move, risk record.Risk) string {
	volumes := strings.Join(volumeNames(m), ", ")
	switch risk.Kind {
	case record.RiskUndo:
		return fmt.Sprintf("The data of %s goes back to %s. The application loses its later writes, which remain only in kept data.", volumes, m.Group.Time.Local().Format(time.DateTime+" MST"))
	case record.RiskSharedData:
		return fmt.Sprintf("This replaces the data of the applications %s, which are one group.", strings.Join(risk.Applications, " and "))
	case record.RiskTwoWriters:
		return fmt.Sprintf("%s must be off. If it runs behind a broken link, the data of %s gets two writers.", s.MachineName(m.From), volumes)
	case record.RiskNewerCopies:
		return fmt.Sprintf("This also replaces the copies of %s, which are newer.", volumes)
	case record.RiskOlderPoint:
		return fmt.Sprintf("The data of %s has newer recovery points, such as %s.", volumes, risk.Newer[0].Describe(s.MachineName))
	}
	return fmt.Sprintf("The data of %s has the risk %q. See: fleetctl rollback -n", volumes, risk.Kind)
}

// diffOfPlan returns the lines that a rollback changes. Only an admin may see those of its steps.
func (p *Page) diffOfPlan(ctx context.Context, plan record.RollbackPlan, role api.Role) (lines []diffLine) {
	isChanged := map[string]bool{}
	for _, step := range plan.Steps {
		isChanged[step.Unit] = step.Diff != ""
		lines = append(lines, linesOf(step.Unit, step.Diff)...)
	}
	if lines == nil || role.Allows(api.RoleAdmin) {
		return lines
	}
	h, err := p.cfg.records().History(ctx, plan.Release.Application)
	if err == nil {
		lines, err = p.diffOfReleases(ctx, h.Present(), h.Numbered(plan.Release.Like), openDiff(role), func(name string) bool { return isChanged[name] })
	}
	if err != nil {
		return unavailableDiff(err)
	}
	return lines
}
