package api

import (
	"bytes"
	"context"
	"crypto/subtle"
	_ "embed" // for discovery.json
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"math"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/data/backupround"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

const (
	// DefaultTokenLimit is the default number of entries in one page of a list.
	DefaultTokenLimit = 100
	// MaxBodyBytes is the maximum size of a request body, except that of an import or a command.
	MaxBodyBytes = 4 << 20
	// maxHeader is the maximum size of the header of a request.
	maxHeader = 64 << 10
	// startPatience is the time after its start in which a server lets requests wait for ServerConfig.Ready.
	// systemd lets the next command run before the machine is registered.
	startPatience = 2 * time.Second
	// storeUnavailable is the message of fleet 1.0 for status 503.
	storeUnavailable = "fleet server unable to communicate with etcd"
)

// JournalSource reads the journals of all machines of the cluster.
type JournalSource interface {
	// Journal returns the log lines of a unit on a machine, oldest first.
	Journal(ctx context.Context, machineID, unit string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error]
}

// ServerConfig configures a Server.
type ServerConfig struct {
	// Registry stores the state of the cluster. Required.
	Registry *registry.Registry
	// Version is the version in the Server header. Default "dev".
	Version string
	// TokenLimit is the number of entries in one page of a list. Default
	// DefaultTokenLimit.
	TokenLimit uint16
	// Schedule must have the same value as in the engines, because the server explains and
	// predicts their decisions.
	Schedule schedule.Options
	// Journal is the source of log lines. Default: requests for journals fail with
	// status 501.
	Journal JournalSource
	// Loader takes archives of images. Default: such requests fail with status 501.
	Loader ImageLoader
	// Executor runs commands in units. Default: such requests fail with status 501.
	Executor Executor
	// Backend is opaque. Package parts sets it. Default: requests for images, builds, archives and findings fail
	// with status 501, and a state counts until it expires.
	Backend backend.Sources
	// Metrics handles requests for /metrics. Default: status 404.
	Metrics http.Handler
	// Token must be in each request over TCP: "Authorization: Bearer TOKEN". Requests over a
	// Unix socket need none, because the socket has permissions. Default: no request needs one.
	Token string
	// Ready is closed when the machine of the server is registered. Until then, all requests
	// fail with status 503, but in its first two seconds they wait. Default: the server is ready immediately.
	Ready <-chan struct{}
	// ExposeErrors adds the reason to responses with status 500 or 503. Set it only if all
	// clients may see internal errors. Default: the reason is only logged.
	ExposeErrors bool
	// Logger logs internal errors. Default: no logging.
	Logger *slog.Logger
}

func (c *ServerConfig) records() *recordstore.Registry { return (*recordstore.Registry)(c.Registry) }

// Server serves the API. It is safe for concurrent use.
type Server struct {
	cfg ServerConfig
	reg *recordstore.Registry
	log *slog.Logger

	created  time.Time
	routes   map[string]methods // immutable
	status   feed[[]byte]
	units    pagedList[record.Unit]
	states   pagedList[record.UnitState]
	machines pagedList[record.Machine]
}

// NewServer returns a server. It does no I/O. If a field of cfg is invalid, the error names
// the field.
func NewServer(cfg ServerConfig) (*Server, error) {
	if cfg.Registry == nil {
		return nil, errors.New("api server config: Registry is missing")
	}
	if cfg.Version == "" {
		cfg.Version = "dev"
	}
	if cfg.TokenLimit == 0 {
		cfg.TokenLimit = DefaultTokenLimit
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	s := &Server{cfg: cfg, reg: cfg.records(), log: cfg.Logger, created: time.Now()}
	s.routes, s.status.source = s.newRoutes(), s.watchStatus
	return s, nil
}

// Serve serves requests on l until ctx ends, and then closes l and all connections. It does
// not wait for active requests, because a followed journal never ends.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	srv := &http.Server{
		Handler:           s,
		BaseContext:       func(net.Listener) context.Context { return ctx },
		ConnContext:       func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, connKey{}, c) },
		ReadHeaderTimeout: 10 * time.Second,
		ReadTimeout:       30 * time.Second,
		IdleTimeout:       2 * time.Minute,
		MaxHeaderBytes:    maxHeader,
		ErrorLog:          slog.NewLogLogger(s.log.Handler(), slog.LevelWarn),
	}
	stop := context.AfterFunc(ctx, func() { srv.Close() })
	defer stop()
	err := srv.Serve(l)
	if ctx.Err() != nil {
		return nil
	}
	return fmt.Errorf("serve API on %s: %w", l.Addr(), err)
}

// ServeHTTP implements http.Handler.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Server", "fleetd/"+s.cfg.Version)
	if err := s.serve(w, r); err != nil {
		e := s.errorOf(err)
		_ = sendJSON(w, e.Code, e.body()) // it can be encoded
	}
}

func (s *Server) serve(w http.ResponseWriter, r *http.Request) error {
	if !s.hasToken(r) {
		return failure(http.StatusUnauthorized, "missing or wrong token")
	}
	if err := require(r, RoleRead); err != nil {
		return err
	}
	if r.URL.Path == "/metrics" && s.cfg.Metrics != nil {
		s.cfg.Metrics.ServeHTTP(w, r) // works before the server is ready
		return nil
	}
	if isLocal, err := s.serveLocalJournal(w, r); isLocal {
		return err
	}
	if s.cfg.Ready != nil {
		select {
		case <-s.cfg.Ready:
		case <-r.Context().Done():
		case <-time.After(time.Until(s.created.Add(startPatience))):
		}
		select {
		case <-s.cfg.Ready:
		default:
			return failure(http.StatusServiceUnavailable, storeUnavailable)
		}
	}
	switch r.URL.Path {
	case "/", "/fleet/v1", "/v1-alpha":
		return failure(http.StatusMethodNotAllowed, "")
	}
	for _, prefix := range []string{"/fleet/v1/", "/v1-alpha/"} {
		if rest, ok := strings.CutPrefix(r.URL.Path, prefix); ok {
			isExec := strings.Count(rest, "/") == 2 && strings.HasSuffix(rest, "/exec")
			isUpload := slices.Contains([]string{archivePath, loadedPath, buildsPath, releasesPath}, rest)
			if !isExec && !isUpload {
				r.Body = http.MaxBytesReader(w, r.Body, MaxBodyBytes)
			}
			return s.route(w, r, strings.Split(rest, "/"))
		}
	}
	return failure(http.StatusNotFound, "")
}

// hasToken reports whether a request has the required token.
func (s *Server) hasToken(r *http.Request) bool {
	local, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	if s.cfg.Token == "" || local != nil && local.Network() == "unix" {
		return true
	}
	token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	return ok && subtle.ConstantTimeCompare([]byte(token), []byte(s.cfg.Token)) == 1
}

// methods has the handlers of a path.
type methods map[string]handler

// handler sends the response, or returns an error for errorOf. It gets the second segment of the path, which is
// the name of a unit or a secret, or the ID of a machine. It may require more than the least role for some bodies.
type handler struct {
	serve func(w http.ResponseWriter, r *http.Request, name string) error
	least Role
}

func (s *Server) newRoutes() map[string]methods {
	path := func(segments ...string) string { return strings.Join(segments, "/") }
	return map[string]methods{
		path("units"):                    {"GET": {s.listUnits, RoleRead}},
		path("units", "*"):               {"GET": {s.getUnit, RoleRead}, "PUT": {s.putUnit, RoleOperate}, "DELETE": {s.deleteUnit, RoleAdmin}},
		path("units", "*", "exec"):       {"POST": {s.exec, RoleAdmin}},
		path("units", "*", "explain"):    {"GET": {s.explain, RoleRead}},
		path("units", "*", "images"):     {"GET": {s.getImages, RoleRead}, "POST": {s.pullImages, RoleAdmin}},
		path("units", "*", "journal"):    {"GET": {s.journal, RoleRead}},
		path("units", "*", "rollout"):    {"GET": {s.getRollout, RoleRead}, "POST": {s.undoRollout, RoleOperate}},
		path("units", "*", "start"):      {"POST": {s.requestStart, RoleOperate}},
		path("units", "*", "check"):      {"POST": {s.readImageCheck, RoleAdmin}},
		path("units", "*", "volumes"):    {"POST": {s.readImageVolumes, RoleAdmin}},
		path("status"):                   {"GET": {s.getStatus, RoleRead}},
		path("volumes"):                  {"GET": {s.listVolumes, RoleRead}, "PUT": {s.acceptVolume, RoleAdmin}, "DELETE": {s.forgetVolume, RoleAdmin}},
		path(archivePath):                {"GET": {s.exportVolume, RoleAdmin}, "PUT": {s.importVolume, RoleAdmin}, "POST": {s.createVolume, RoleAdmin}},
		path(loadedPath):                 {"GET": {s.listLoadedImages, RoleRead}, "POST": {s.loadImages, RoleAdmin}, "DELETE": {s.removeLoadedImage, RoleAdmin}},
		path(buildsPath):                 {"GET": {s.getBuildSources, RoleAdmin}, "POST": {s.build, RoleAdmin}},
		path("backup"):                   {"GET": {s.getBackup, RoleRead}, "POST": {s.startBackup, RoleAdmin}},
		path("points"):                   {"GET": {s.listPoints, RoleRead}},
		path("sizes"):                    {"POST": {s.listSizes, RoleRead}},
		path("remains"):                  {"GET": {s.listRemains, RoleAdmin}},
		path("removals"):                 {"GET": {s.listRemovals, RoleAdmin}, "POST": {s.requestRemoval, RoleAdmin}},
		path("findings"):                 {"GET": {s.listFindings, RoleRead}},
		path("orders"):                   {"POST": {s.retryOrders, RoleOperate}},
		path("summary"):                  {"GET": {s.getSummary, RoleRead}},
		path("moves"):                    {"GET": {s.listMoves, RoleRead}, "POST": {s.requestMoves, RoleOperate}},
		path("events"):                   {"GET": {s.listEvents, RoleRead}},
		path("hold"):                     {"PUT": {s.changeBatch, RoleOperate}, "DELETE": {s.changeBatch, RoleOperate}},
		path(releasesPath):               {"GET": {s.listReleases, RoleRead}, "POST": {s.commitRelease, RoleAdmin}},
		path("rollbacks"):                {"POST": {s.rollBack, RoleOperate}},
		path("rollouts"):                 {"GET": {s.listRollouts, RoleRead}},
		path("state"):                    {"GET": {s.listStates, RoleRead}},
		path("state", "*"):               {"GET": {s.getState, RoleRead}},
		path("machines"):                 {"GET": {s.listMachines, RoleRead}, "PATCH": {s.patchMachines, RoleAdmin}},
		path("machines", "*", "volumes"): {"GET": {s.findVolumes, RoleAdmin}},
		path("machines", "*", "state"):   {"GET": {s.getMachineState, RoleRead}, "PUT": {s.putMachineState, RoleOperate}},
		path("names"):                    {"GET": {s.listNames, RoleRead}},
		path("secrets"):                  {"GET": {s.listSecrets, RoleRead}},
		path("secrets", "*"):             {"PUT": {s.putSecret, RoleAdmin}, "DELETE": {s.deleteSecret, RoleAdmin}},
		path("secrets", "*", "check"):    {"POST": {s.compareSecret, RoleAdmin}},
		path("rebalance"):                {"GET": {s.getRebalance, RoleRead}, "POST": {s.postRebalance, RoleOperate}},
		path("discovery"):                {"GET": {s.discovery, RoleRead}},
	}
}

// route calls the handler of a path. The path is below /fleet/v1 and split into its segments.
func (s *Server) route(w http.ResponseWriter, r *http.Request, path []string) error {
	var name string
	if len(path) > 1 && (path[1] != "" || path[0] == "secrets") {
		name, path[1] = path[1], "*"
	}
	switch handlers := s.routes[strings.Join(path, "/")]; {
	case handlers == nil:
		return failure(http.StatusNotFound, "")
	case handlers[r.Method].serve != nil:
		if err := require(r, handlers[r.Method].least); err != nil {
			return err
		}
		return handlers[r.Method].serve(w, r, name)
	case path[0] == "discovery": // as in fleet 1.0
		return failure(http.StatusBadRequest, "only HTTP GET supported against this resource")
	default:
		all := slices.DeleteFunc([]string{"GET", "PUT", "PATCH", "POST", "DELETE"}, func(m string) bool { return handlers[m].serve == nil })
		list := strings.Join(all[:len(all)-1], ", ") + " and " + all[len(all)-1]
		return failure(http.StatusMethodNotAllowed, "only "+strings.TrimPrefix(list, " and ")+" supported against this resource")
	}
}

// discoveryDocument describes the API in version 1 of Google's discovery format. Client
// libraries can be generated from it. It has no root URL, because the server does not know
// its own address.
//
//go:embed discovery.json
var discoveryDocument []byte

func (s *Server) discovery(w http.ResponseWriter, _ *http.Request, _ string) error {
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(discoveryDocument) // an error means that the client has disconnected
	return nil
}

// readJSON decodes the body of a request.
func readJSON(r *http.Request, into any) error {
	if err := checkContentType(r); err != nil {
		return failure(http.StatusUnsupportedMediaType, err.Error())
	}
	return decodeBody(r, "unable to decode body: ", into)
}

// decodeBody is like readJSON for any content type. The message of an error begins with prefix.
func decodeBody(r *http.Request, prefix string, into any) error {
	err := json.NewDecoder(r.Body).Decode(into)
	if tooLarge, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return failure(http.StatusRequestEntityTooLarge, fmt.Sprintf("%s%v: the limit is %d bytes", prefix, err, tooLarge.Limit))
	}
	if err != nil {
		return failure(http.StatusBadRequest, prefix+err.Error())
	}
	return nil
}

func checkContentType(r *http.Request) error {
	types := r.Header["Content-Type"]
	if len(types) != 1 {
		return fmt.Errorf("expected 1 Content-Type, got %d", len(types))
	}
	media, _, _ := strings.Cut(types[0], ";")
	if strings.TrimSpace(media) != "application/json" {
		return errors.New("only acceptable Content-Type is application/json")
	}
	return nil
}

// send sends the response to a read, unless that has failed.
func send(w http.ResponseWriter, body any, err error) error {
	if err != nil {
		return err
	}
	return sendJSON(w, http.StatusOK, body)
}

func sendJSON(w http.ResponseWriter, code int, body any) error {
	data, err := json.Marshal(body)
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_, _ = w.Write(data) // an error means that the client has disconnected
	return nil
}

// sendResult sends the response to a write, unless that has failed.
func sendResult(w http.ResponseWriter, code int, err error) error {
	if err == nil {
		w.WriteHeader(code)
	}
	return err
}

// errorOf returns the response for the error of a handler. It logs internal errors.
func (s *Server) errorOf(err error) *Error {
	if e, ok := errors.AsType[*Error](err); ok {
		return e
	}
	switch invalid, isInvalid := errors.AsType[*record.InvalidError](err); {
	case isInvalid:
		return badRequest(invalid)
	case errors.Is(err, recordstore.ErrUnitNotFound):
		return failure(http.StatusNotFound, recordstore.ErrUnitNotFound.Error())
	case errors.Is(err, record.ErrMachineNotFound):
		return &Error{Code: http.StatusNotFound, Message: record.ErrMachineNotFound.Error(), Reason: ReasonMachineNotFound}
	case errors.Is(err, record.ErrStaleRelease):
		return &Error{Code: http.StatusConflict, Message: err.Error(), Reason: reasonStaleRelease}
	case errors.Is(err, record.ErrDowngrade):
		return &Error{Code: http.StatusConflict, Message: err.Error(), Reason: reasonDowngrade}
	case errors.Is(err, recordstore.ErrUnitExists):
		return failure(http.StatusConflict, recordstore.ErrUnitExists.Error())
	case errors.Is(err, recordstore.ErrRebalancePending), errors.Is(err, recordstore.ErrMoveChanged), errors.Is(err, backupround.ErrOff):
		return failure(http.StatusConflict, err.Error())
	case errors.Is(err, recordstore.ErrNoMoves):
		return failure(http.StatusNotImplemented, err.Error())
	}
	s.log.Error("API request failed", "err", err)
	code, message := http.StatusInternalServerError, []string{}
	if recordstore.IsOutage(err) {
		code, message = http.StatusServiceUnavailable, []string{storeUnavailable}
	}
	if s.cfg.ExposeErrors {
		message = append(message, err.Error())
	}
	return failure(code, strings.Join(message, ": "))
}

// pageToken selects a page of a list. Its text form is two 16-bit numbers in base64.
type pageToken struct {
	Limit, Page uint16 // the first page is 1
}

func (t pageToken) encode() string {
	var b []byte
	b = binary.LittleEndian.AppendUint16(b, t.Limit)
	b = binary.LittleEndian.AppendUint16(b, t.Page)
	return base64.URLEncoding.EncodeToString(b)
}

func decodePageToken(s string) (pageToken, error) {
	var t pageToken
	b, err := base64.URLEncoding.DecodeString(s)
	if err != nil {
		return t, err
	}
	err = binary.Read(bytes.NewReader(b), binary.LittleEndian, &t)
	return t, err
}

func (s *Server) pageToken(r *http.Request) (pageToken, error) {
	t, err := parsePageToken(r.URL.Query(), s.cfg.TokenLimit)
	if err != nil {
		return t, failure(http.StatusBadRequest, err.Error())
	}
	return t, nil
}

// parsePageToken returns the token in a query, or the token of the first page if the query
// has none.
func parsePageToken(query url.Values, limit uint16) (pageToken, error) {
	tokens, ok := query["nextPageToken"]
	switch {
	case !ok:
		return pageToken{Limit: limit, Page: 1}, nil
	case len(tokens) > 1:
		return pageToken{}, errors.New("too many values for page token")
	}
	t, err := decodePageToken(tokens[0])
	switch {
	case err != nil:
		return t, err
	case t.Limit != limit:
		return t, fmt.Errorf("token limit must be %d", limit)
	case t.Page == 0:
		return t, errors.New("token page must be greater than zero")
	}
	return t, nil
}

// maxListAge is how long a pagedList serves pages from one read.
const maxListAge = 10 * time.Second

// pagedList is a list that clients fetch page by page. A request for the first page reads the
// list from the registry. The following pages come from the same read, so that they are
// consistent and a long list is not read once for each page.
type pagedList[T any] struct {
	mu   sync.Mutex
	all  []T       // nil if the list must be read again; immutable; guarded by mu
	read time.Time // when all was read; guarded by mu
}

// page returns a page and the token of the next page. The token is empty after the last page.
func (l *pagedList[T]) page(t pageToken, read func() ([]T, error)) ([]T, string, error) {
	l.mu.Lock()
	all, age := l.all, time.Since(l.read)
	l.mu.Unlock()
	if t.Page == 1 || all == nil || age > maxListAge {
		start := time.Now()
		var err error
		if all, err = read(); err != nil {
			return nil, "", err
		}
		l.mu.Lock()
		l.all, l.read = all, start
		l.mu.Unlock()
	}
	entries, next := pageOf(all, t)
	if next == "" {
		l.mu.Lock()
		l.all = nil // free the memory
		l.mu.Unlock()
	}
	return entries, next, nil
}

// pageOf returns one page of a list and the token of the next page. If the last page is full,
// an empty page follows it, as in fleet 1.0.
func pageOf[T any](all []T, t pageToken) ([]T, string) {
	start := (int(t.Page) - 1) * int(t.Limit)
	end := start + int(t.Limit)
	switch {
	case start >= len(all):
		return nil, ""
	case end > len(all) || t.Page == math.MaxUint16:
		return all[start:min(end, len(all))], ""
	}
	return all[start:end], pageToken{t.Limit, t.Page + 1}.encode()
}
