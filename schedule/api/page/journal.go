package page

import (
	"context"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const (
	// allMachines stands in the path of a journal for each machine that has or gets the units.
	allMachines = "all"

	// These are the numbers of past lines of each unit.
	shownLines    = 100
	searchedLines = 10000
	// maxJournals limits the journals that one browser follows, because each takes a process on its machine.
	maxJournals = 100
)

// journalChoice is an entry in the list of machines above a journal.
type journalChoice struct{ ID, Name string }

// journalChoices returns nil if no machine has the units.
func (s *snapshot) journalChoices(units []record.UnitSummary) (all []journalChoice) {
	places := s.logPlaces(units)
	for _, l := range places.Present {
		all = distinct.Append(all, journalChoice{l.MachineID, s.MachineName(l.MachineID)})
	}
	for _, l := range places.Earlier {
		if !slices.ContainsFunc(all, func(c journalChoice) bool { return c.ID == l.MachineID }) {
			all = append(all, journalChoice{l.MachineID, s.MachineName(l.MachineID) + " (earlier)"})
		}
	}
	if all == nil {
		return nil
	}
	slices.SortFunc(all, func(a, b journalChoice) int { return strings.Compare(a.Name, b.Name) })
	return slices.Insert(all, 0, journalChoice{allMachines, "all machines"})
}

// accessLogs returns a link for each name of an application, which searches the journal of the proxy.
func (s *snapshot) accessLogs(a record.Application) (all []link) {
	i := slices.IndexFunc(s.Overview.Units, func(u record.UnitSummary) bool { return layout.IsProxy(u.Unit) })
	for _, site := range a.Sites {
		if i < 0 || site.Host == "" {
			continue
		}
		search := strings.TrimPrefix("site="+site.Host+" status=", "site=*") // the log has the name that a client has asked for
		target := "/units/" + url.PathEscape(s.Overview.Units[i].Name) + "?" + url.Values{"search": {search}}.Encode()
		all = distinct.Append(all, link{site.Host, target})
	}
	return all
}

// logPlaces returns the machines that have the units now, and the registered machines that their events name.
func (s *snapshot) logPlaces(units []record.UnitSummary) (p api.LogPlaces) {
	selected := map[string]bool{}
	seen := map[api.UnitLog]bool{}
	add := func(list *[]api.UnitLog, name, machine string) {
		l := api.UnitLog{Unit: name, MachineID: machine}
		if selected[name] && machine != "" && !seen[l] {
			seen[l] = true
			*list = append(*list, l)
		}
	}
	for _, u := range units {
		selected[u.Name] = true
		for _, v := range u.Verdicts {
			add(&p.Present, u.Name, v.Machine)
		}
	}
	for _, state := range s.Overview.States {
		add(&p.Present, state.Unit, state.Machine)
	}
	for _, e := range s.events {
		for _, id := range []string{e.From, e.Machine} {
			if slices.ContainsFunc(s.Overview.Machines, func(m record.Machine) bool { return m.ID == id }) {
				add(&p.Earlier, e.Unit, id)
			}
		}
	}
	return p
}

// placesFor returns the journals that the path of a request selects. The store must be available.
func (s *snapshot) placesFor(r *http.Request) (api.LogPlaces, error) {
	var units []record.UnitSummary
	machine := r.PathValue("machine")
	switch u, a := s.unit(r.PathValue("unit")), s.application(r.PathValue("application")); {
	case u != nil && machine != allMachines:
		return api.LogPlaces{Present: []api.UnitLog{{Unit: u.Name, MachineID: machine}}}, nil
	case u != nil:
		units = append(units, *u)
	case a != nil:
		units = s.unitsOf(*a)
	default: // a machine also has units that are not of the cluster
		return api.LogPlaces{}, recordstore.ErrUnitNotFound
	}
	p := s.logPlaces(units)
	isElsewhere := func(l api.UnitLog) bool { return machine != allMachines && l.MachineID != machine }
	p.Present = slices.DeleteFunc(p.Present, isElsewhere)
	p.Earlier = slices.DeleteFunc(p.Earlier, isElsewhere)
	if len(p.Present) > maxJournals {
		return p, fmt.Errorf("%d journals are too many for the page: choose a machine or a unit, or use fleetctl journal", len(p.Present))
	}
	return p, nil
}

// watchLogs follows the snapshots for a request, and stores the latest one that has the units. It calls afterPast
// from another goroutine, each time that the follower has taken the places.
func (p *Page) watchLogs(r *http.Request, latest *atomic.Pointer[snapshot], afterPast func()) api.LogWatch {
	return func(ctx context.Context) iter.Seq2[api.LogPlaces, error] {
		return func(yield func(api.LogPlaces, error) bool) {
			for {
				s, err := p.cluster.get(ctx)
				switch {
				case err != nil:
					return
				case s.StoreErr == nil:
					latest.Store(s)
					places, err := s.placesFor(r)
					if !yield(places, err) || err != nil {
						return
					}
					afterPast()
				case latest.Load() == nil:
					yield(api.LogPlaces{}, errNoStore)
					return
				}
				_ = wait.Sleep(ctx, time.Until(s.expires)) // get notices the end of ctx
			}
		}
	}
}

// journal sends one event for each log line of a unit or an application. The event "notice" is a line about the
// journal, and "read" follows the past lines.
func (p *Page) journal(w http.ResponseWriter, r *http.Request) {
	if p.roleOf(r) == "" || p.cfg.Journal == nil {
		http.Error(w, "log in to read journals", http.StatusForbidden)
		return
	}
	opts := unit.JournalOptions{Lines: shownLines}
	if search := r.FormValue("search"); search != "" {
		opts = unit.JournalOptions{Lines: searchedLines, Grep: "(?i)" + regexp.QuoteMeta(search)}
	}
	var sending sync.Mutex
	send := func(event, data string) {
		sending.Lock()
		defer sending.Unlock()
		sendEvent(w, event, data)
	}
	afterPast := sync.OnceFunc(func() { send("read", strconv.Itoa(opts.Lines)) })
	var latest atomic.Pointer[snapshot]
	for l, err := range api.FollowJournals(r.Context(), p.cfg.Journal, p.watchLogs(r, &latest, afterPast), opts) {
		source := l.Entry.Identifier
		if r.PathValue("application") != "" {
			source = l.Log.Unit
		}
		switch {
		case p.roleOf(r) == "":
			return
		case err != nil && l.Log.Unit == "":
			send("notice", err.Error())
		case err != nil:
			send("notice", fmt.Sprintf("The journal of %s on %s is out of reach: %v", l.Log.Unit, latest.Load().MachineName(l.Log.MachineID), err))
		default:
			event := ""
			if l.Entry.Dropped() > 0 { // it passes each search
				event = "notice"
			}
			machine := latest.Load().MachineName(l.Log.MachineID)
			send(event, fmt.Sprintf("%s %s %s: %s", l.Entry.Time.Local().Format(time.Stamp), machine, source, strings.TrimSuffix(l.Entry.Message, "\n")))
		}
	}
}
