package page

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/releases/depends"
	"github.com/strakeproject/strake/schedule/internal/releases/unittext"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// mayChange sends the refusal if the user may not press buttons.
func (p *Page) mayChange(w http.ResponseWriter, r *http.Request) bool {
	switch role := p.roleOf(r); {
	case role == "":
		next := r.URL.RequestURI()
		if r.Method == http.MethodPost && r.PathValue("machine") != "" { // its path alone is the question before a drain
			next = "/"
		}
		p.send(w, http.StatusForbidden, view{Login: true, Next: next, Error: "Log in to make changes."})
	case !role.Allows(api.RoleOperate):
		p.send(w, http.StatusForbidden, view{User: api.CallerOf(r.Context()), Error: "A change needs the role operate."})
	default:
		return true
	}
	return false
}

// changeMachine cordons, uncordons or drains a machine.
func (p *Page) changeMachine(w http.ResponseWriter, r *http.Request) {
	if !p.mayChange(w, r) {
		return
	}
	id := r.PathValue("machine")
	action := r.PostFormValue("action")
	setState := func(ctx context.Context, c *api.Client) error {
		state, err := record.ParseMachineState(action)
		if err != nil {
			return err
		}
		return c.SetMachineState(ctx, id, state)
	}
	p.perform(w, r, procedure{run: setState}, cardPath(id))
}

// changeUnit starts, stops or restarts a unit, or undoes its rollout.
func (p *Page) changeUnit(w http.ResponseWriter, r *http.Request) {
	if !p.mayChange(w, r) {
		return
	}
	name := r.PathValue("unit")
	var work procedure
	switch action := r.PostFormValue("action"); action {
	case string(record.Launched):
		work = control(deploy.StartAll, name)
	case "restart":
		work = control(deploy.RestartAll, name)
	case string(record.Loaded):
		work.run = func(ctx context.Context, c *api.Client) error {
			_, err := deploy.Stop(ctx, c, []string{name})
			return err
		}
	case "undo":
		work = undo(name, r.PostFormValue("seen"))
	default:
		p.refuse(w, r, fmt.Errorf("there is no action %q", action))
		return
	}
	p.perform(w, r, work, r.URL.EscapedPath())
}

// control returns the procedure that calls deploy.StartAll or one of its siblings for a unit.
func control(do func(context.Context, *api.Client, []deploy.Selection, deploy.ControlOptions) error, name string) procedure {
	return procedure{isLong: true, run: func(ctx context.Context, c *api.Client) error {
		u, err := c.Unit(ctx, name)
		if err != nil {
			return err
		}
		return do(ctx, c, []deploy.Selection{{Kind: deploy.KindUnit, Name: name, Units: []api.Unit{u}}}, deploy.ControlOptions{})
	}}
}

// question is the input of the page that comes before Stop, Restart, Drain, Undo and Roll back.
type question struct {
	Title, Button, Action string     // without a Button, there is nothing to confirm
	Path, Back            string     // for yes, and for no
	Fields                url.Values // name what the user has seen
	Others                []link     // lead to related questions
	Effects               []string
	Diff                  []diffLine
}

// ask says what an action affects, and has the button that carries it out.
func (p *Page) ask(w http.ResponseWriter, r *http.Request) {
	if !p.mayChange(w, r) {
		return
	}
	s, err := p.cluster.get(r.Context())
	if err != nil {
		return
	}
	v, q := view{User: api.CallerOf(r.Context())}, question{Path: r.URL.EscapedPath(), Back: r.URL.EscapedPath(), Action: r.FormValue("ask")}
	u, id := s.unit(r.PathValue("unit")), r.PathValue("machine")
	switch {
	case s.StoreErr != nil:
		v.Error = "The store is unavailable, so no change is possible."
		v.Content = p.outage(s, p.roleOf(r), "")
	case r.PathValue("application") != "" && q.Action == "rollback":
		p.askRollback(w, r, s)
		return
	case u != nil && q.Action == "undo" && u.Rollout != nil:
		p.askUndo(w, r, s, u.Unit)
		return
	case u != nil && q.Action == string(record.Loaded):
		q.Title, q.Button, q.Effects = "Stop "+u.Name+"?", "Stop", s.effectsOfStop(u)
	case u != nil && q.Action == "restart":
		q.Title = "Restart " + u.Name + "?"
		q.Button = "Restart"
		q.Effects = s.effectsOfRestart(u.Name)
	case slices.ContainsFunc(s.Overview.Machines, func(m record.Machine) bool { return m.ID == id }):
		q.Title, q.Button, q.Action, q.Back = "Drain "+s.MachineName(id)+"?", "Drain", record.FormatMachineState(schedule.Draining), cardPath(id)
		q.Effects = s.effectsOfDrain(id)
	default:
		v.Error = "There is no such unit, machine or action."
	}
	if v.Error != "" {
		p.send(w, http.StatusConflict, v)
		return
	}
	v.Title, v.Content = q.Title, p.html("question", q)
	p.send(w, http.StatusOK, v)
}

func sentence(start string, names []string) []string {
	if len(names) == 0 {
		return nil
	}
	return []string{start + strings.Join(names, ", ") + "."}
}

func (s *snapshot) dependents(names ...string) []string {
	units := make([]record.Unit, len(s.Overview.Units))
	for i, u := range s.Overview.Units {
		units[i] = u.Unit
	}
	return unittext.Dependents(units, names...)
}

func (s *snapshot) effectsOfStop(u *record.UnitSummary) []string {
	var machines []string
	for _, state := range u.States {
		machines = append(machines, s.MachineName(state.Machine))
	}
	others := s.dependents(u.Name)
	stop := depends.PredictStop(s.Overview.Units, append([]string{u.Name}, others...))
	if layout.IsProxy(u.Unit) {
		for _, other := range s.Overview.Units {
			for _, route := range other.Options.Routes {
				if route.Host != "" {
					stop.Sites = distinct.Append(stop.Sites, depends.Site{Frontend: route.Frontend, Fate: depends.SiteDown})
				}
			}
		}
	}
	effects := slices.Concat(
		[]string{u.Name + " stays stopped until you start it."},
		sentence("It stops on ", machines),
		sentence("These units stop, too: ", others),
		sentence("These units keep running, and lose a service that they depend on: ", stop.Deprived),
	)
	fates := map[depends.Fate]string{
		depends.SiteDown:     " will not answer.",
		depends.SiteDeprived: " will fail each request that needs a stopped unit.",
		depends.SiteServed:   " is still served by other units.",
	}
	for _, site := range stop.Sites {
		effects = append(effects, site.String()+fates[site.Fate])
	}
	return effects
}

func (s *snapshot) effectsOfRestart(name string) []string {
	return slices.Concat(
		[]string{name + " stops, and starts again."},
		sentence("These units restart, too: ", s.dependents(name)),
		s.effectsOfPause(name),
	)
}

// effectsOfPause names the sites that suffer while some units are down.
func (s *snapshot) effectsOfPause(names ...string) []string {
	var sites []string
	for _, site := range depends.PredictStop(s.Overview.Units, slices.Concat(names, s.dependents(names...))).Sites {
		if site.Fate != depends.SiteServed {
			sites = append(sites, site.String())
		}
	}
	return sentence("Meanwhile, requests to these sites may wait or fail: ", sites)
}

func (s *snapshot) effectsOfDrain(id string) []string {
	s.layoutMu.Lock()
	defer s.layoutMu.Unlock()
	layout := s.judged.Layout
	var withCopy, volumes, moving, staying []string
	for _, g := range layout.Groups {
		if m, err := layout.PlanGroupMove(g, record.MoveDrain, ""); err == nil && g.Copies > 1 {
			withCopy = append(withCopy, m.Units...)
			if g.Machine == id {
				volumes = append(volumes, volumeNames(m)...)
			}
		}
	}
	for _, name := range layout.UnitsOn(id) {
		if reason := layout.Home(name).Reason; reason != "" && !slices.Contains(withCopy, name) {
			staying = append(staying, name+" stays: "+reason+".")
		} else {
			moving = append(moving, name)
		}
	}
	return slices.Concat(
		[]string{s.MachineName(id) + " takes no units until you uncordon it."},
		sentence("These units restart on other machines, if their rules allow one: ", moving),
		sentence("These volumes move to their copies, and lose no write: ", volumes),
		s.effectsOfPause(moving...),
		staying,
	)
}

// diffLine is a line of a diff. Its class is added, removed or "".
type diffLine struct{ Class, Text string }

// diff compares two versions of a unit, as far as the user may see them.
func (p *Page) diff(r *http.Request, name string, from, to unit.Hash) []diffLine {
	lines, err := p.readDiff(r.Context(), openDiff(p.roleOf(r)), name, from, to)
	if err != nil {
		return unavailableDiff(err)
	}
	return lines
}

func unavailableDiff(err error) []diffLine {
	return []diffLine{{Text: "A version of the file is not available: " + reasonOf(err)}}
}

// diffFunc is unittext.Diff, or a function that hides more or less.
type diffFunc func(name string, old, next *unit.File) string

// openDiff is for a diff that the page shows at once. It hides passwords even from an admin.
func openDiff(role api.Role) diffFunc {
	if role.Allows(api.RoleAdmin) {
		return unittext.Diff
	}
	hide := func(f *unit.File) *unit.File {
		if f == nil {
			return nil
		}
		return unittext.Hide(f)
	}
	return func(name string, old, next *unit.File) string { return unittext.Diff(name, hide(old), hide(next)) }
}

// foldedDiff is for a diff that the user must unfold.
func foldedDiff(role api.Role) diffFunc {
	if role.Allows(api.RoleAdmin) {
		return unittext.RevealingDiff
	}
	return openDiff(role)
}

// readDiff compares two stored files. The zero hash stands for a unit that does not exist.
func (p *Page) readDiff(ctx context.Context, compare diffFunc, name string, from, to unit.Hash) ([]diffLine, error) {
	var files [2]*unit.File
	for i, hash := range []unit.Hash{from, to} {
		if hash == (unit.Hash{}) {
			continue
		}
		f, err := p.cfg.records().File(ctx, hash)
		if err != nil {
			return nil, err
		}
		files[i] = f
	}
	lines := linesOf(name, compare(name, files[0], files[1]))
	if lines == nil && from != to {
		return []diffLine{{"file", name + "\n"}, {Text: "Only hidden values differ."}}, nil
	}
	return lines, nil
}

// linesOf splits a result of unittext.Diff.
func linesOf(name, diff string) (lines []diffLine) {
	for line := range strings.Lines(diff) {
		if !strings.HasPrefix(line, "--- "+name) {
			label, isLabel := strings.CutPrefix(line, "+++ "+name)
			if lines = append(lines, diffLine{map[byte]string{'+': "added", '-': "removed"}[line[0]], line}); isLabel {
				lines[len(lines)-1] = diffLine{"file", name + label}
			}
		}
	}
	return lines
}
