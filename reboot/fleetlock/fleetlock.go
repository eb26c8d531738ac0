// Package fleetlock serves the reboot semaphore with version 1 of the FleetLock protocol, which the
// update agent of Fedora CoreOS (zincati) uses:
//
//	server, err := fleetlock.New(fleetlock.Config{Store: store, TTL: time.Hour, Token: token})
//	go http.Serve(tlsListener, server)
//
// On each machine, /etc/zincati/config.d/55-updates.toml names the server:
//
//	[updates]
//	strategy = "fleet_lock"
//	fleet_lock.base_url = "https://zincati:TOKEN@locks.example.com:3333/"
//
// POST /v1/pre-reboot takes a slot, and POST /v1/steady-state releases it. Both can be repeated. The
// group "default" is locksmith's default group, so all machines share the slots. The server keeps no
// state: you can run several.
package fleetlock

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"path"
	"regexp"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/reboot"
)

// Config configures a Server. Store is required.
type Config struct {
	Store kv.Store
	// TTL is the time after which the slot of a machine that does not return expires. Default: never.
	TTL time.Duration
	// HaltOnFailure halts all reboots if a slot expires, or the Workload does not work again within
	// DrainTimeout. Default: only the group waits, until the slot expires.
	HaltOnFailure bool
	// Workload admits each reboot, and must work again before the slot is released. Default: none.
	Workload reboot.Workload
	// Groups are the allowed groups with their windows. Default: any group, at any time.
	Groups map[string]reboot.Windows
	// Token is the password that clients must send with Basic authentication. Default: none; require
	// client certificates in the http.Server instead.
	Token string
	// Drain moves work away from a client before it may reboot. If it fails, the client gets no slot.
	// Undrain is called before each release, also for clients that are not drained. Default: no calls.
	Drain, Undrain func(ctx context.Context, id string) error
	// DrainTimeout limits Drain, Undrain and the wait for the Workload. Default: 10 minutes.
	DrainTimeout time.Duration
	// Logger receives a line for each slot that is taken or released. Default: no logging.
	Logger *slog.Logger
}

// Server is an http.Handler. Do not put it behind an http.ServeMux: a ServeMux redirects
// "//v1/pre-reboot", which clients send if their base URL ends with a slash.
type Server struct{ cfg Config }

// New returns a Server. It does no I/O.
func New(cfg Config) (*Server, error) {
	if _, err := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: cfg.Store, TTL: cfg.TTL}); err != nil {
		return nil, err
	}
	cfg.DrainTimeout = cmp.Or(cfg.DrainTimeout, 10*time.Minute)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	return &Server{cfg}, nil
}

// failure is the body of an error response. Clients use Kind as a label of metrics.
type failure struct {
	status int
	Kind   string `json:"kind"`
	Value  string `json:"value"`
}

// client is the sender of a valid request.
type client struct {
	ID, Group string
	semaphore *reboot.Semaphore
}

// ServeHTTP implements http.Handler.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f := s.serve(w, r)
	if f == nil {
		return
	}
	if f.status >= 500 {
		s.cfg.Logger.Warn("FleetLock request failed", "kind", f.Kind, "err", f.Value, "client", r.RemoteAddr)
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(f.status)
	_ = json.NewEncoder(w).Encode(f) // fails if the client has disconnected
}

var groupName = regexp.MustCompile(`^[a-zA-Z0-9.-]+$`)

func (s *Server) serve(w http.ResponseWriter, r *http.Request) *failure {
	operation := map[string]func(context.Context, client) *failure{
		"/v1/pre-reboot": s.preReboot, "/v1/steady-state": s.steadyState,
	}[path.Clean(r.URL.Path)]
	switch _, password, _ := r.BasicAuth(); {
	case s.cfg.Token != "" && !hmac.Equal([]byte(password), []byte(s.cfg.Token)):
		w.Header().Set("WWW-Authenticate", `Basic realm="fleetlock"`)
		return &failure{http.StatusUnauthorized, "unauthorized", "missing or wrong token"}
	case operation == nil:
		return &failure{http.StatusNotFound, "not_found", "the paths are /v1/pre-reboot and /v1/steady-state"}
	case r.Method != http.MethodPost:
		w.Header().Set("Allow", http.MethodPost)
		return &failure{http.StatusMethodNotAllowed, "method_not_allowed", "the method must be POST"}
	case r.Header.Get("fleet-lock-protocol") != "true":
		return &failure{http.StatusBadRequest, "missing_header", "the header fleet-lock-protocol must be true"}
	}
	var body struct {
		Client client `json:"client_params"`
	}
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 4096)).Decode(&body); err != nil {
		return &failure{http.StatusBadRequest, "decode_error", err.Error()}
	}
	c := body.Client
	if strings.TrimSpace(c.ID) == "" || !groupName.MatchString(c.Group) {
		return &failure{http.StatusBadRequest, "invalid_client_identity", "client_params needs an id, and a group of letters, digits, dots and dashes"}
	}
	cfg := reboot.SemaphoreConfig{Store: s.cfg.Store, TTL: s.cfg.TTL, HaltOnFailure: s.cfg.HaltOnFailure, Workload: s.cfg.Workload, Logger: s.cfg.Logger}
	if c.Group != "default" {
		cfg.Group = c.Group
	}
	var err error
	c.semaphore, err = reboot.NewSemaphore(cfg)
	if _, listed := s.cfg.Groups[c.Group]; err != nil || !listed && len(s.cfg.Groups) > 0 {
		return &failure{http.StatusBadRequest, "unknown_group", "unknown group " + c.Group}
	}
	return operation(r.Context(), c)
}

// preReboot decides each request on its own. A client that asks again has not rebooted, and obeys the
// new response. So a refusal releases the slot of an earlier request, too.
func (s *Server) preReboot(ctx context.Context, c client) *failure {
	err := c.semaphore.Renew(ctx, c.ID)
	if errors.Is(err, reboot.ErrHolderMissing) {
		if f := s.checkWindow(c); f != nil {
			return f
		}
		if f := c.admit(ctx); f != nil {
			return f
		}
		err = friend.Of(c.semaphore).Take(ctx, c.ID)
	}
	if _, full := errors.AsType[*reboot.FullError](err); full {
		return &failure{http.StatusLocked, "failed_lock_semaphore_full", err.Error()}
	}
	if err != nil && !errors.Is(err, reboot.ErrHolderExists) { // a concurrent request of the client may be faster
		return unavailable("failed_lock", err)
	}
	f := c.admit(ctx)
	if f == nil {
		err := s.call(ctx, s.cfg.Drain, c)
		if s.isHarm(err) {
			err = c.fail(ctx, "drain failed", err)
		}
		f = unavailable("failed_drain", err)
	}
	if f == nil { // the drain may have taken longer than the window or the TTL
		f = cmp.Or(s.checkWindow(c), unavailable("failed_lock", c.semaphore.Renew(ctx, c.ID)), c.admit(ctx))
	}
	switch {
	case f == nil:
		s.cfg.Logger.Info("reboot slot taken", "holder", c.ID, "group", c.Group)
	case ctx.Err() == nil: // else the client has disconnected, and its retry may already use the slot
		if err := errors.Join(s.call(ctx, s.cfg.Undrain, c), c.semaphore.Unlock(ctx, c.ID)); err != nil {
			s.cfg.Logger.Warn("failed to cancel the reboot", "holder", c.ID, "err", err)
		}
	}
	return f
}

func (s *Server) steadyState(ctx context.Context, c client) *failure {
	start := time.Now()
	kind, err := "failed_undrain", s.call(ctx, s.cfg.Undrain, c)
	if err == nil {
		kind, err = "failed_health_check", s.call(ctx, friend.Of(c.semaphore).Verify, c)
	}
	if err != nil {
		if s.isHarm(err) || time.Since(start) >= s.cfg.DrainTimeout {
			err = c.fail(ctx, "unhealthy after its reboot", err)
		}
		return unavailable(kind, err)
	}
	err = c.semaphore.Unlock(ctx, c.ID)
	if err == nil {
		s.cfg.Logger.Info("reboot slot released", "holder", c.ID, "group", c.Group)
	}
	if errors.Is(err, reboot.ErrHolderMissing) {
		return nil
	}
	return unavailable("failed_unlock", err)
}

func (c client) admit(ctx context.Context) *failure {
	switch err := friend.Of(c.semaphore).Admit(ctx, c.ID); {
	case errors.Is(err, reboot.ErrHalted):
		return &failure{http.StatusLocked, "reboots_halted", err.Error()}
	case err != nil:
		return &failure{http.StatusLocked, "not_admitted", err.Error()}
	}
	return nil
}

// fail reports a failed reboot to the semaphore, even if the client has disconnected. It returns the cause.
func (c client) fail(ctx context.Context, what string, cause error) error {
	return errors.Join(cause, friend.Of(c.semaphore).Fail(context.WithoutCancel(ctx), c.ID, what+": "+cause.Error()))
}

func (s *Server) isHarm(err error) bool {
	return err != nil && s.cfg.Workload != nil && s.cfg.Workload.IsHarm(err)
}

func (s *Server) checkWindow(c client) *failure {
	now := time.Now()
	if start, _ := s.cfg.Groups[c.Group].Next(now); start.After(now) {
		return &failure{http.StatusLocked, "outside_window", "the next window opens at " + start.Format(time.RFC3339)}
	}
	return nil
}

func (s *Server) call(ctx context.Context, hook func(context.Context, string) error, c client) error {
	if hook == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.cfg.DrainTimeout)
	defer cancel()
	return hook(ctx, c.ID)
}

// unavailable returns nil if err is nil.
func unavailable(kind string, err error) *failure {
	if err == nil {
		return nil
	}
	return &failure{http.StatusServiceUnavailable, kind, err.Error()}
}

// ZincatiID returns the ID that zincati sends on the machine with the given machine id. See
// sd_id128_get_machine_app_specific(3).
func ZincatiID(machineID string) string {
	key, _ := hex.DecodeString(machineID) // the result for an invalid id matches no client
	mac := hmac.New(sha256.New, key)
	fmt.Fprint(mac, "\xde\x35\x10\x6b\x6e\xc2\x46\x88\xb6\x3a\xfd\xda\xa1\x56\x67\x9b")
	id := mac.Sum(nil)[:16]
	id[6], id[8] = id[6]&0x0f|0x40, id[8]&0x3f|0x80
	return hex.EncodeToString(id)
}
