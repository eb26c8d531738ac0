// Package page is the web page of a cluster. It shows the problems, a row and a page for each application, a card
// for each machine with its units and their CPU and memory, events, journals and reboot slots. It updates itself with
// server-sent events:
//
//	p := page.New(page.Config{Registry: reg})
//	go http.Serve(tlsListener, p)
//	link := "https://" + address + "/login#" + p.NewCode() // for the user's browser
//
// There are three levels of access:
//
//   - A stranger sees only the login form.
//   - A client in Config.Readers sees the state of the cluster, and can change nothing.
//   - After the login, a user also sees journals, unit files and diffs, and can start, stop, restart, drain and roll back.
//     A login with a grant has only the rights of its [api.Role].
//
// The login needs TLS. Sessions are in memory, and end with the process.
package page

import (
	"bytes"
	"cmp"
	"context"
	"embed"
	"errors"
	"fmt"
	"html/template"
	"log/slog"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/schedule/usage"
)

//go:embed *.html page.css page.js
var files embed.FS

// Config configures a Page. Only Registry is required.
type Config struct {
	Registry *registry.Registry
	// Journal is the source of log lines. Default: the page shows none.
	Journal api.JournalSource
	// Status reads the state of the cluster. All viewers share one call, and no call happens without a
	// viewer. Default: what Registry, Reboots and Expected tell, in the words of fleetctl.
	Status func(context.Context) Status
	// Usage fetches the samples of a machine. Without recent samples, the page shows its figures as unknown.
	// Default: all figures are unknown.
	Usage func(ctx context.Context, machineID string) (usage.History, error)
	// Requests fetches the counts of all proxies, by [unit.Frontend.String] and [usage.AllSites]. Default: no plot of requests.
	Requests func(context.Context) map[string]usage.Requests
	// Sizes counts the bytes of volumes and recovery points, as [api.Client.Sizes] does. Default: the page shows no sizes.
	Sizes func(context.Context, []record.DataPlace) (record.Sizes, error)
	// Reboots reads the reboot semaphores, for the default Status. Default: the page shows none.
	Reboots func(context.Context) ([]RebootGroup, error)
	// Expected returns all machines of the cluster, for the default Status. If one of them is not in
	// the registry, the page shows it as down. Default: none.
	Expected func() []record.Machine
	// Readers are the networks whose clients may look without a login. Default: none.
	Readers []netip.Prefix
	// MustLogIn reports whether a client in Readers needs a login nevertheless. Default: none does.
	MustLogIn func(*http.Request) bool
	// Grants lets users log in with the token of a grant. Default: only with a code.
	Grants api.Gate
	// API carries out the changes, and must have the same Registry and no Token. Default: a server that cannot ask the
	// machines, so a rollback whose image is lost fails only in its rollout.
	API *api.Server
	// Logger receives logins and changes. Default: no logging.
	Logger *slog.Logger
}

func (c *Config) records() *recordstore.Registry { return (*recordstore.Registry)(c.Registry) }

// logFailedRead is the only place for the error of a read: it may quote a file, or be in the words of Raft.
func (c *Config) logFailedRead(err error) {
	c.Logger.Warn("failed to read the state for the web page", "err", err)
}

// errNoStore stands for each error that means that the store is unreachable, or has no quorum.
var errNoStore = errors.New("the store is unavailable")

// reasonOf returns the text of an error of the registry or the API for a user with a login.
func reasonOf(err error) string {
	if isOutage(err) {
		return errNoStore.Error()
	}
	if response, ok := errors.AsType[*api.Error](err); ok && response.Message != "" {
		return response.Message
	}
	return err.Error()
}

func isOutage(err error) bool {
	if response, ok := errors.AsType[*api.Error](err); ok {
		return response.Code == http.StatusServiceUnavailable
	}
	return recordstore.IsOutage(err)
}

// Page is an http.Handler. It is safe for concurrent use.
type Page struct {
	cfg             Config
	templates       *template.Template
	handler         http.Handler
	cluster         evaluator
	codes, sessions tokenSet
	recent          recentChanges
}

// New returns a Page. It does no I/O.
func New(cfg Config) *Page {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Status == nil {
		cfg.Status = cfg.registryStatus
	}
	if cfg.API == nil {
		cfg.API, _ = api.NewServer(api.ServerConfig{Registry: cfg.Registry, Logger: cfg.Logger}) // it fails only without a Registry
	}
	p := &Page{cfg: cfg, templates: template.Must(template.New("").Funcs(template.FuncMap{
		"pathEscape": url.PathEscape, "stateText": stateText, "count": count, "applicationPath": applicationPath,
	}).ParseFS(files, "*.html"))}
	p.recent.all = map[subject]*recentChange{}
	p.cluster.cfg, p.cluster.turn = cfg, make(chan struct{}, 1)
	p.cluster.render = func(s *snapshot, role api.Role) string { return p.render("cluster", s.clusterView(role, "")) }
	mux := http.NewServeMux()
	mux.Handle("GET /page.css", http.FileServerFS(files))
	mux.Handle("GET /page.js", http.FileServerFS(files))
	mux.HandleFunc("GET /login", p.showLogin)
	mux.HandleFunc("POST /login", p.login)
	mux.HandleFunc("POST /logout", p.logout)
	mux.HandleFunc("GET /{$}", p.show)
	mux.HandleFunc("GET /applications/{application}", p.show)
	mux.HandleFunc("POST /applications/{application}", p.rollBack)
	mux.HandleFunc("GET /applications/{application}/journal/{machine}", p.journal)
	mux.HandleFunc("GET /units/{unit}", p.show)
	mux.HandleFunc("GET /units/{unit}/journal/{machine}", p.journal)
	mux.HandleFunc("POST /units/{unit}", p.changeUnit)
	mux.HandleFunc("GET /machines/{machine}", p.ask)
	mux.HandleFunc("POST /machines/{machine}", p.changeMachine)
	p.handler = http.MaxBytesHandler(http.NewCrossOriginProtection().Handler(mux), 4096)
	return p
}

// ServeHTTP implements http.Handler.
func (p *Page) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Security-Policy", "default-src 'self'; frame-ancestors 'none'; form-action 'self'; base-uri 'none'")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-store")
	p.handler.ServeHTTP(w, p.identify(r))
}

// view is the input of the frame of all pages.
type view struct {
	Title   string
	Login   bool       // show the login form
	User    api.Caller // zero before the login
	Next    string     // where a login leads to
	Access  string     // see accessOf; if it is set, the browser subscribes to changes
	Error   string
	Notice  string        // above the login form
	Content template.HTML // the output of another template
}

// read returns the view of the whole cluster, or of the application or the unit in the path.
func (p *Page) read(r *http.Request, s *snapshot) (v view, st int) {
	name, role, filter := r.PathValue("unit"), p.roleOf(r), strings.TrimSpace(r.FormValue("filter"))
	v = view{Title: name, User: api.CallerOf(r.Context()), Next: r.URL.RequestURI(), Access: p.accessOf(r)}
	st = http.StatusOK
	if s.StoreErr != nil {
		v.Title = cmp.Or(name, r.PathValue("application"))
		v.Error = "The store is unavailable. Units without AtMostOnce= keep running."
		v.Content = p.outage(s, role, v.Title)
		return v, http.StatusServiceUnavailable
	}
	if role != "" {
		p.refreshSizes(r.Context(), s)
	}
	if segment := r.PathValue("application"); segment != "" {
		if a := s.application(segment); a != nil {
			application := s.applicationView(*a, role, p.cfg.Journal != nil)
			application.Releases = p.releasesOf(r.Context(), s, a.Name, role)
			v.Title = application.Title
			v.Content = p.html("application", application)
		} else {
			v.Error = "The application " + segment + " does not exist."
			st = http.StatusNotFound
		}
	} else if name == "" && filter != "" {
		v.Content = p.html("cluster", s.clusterView(role, filter))
	} else if name == "" {
		v.Content = template.HTML(s.content[role]())
	} else if u, ok := s.unitView(name, role); ok {
		if u.LoggedIn && p.cfg.Journal != nil {
			u.Journals = s.journalChoices([]record.UnitSummary{u.UnitSummary})
		}
		if u.LoggedIn && u.Rollout != nil {
			u.Diff = p.diff(r, name, u.Rollout.Old, u.Rollout.New)
		}
		v.Content = p.html("unit", u)
	} else {
		v.Error, st = "The unit "+name+" does not exist.", http.StatusNotFound
	}
	return v, st
}

// outage stands for each page while the store is unavailable. It has the problems with their advice, and the machines.
// The subject is the application or the unit that the visitor has asked for, or "".
func (p *Page) outage(s *snapshot, role api.Role, subject string) template.HTML {
	content := template.HTML(s.content[role]())
	if subject == "" {
		return content
	}
	return p.html("outage", subject) + content
}

// show sends a page. To an EventSource it sends the content of the page after each change. The script of a page names
// the access with which that page was made, and gets the event "reload" if the visitor has another one now.
func (p *Page) show(w http.ResponseWriter, r *http.Request) {
	isStream := r.Header.Get("Accept") == eventStream
	if had := r.FormValue("access"); isStream && had != "" && had != p.accessOf(r) {
		sendEvent(w, "reload", "")
	} else if !p.mayRead(r) {
		http.Redirect(w, r, "/login?"+url.Values{"next": {r.URL.RequestURI()}}.Encode(), http.StatusSeeOther)
	} else if r.FormValue("ask") != "" {
		p.ask(w, r)
	} else if isStream {
		p.follow(w, r)
	} else if s, err := p.cluster.get(r.Context()); err == nil {
		v, status := p.read(r, s)
		p.send(w, status, v)
	}
}

// follow sends an empty event while nothing changes, so that the browser notices a dead machine. It ends with the
// visitor's access.
func (p *Page) follow(w http.ResponseWriter, r *http.Request) {
	access := p.accessOf(r)
	next := make(chan *snapshot, 1)
	fetch := func() {
		s, _ := p.cluster.get(r.Context()) // nil if the browser has left
		next <- s
	}
	timer := time.AfterFunc(0, fetch)
	defer timer.Stop()
	for last := ""; ; {
		event, news := "", ""
		select {
		case <-r.Context().Done():
			return
		case <-time.After(heartbeatInterval): // an evaluation waits for machines that are down
		case s := <-next:
			if s == nil || !p.mayRead(r) || p.accessOf(r) != access {
				return
			}
			v, _ := p.read(r, s)
			content := strings.ReplaceAll(p.render("content", v), "\r", "") // as the browser gets it
			switch last {
			case content:
			case "":
				news = content
			default:
				event, news = "patch", patch(last, content)
			}
			last = content
			timer.Reset(time.Until(s.expires))
		}
		sendEvent(w, event, news)
	}
}

func (p *Page) html(name string, v any) template.HTML { return template.HTML(p.render(name, v)) }

func (p *Page) render(name string, v any) string {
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

const (
	eventStream       = "text/event-stream"
	heartbeatInterval = 5 * time.Second
)

// sendEvent ignores errors: if the client disconnects, the context of the request ends. The name may be "".
func sendEvent(w http.ResponseWriter, name, data string) {
	w.Header().Set("Content-Type", eventStream)
	if name != "" {
		fmt.Fprintf(w, "event: %s\n", name)
	}
	fmt.Fprintf(w, "data: %s\n\n", strings.NewReplacer("\r", "", "\n", "\ndata: ").Replace(data))
	_ = http.NewResponseController(w).Flush()
}
