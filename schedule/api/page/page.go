// Package page is the web page of a cluster. It shows machines, units, the reason why a unit does
// not run, journals, rollouts and reboot slots, and updates itself with server-sent events:
//
//	p := page.New(page.Config{Registry: reg})
//	go http.Serve(tlsListener, p)
//	link := "https://" + address + "/login#" + p.NewCode() // for the user's browser
//
// There are three levels of access:
//
//   - A stranger sees only the login form.
//   - A client in Config.Readers sees the state of the cluster, and can change nothing.
//   - After the login, a user also sees journals and unit files, and can start, stop, drain and undo.
//
// The login needs TLS. Sessions are in memory, and end with the process.
package page

import (
	"bytes"
	"cmp"
	"context"
	"embed"
	"fmt"
	"html/template"
	"log/slog"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

//go:embed page.html page.css page.js
var files embed.FS

// Config configures a Page. Only Registry is required.
type Config struct {
	Registry *registry.Registry
	// Journal is the source of log lines. Default: the page shows none.
	Journal api.JournalSource
	// Reboots reads the reboot semaphores. Default: the page shows none.
	Reboots func(context.Context) ([]RebootGroup, error)
	// Expected returns all machines of the cluster. If one of them is not in the registry, the page
	// shows it as down. Default: none.
	Expected func() []registry.Machine
	// Witnesses returns the machines that vote in the store and run no units. Default: none.
	Witnesses func(context.Context) []Witness
	// Notices returns findings that are not in the registry. Default: none.
	Notices func(context.Context) ([]registry.Notice, error)
	// Systems returns the machines whose operating system the cluster updates. Default: none.
	Systems func(context.Context) ([]System, error)
	// Readers are the networks whose clients may look without a login. Default: none.
	Readers []netip.Prefix
	// Logger receives logins and changes. Default: no logging.
	Logger *slog.Logger
}

// System is the operating system of a machine.
type System struct{ Machine, Version, Built, Channel, State string }

// Witness is a machine that is not in the registry.
type Witness struct {
	ID, Name string
	Addr     netip.Addr
	Down     bool
}

// RebootGroup is the state of one reboot semaphore.
type RebootGroup struct {
	Name    string // "" for the default group
	Slots   int
	Holders []string // machine IDs
}

// Page is an http.Handler. It is safe for concurrent use.
type Page struct {
	cfg             Config
	templates       *template.Template
	handler         http.Handler
	codes, sessions tokenSet
}

// New returns a Page. It does no I/O.
func New(cfg Config) *Page {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	p := &Page{cfg: cfg, templates: template.Must(template.New("").Funcs(template.FuncMap{
		"machineState": registry.FormatMachineState, "pathEscape": url.PathEscape,
	}).ParseFS(files, "page.html"))}
	mux := http.NewServeMux()
	mux.Handle("GET /page.css", http.FileServerFS(files))
	mux.Handle("GET /page.js", http.FileServerFS(files))
	mux.HandleFunc("GET /login", func(w http.ResponseWriter, _ *http.Request) { p.send(w, http.StatusOK, view{Login: true}) })
	mux.HandleFunc("POST /login", p.login)
	mux.HandleFunc("POST /logout", p.logout)
	mux.HandleFunc("GET /{$}", p.show)
	mux.HandleFunc("GET /units/{unit}", p.show)
	mux.HandleFunc("GET /units/{unit}/journal/{machine}", p.journal)
	mux.HandleFunc("POST /units/{unit}", p.change)
	mux.HandleFunc("POST /machines/{machine}", p.change)
	p.handler = http.MaxBytesHandler(http.NewCrossOriginProtection().Handler(mux), 4096)
	return p
}

// ServeHTTP implements http.Handler.
func (p *Page) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Security-Policy", "default-src 'self'; frame-ancestors 'none'; form-action 'self'; base-uri 'none'")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-store")
	p.handler.ServeHTTP(w, r)
}

// view is the input of the templates.
type view struct {
	Login    bool // show the login form
	LoggedIn bool
	Live     bool // the browser subscribes to changes
	Error    string

	*registry.Overview // nil after an error
	IsFine             bool
	Down               []registry.Machine
	Witnesses          []Witness
	Problems, Rollouts []registry.UnitSummary
	UnitsOn            map[string]int // by machine ID
	Reboots            []RebootGroup
	Systems            []System

	// The rest is for the page of one unit.
	Unit        *registry.UnitSummary
	File        *unit.File // without bundled files
	Explanation string
	HasJournal  bool
}

// MachineName also knows the witnesses.
func (v view) MachineName(id string) string {
	if i := slices.IndexFunc(v.Witnesses, func(w Witness) bool { return w.ID == id }); i >= 0 {
		return v.Witnesses[i].Name
	}
	return v.Overview.MachineName(id)
}

// read returns the view of the whole cluster, or of the unit in the path.
func (p *Page) read(r *http.Request) (v view, status int) {
	v = view{LoggedIn: p.isLoggedIn(r), Live: true, UnitsOn: map[string]int{}, HasJournal: p.cfg.Journal != nil}
	o, err := p.cfg.Registry.Overview(r.Context())
	if err == nil && p.cfg.Reboots != nil {
		v.Reboots, err = p.cfg.Reboots(r.Context())
	}
	if err == nil && p.cfg.Systems != nil {
		v.Systems, err = p.cfg.Systems(r.Context())
	}
	if err == nil && p.cfg.Notices != nil {
		var more []registry.Notice
		more, err = p.cfg.Notices(r.Context())
		o.Notices = append(o.Notices, more...)
	}
	if err != nil {
		v.Error = "The store is unavailable. Running units keep running. " + err.Error()
		return v, http.StatusServiceUnavailable
	}
	if p.cfg.Expected != nil {
		for _, m := range p.cfg.Expected() {
			if !slices.ContainsFunc(o.Machines, func(up registry.Machine) bool { return up.ID == m.ID }) {
				v.Down = append(v.Down, m)
			}
		}
	}
	name := r.PathValue("unit")
	v.IsFine = v.Down == nil && !slices.ContainsFunc(o.Notices, func(n registry.Notice) bool { return n.Problem })
	if p.cfg.Witnesses != nil {
		v.Witnesses = p.cfg.Witnesses(r.Context())
		for _, w := range v.Witnesses {
			if w.Down {
				v.Down, v.IsFine = append(v.Down, registry.Machine{ID: w.ID, PublicIP: w.Addr, Facts: map[string]string{"hostname": w.Name}}), false
			}
		}
	}
	for _, u := range o.Units {
		for _, s := range u.States {
			v.UnitsOn[s.Machine]++
		}
		if u.Problem != "" {
			v.Problems, v.IsFine = append(v.Problems, u), false
		}
		if u.Rollout != nil {
			v.Rollouts = append(v.Rollouts, u)
		}
		if u.Name == name {
			v.Unit = &u
		}
	}
	if name != "" {
		e, err := schedule.Explain(o.Layout.Cluster(), name)
		if v.Unit == nil || err != nil {
			v.Unit, v.Error = nil, "The unit "+name+" does not exist."
			return v, http.StatusNotFound
		}
		v.File, _ = v.Unit.File.SplitFiles()
		full := api.Explanation{Explanation: e}
		full.AddLayout(o.Layout, v.Unit.Unit)
		v.Explanation = full.String()
		for _, m := range o.Machines {
			v.Explanation = strings.ReplaceAll(v.Explanation, m.ID, o.MachineName(m.ID))
		}
	}
	v.Overview = &o
	return v, http.StatusOK
}

// MachinesByName returns the registered machines in the order of the table.
func (v view) MachinesByName() []registry.Machine {
	return slices.SortedFunc(slices.Values(v.Machines), func(a, b registry.Machine) int {
		return strings.Compare(v.MachineName(a.ID), v.MachineName(b.ID))
	})
}

// show sends a page. To an EventSource it sends the content of the page after each change.
func (p *Page) show(w http.ResponseWriter, r *http.Request) {
	if !p.mayRead(r) {
		http.Redirect(w, r, "/login", http.StatusSeeOther)
		return
	}
	if r.Header.Get("Accept") != eventStream {
		v, status := p.read(r)
		p.send(w, status, v)
		return
	}
	for last := ""; p.mayRead(r); {
		start := time.Now()
		v, _ := p.read(r)
		// Send an empty event if nothing has changed, so that the browser notices a dead machine.
		news := ""
		if content := p.render("content", v); content != last {
			last, news = content, content
		}
		sendEvent(w, news)
		select {
		case <-r.Context().Done():
			return
		case <-time.After(min(time.Second+4*time.Since(start), 5*time.Second)): // a large cluster takes longer to read
		}
	}
}

// journal sends one event for each log line.
func (p *Page) journal(w http.ResponseWriter, r *http.Request) {
	if !p.isLoggedIn(r) || p.cfg.Journal == nil {
		http.Error(w, "log in to read journals", http.StatusForbidden)
		return
	}
	u, err := p.cfg.Registry.Unit(r.Context(), r.PathValue("unit")) // not the other units of the machine
	if err != nil {
		sendEvent(w, err.Error())
		return
	}
	for e, err := range p.cfg.Journal.Journal(r.Context(), r.PathValue("machine"), u.Name, unit.JournalOptions{Lines: 100, Follow: true}) {
		switch {
		case !p.isLoggedIn(r):
			return
		case err != nil:
			sendEvent(w, err.Error())
		default:
			sendEvent(w, fmt.Sprintf("%s %s: %s", e.Time.Format(time.Stamp), e.Identifier, e.Message))
		}
	}
}

// change carries out the action of a button.
func (p *Page) change(w http.ResponseWriter, r *http.Request) {
	if !p.isLoggedIn(r) {
		p.send(w, http.StatusForbidden, view{Login: true, Error: "Log in to make changes."})
		return
	}
	ctx, reg, action, back := r.Context(), p.cfg.Registry, r.PostFormValue("action"), r.URL.EscapedPath()
	var err error
	switch name := r.PathValue("unit"); {
	case name == "":
		var state schedule.MachineState
		if state, err = registry.ParseMachineState(action); err == nil {
			back, err = "/", reg.SetMachineState(ctx, r.PathValue("machine"), state)
		}
	case action == "start":
		err = reg.RequestStart(ctx, name)
	case action == "undo":
		err = reg.UndoRollout(ctx, name)
	default:
		err = reg.SetDesiredState(ctx, name, registry.State(action))
	}
	if err != nil {
		p.send(w, http.StatusConflict, view{LoggedIn: true, Error: "The change failed: " + err.Error()})
		return
	}
	p.cfg.Logger.Info("change from the web page", "path", r.URL.Path, "action", action, "client", r.RemoteAddr)
	http.Redirect(w, r, back, http.StatusSeeOther)
}

func (p *Page) render(name string, v view) string {
	var b bytes.Buffer
	if err := p.templates.ExecuteTemplate(&b, name, v); err != nil {
		panic(err) // the templates are a part of the program
	}
	return b.String()
}

func (p *Page) send(w http.ResponseWriter, status int, v view) {
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	fmt.Fprint(w, p.render("page.html", v))
}

const eventStream = "text/event-stream"

// sendEvent ignores errors: if the client disconnects, the context of the request ends.
func sendEvent(w http.ResponseWriter, data string) {
	w.Header().Set("Content-Type", eventStream)
	fmt.Fprintf(w, "data: %s\n\n", strings.NewReplacer("\r", "", "\n", "\ndata: ").Replace(data))
	_ = http.NewResponseController(w).Flush()
}
