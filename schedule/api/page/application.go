package page

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/status/applications"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/usage"
	"github.com/strakeproject/strake/unit"
)

const (
	// noApplication stands in a path for the units that belong to no application.
	noApplication      = "-"
	noApplicationTitle = "In no application"
)

// applicationRow is an application with all that its row shows, folded or not.
type applicationRow struct {
	record.Application
	Title, Path              string
	Links                    []link
	Works, Survives, Backups cell
	Services                 []Service
	VolumeRows               []volumeRow
	Rollouts                 []rolloutRow
}

// cell is a verdict in a few words, with its reasons.
type cell struct {
	Tone  tone
	Text  string
	Notes []string
}

// link has no Target if a browser cannot open it.
type link struct{ Text, Target string }

type rolloutRow struct {
	Unit    string
	State   record.RolloutState
	Message string
}

func applicationPath(name record.ApplicationName) string {
	return "/applications/" + url.PathEscape(cmp.Or(string(name), noApplication))
}

// judgeApplications is the default of Status.Applications.
func (s *snapshot) judgeApplications() []record.Application {
	v := applications.View{Overview: s.judged, Volumes: s.volumes, Findings: s.Findings}
	for _, m := range s.Machines {
		if m.Down {
			v.Silent = append(v.Silent, m.ID)
		}
	}
	return v.Judge()
}

// application returns the application for a segment of a path, or nil.
func (s *snapshot) application(segment string) *record.Application {
	i := slices.IndexFunc(s.Applications, func(a record.Application) bool { return cmp.Or(string(a.Name), noApplication) == segment })
	if i < 0 {
		return nil
	}
	return &s.Applications[i]
}

// unitsOf returns the units of an application that the overview has.
func (s *snapshot) unitsOf(a record.Application) (all []record.UnitSummary) {
	for _, name := range a.Units {
		if u := s.unit(name); u != nil {
			all = append(all, *u)
		}
	}
	return all
}

// applicationRows puts problems first. It also returns the services that no row has.
func (s *snapshot) applicationRows(loggedIn bool) (rows []applicationRow, others []Service) {
	others = slices.Clone(s.Services)
	for _, a := range s.Applications {
		rows = append(rows, s.applicationRow(a, loggedIn))
		others = slices.DeleteFunc(others, func(service Service) bool { return isServiceOf(a, service) })
	}
	slices.SortStableFunc(rows, func(a, b applicationRow) int { return a.Works.Tone.urgency() - b.Works.Tone.urgency() })
	return rows, others
}

func isServiceOf(a record.Application, s Service) bool {
	hasSite := slices.ContainsFunc(a.Sites, func(f unit.Frontend) bool { return f.String() == s.Frontend })
	return hasSite && slices.ContainsFunc(a.Units, func(name string) bool { return record.SiteOwner(name) == s.Owner })
}

func (s *snapshot) applicationRow(a record.Application, loggedIn bool) applicationRow {
	row := applicationRow{
		Application: a,
		Title:       cmp.Or(string(a.Name), noApplicationTitle),
		Path:        applicationPath(a.Name),
		Works:       healthCell(a.Health),
		Survives:    survivalCell(a.Survival, loggedIn),
		Backups:     backupCell(a.Backup, s.at),
		VolumeRows:  s.volumeRows(a.Volumes, loggedIn),
	}
	if s.volumesErr != nil {
		row.Survives = cell{Tone: unsure, Text: unknown}
		row.Backups = row.Survives
	}
	for _, text := range a.URLs {
		l := link{Text: text}
		if strings.Contains(text, "://") && !strings.Contains(text, "*") {
			l.Target = text
		}
		row.Links = append(row.Links, l)
	}
	for _, service := range s.Services {
		if isServiceOf(a, service) {
			row.Services = append(row.Services, service)
		}
	}
	for _, u := range s.unitsOf(a) {
		if u.Rollout == nil {
			continue
		}
		r := rolloutRow{Unit: u.Name, State: u.Rollout.State, Message: u.Rollout.Message}
		if r.Message != "" && !loggedIn {
			r.Message = hiddenReason
		}
		row.Rollouts = append(row.Rollouts, r)
		isOwnFailure := s.judged.ReleaseOf(a.Name).Number == 0 || hasFinding(a, code.RolloutFailed)
		if r.State == record.RolloutFailed && isOwnFailure && len(row.Works.Notes) == 0 {
			row.Works.Notes = []string{"the last rollout of " + u.Name + " has failed"}
		}
	}
	if hasFinding(a, code.ReleaseFailed) && len(row.Works.Notes) == 0 {
		row.Works.Notes = []string{"a release has failed"}
	}
	return row
}

func hasFinding(a record.Application, c record.FindingCode) bool {
	return slices.ContainsFunc(a.Findings, func(f record.Finding) bool { return f.Code == c })
}

// Summary names the folded parts of the row, such as "1 service, 2 volumes". It is empty if there are none.
func (r applicationRow) Summary() string {
	parts := []string{count(len(r.Services), "service"), count(len(r.VolumeRows), "volume"), count(len(r.Rollouts), "rollout")}
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return strings.HasPrefix(part, "0 ") }), ", ")
}

func count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

func healthCell(h record.Health) cell {
	tones := map[record.HealthState]tone{record.HealthYes: good, record.HealthStopped: idle, record.HealthUnknown: unsure, record.HealthNo: bad}
	c := cell{Tone: cmp.Or(tones[h.State], busy), Text: string(h.State)}
	if cause := h.Describe(); cause != "" {
		c.Notes = []string{cause}
	}
	return c
}

func survivalCell(s record.Survival, loggedIn bool) cell {
	tones := map[record.Outcome]tone{"": idle, record.SurvivesYes: good, record.SurvivesUnknown: unsure, record.SurvivesNo: bad}
	c := cell{Tone: cmp.Or(tones[s.Outcome], busy), Text: s.String()}
	for _, caveat := range s.Caveats {
		if !loggedIn && caveat.Detail != "" {
			caveat.Detail = hiddenReason
		}
		c.Notes = append(c.Notes, caveat.String())
	}
	return c
}

func backupCell(b record.BackupAge, now time.Time) cell {
	c := cell{Tone: good, Text: b.Describe(now)}
	switch {
	case b.Volumes == 0:
		c.Tone = idle
	case b.IsFailing:
		c.Tone = bad
	case b.IsOff || b.Unsaved != nil:
		c.Tone = busy
	}
	return c
}

// applicationView is the input of the page of one application.
type applicationView struct {
	applicationRow
	LoggedIn   bool
	Notices    []finding
	UnitRows   folded[unitRow]
	Releases   releaseList
	Images     []imageRow
	Points     []pointRow
	Requests   *requestPlot // nil without a site that the proxy serves
	Journals   []journalChoice
	AccessLogs []link
	Timeline   timeline
}

// imageRow is an image with the units that run it. Digests has what their machines report.
type imageRow struct {
	Name           string
	Digests, Units []string
}

func (s *snapshot) applicationView(a record.Application, role api.Role, hasJournal bool) applicationView {
	loggedIn := role != ""
	units := s.unitsOf(a)
	v := applicationView{
		applicationRow: s.applicationRow(a, loggedIn),
		LoggedIn:       loggedIn,
		Images:         imagesOf(units),
		Points:         s.pointRows(a.Volumes, loggedIn),
		Requests:       s.requestsOf(a),
		Timeline:       s.timeline(func(name string) bool { return slices.Contains(a.Units, name) }, loggedIn),
	}
	for _, f := range a.Findings {
		v.Notices = append(v.Notices, s.findingOf(f, loggedIn))
	}
	var rows []unitRow
	for _, u := range units {
		rows = append(rows, s.unitRow(u))
	}
	sortByUrgency(rows, func(r unitRow) (tone, string) { return r.Tone, r.Name })
	v.UnitRows = fold(rows, shownRows)
	if loggedIn && hasJournal {
		v.Journals = s.journalChoices(units)
		v.AccessLogs = s.accessLogs(a)
	}
	return v
}

func imagesOf(units []record.UnitSummary) (all []imageRow) {
	for _, u := range units {
		for _, use := range u.Profile.Images {
			i := slices.IndexFunc(all, func(r imageRow) bool { return r.Name == use.Name })
			if i < 0 {
				i = len(all)
				all = append(all, imageRow{Name: use.Name})
			}
			all[i].Units = distinct.Append(all[i].Units, u.Name)
			all[i].Digests = distinct.Append(all[i].Digests, digestsOf(u, use.Name)...)
		}
	}
	return all
}

// digestsOf returns the versions of an image that the machines of a unit report.
func digestsOf(u record.UnitSummary, image string) (all []string) {
	baseOf := func(name string) string {
		name, _, _ = strings.Cut(name, "@")
		name, _, _ = strings.Cut(name[strings.LastIndex(name, "/")+1:], ":")
		return name
	}
	for _, state := range u.States {
		for pinned := range strings.FieldsSeq(state.Run.Images) {
			if len(u.Profile.Images) > 1 && baseOf(pinned) != baseOf(image) {
				continue
			}
			if _, digest, hasDigest := strings.Cut(pinned, "@"); hasDigest {
				pinned = fmt.Sprintf("%.19s", digest)
			}
			all = append(all, pinned)
		}
	}
	return all
}

func (s *snapshot) requestsOf(a record.Application) *requestPlot {
	sum := s.requests.bySite[usage.AllSites].Add(usage.Requests{Last: time.Now().Truncate(time.Minute)})
	hasHost := false
	for _, site := range a.Sites {
		hasHost = hasHost || site.Host != ""
		sum = sum.Add(s.requests.bySite[site.String()])
	}
	if !hasHost || s.requests.at.IsZero() {
		return nil
	}
	return newRequestPlot(sum)
}
