package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strings"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/auth"
)

const authPath = "/v2/auth"

// credentials returns the identity that a request claims. It comes from the Authorization
// header or, without that header and with Config.ClientCertAuth, from the client certificate.
// A header other than Basic gives an empty user name, which matches no user.
func (a *API) credentials(r *http.Request) auth.Credentials {
	if r.Header.Get("Authorization") != "" {
		name, password, _ := r.BasicAuth()
		return auth.Credentials{Given: true, Name: name, Password: password}
	}
	if a.cfg.ClientCertAuth && r.TLS != nil && len(r.TLS.VerifiedChains) > 0 {
		return auth.Credentials{CommonName: r.TLS.VerifiedChains[0][0].Subject.CommonName}
	}
	return auth.Credentials{}
}

// authEnabled reports whether requests need permissions.
func (a *API) authEnabled() bool { return a.cfg.Auth != nil && a.cfg.Auth.Enabled() }

// isGuardedByV3 reports whether the users of v3 decide who reaches the data of v2. etcd 3.4 serves no v2 API by
// default, so its operators expect that authentication in v3 closes the whole server.
func (a *API) isGuardedByV3() bool { return a.cfg.V3 != nil && !a.cfg.OpenV2 && !a.authEnabled() }

// awaitUsers holds back a request while a new member lacks the users. It would otherwise allow each request.
func (a *API) awaitUsers(ctx context.Context) error {
	if a.cfg.Auth == nil || a.hasUsers.Load() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, a.cfg.RequestTimeout)
	defer cancel()
	if err := a.cfg.Auth.Ready(ctx); err != nil {
		return &kv.Error{Code: kv.CodeRaftInternal, Cause: "etcdserver: request timed out", Err: errors.Join(kv.ErrNotApplied, err)}
	}
	a.hasUsers.Store(true)
	return nil
}

// checkKey returns nil if the user of a request may access the key. key is the key as the
// client sent it, before kv.Clean.
func (a *API) checkKey(ctx context.Context, r *keyRequest, key string) error {
	err := a.awaitUsers(ctx)
	refusal := "Insufficient credentials"
	switch {
	case err != nil:
		return err
	case a.authEnabled():
		err = a.cfg.Auth.CheckKey(ctx, r.user, auth.Access{Key: key, Write: !r.readOnly(), Recursive: r.params.recursive})
	case a.isGuardedByV3():
		err = a.cfg.V3.CheckAdmin(ctx, r.user)
		refusal = "v3 has authentication: use its root user, or open the v2 API on the server"
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, auth.ErrDenied):
		return &kv.Error{Code: kv.CodeUnauthorized, Cause: refusal}
	case errors.Is(err, auth.ErrBusy):
		return &kv.Error{Code: kv.CodeRaftInternal, Cause: "etcdserver: too many requests", Err: err}
	}
	return err
}

// admit reports whether a request may use an API that requires root. If not, it responds with
// the error.
func (a *API) admit(w http.ResponseWriter, r *http.Request) bool {
	err := a.awaitUsers(r.Context())
	switch {
	case err != nil:
	case a.authEnabled():
		err = a.cfg.Auth.CheckAdmin(r.Context(), a.credentials(r))
	case a.cfg.V3 != nil:
		err = a.cfg.V3.CheckAdmin(r.Context(), a.credentials(r))
	}
	switch {
	case err == nil:
		return true
	case errors.Is(err, auth.ErrDenied):
		writeMessage(w, http.StatusUnauthorized, "Insufficient credentials")
	case errors.Is(err, auth.ErrBusy):
		writeMessage(w, http.StatusServiceUnavailable, "Too many requests")
	default:
		a.writeFailure(w, r, err)
	}
	return false
}

// serveAuth serves the paths below /v2/auth.
//
//	enable             GET PUT DELETE
//	users, roles       GET
//	users/X, roles/X   GET PUT DELETE
func (a *API) serveAuth(w http.ResponseWriter, r *http.Request) {
	what, name, below := strings.Cut(strings.TrimPrefix(r.URL.Path, authPath+"/"), "/")
	var methods authHandlers
	switch {
	case what == "enable" && !below:
		methods = authHandlers{http.MethodGet: a.getEnabled, http.MethodPut: a.enable, http.MethodDelete: a.disable}
	case what != "users" && what != "roles":
		http.NotFound(w, r)
		return
	case strings.Contains(strings.TrimSuffix(name, "/"), "/"):
		writeMessage(w, http.StatusBadRequest, "Invalid path")
		return
	default:
		methods = a.handlersOf(what, strings.TrimSuffix(name, "/"))
	}
	handler, ok := methods[r.Method]
	if !ok {
		allow := "GET"
		if len(methods) > 1 {
			allow = "GET,PUT,DELETE"
		}
		methodNotAllowed(w, allow)
		return
	}
	// Everyone may read whether authentication is enabled.
	if !(what == "enable" && r.Method == http.MethodGet) && !a.admit(w, r) {
		return
	}
	h := w.Header()
	a.clusterHeader(h)
	h["Content-Type"] = jsonType
	ctx, cancel := context.WithTimeout(r.Context(), a.cfg.RequestTimeout)
	defer cancel()
	if err := handler(ctx, w, r); err != nil {
		a.writeAuthError(w, r, err)
	}
}

// An authHandler responds to a request, or returns an error for the response.
type authHandler func(ctx context.Context, w http.ResponseWriter, r *http.Request) error

type authHandlers = map[string]authHandler

func (a *API) handlersOf(what, name string) authHandlers {
	switch {
	case what == "users" && name == "":
		return authHandlers{http.MethodGet: a.listUsers}
	case what == "roles" && name == "":
		return authHandlers{http.MethodGet: a.listRoles}
	case what == "users":
		return authHandlers{
			http.MethodGet: withName(name, a.getUser), http.MethodPut: withName(name, a.putUser),
			http.MethodDelete: func(ctx context.Context, _ http.ResponseWriter, _ *http.Request) error {
				return a.cfg.Auth.DeleteUser(ctx, name)
			},
		}
	default:
		return authHandlers{
			http.MethodGet: withName(name, a.getRole), http.MethodPut: withName(name, a.putRole),
			http.MethodDelete: func(ctx context.Context, _ http.ResponseWriter, _ *http.Request) error {
				return a.cfg.Auth.DeleteRole(ctx, name)
			},
		}
	}
}

// withName returns a handler that calls f with the name of a user or role.
func withName(name string, f func(context.Context, http.ResponseWriter, *http.Request, string) error) authHandler {
	return func(ctx context.Context, w http.ResponseWriter, r *http.Request) error { return f(ctx, w, r, name) }
}

func (a *API) getEnabled(_ context.Context, w http.ResponseWriter, _ *http.Request) error {
	return writeDocument(w, http.StatusOK, struct {
		Enabled bool `json:"enabled"`
	}{a.cfg.Auth.Enabled()})
}

func (a *API) enable(ctx context.Context, _ http.ResponseWriter, _ *http.Request) error {
	return a.cfg.Auth.Enable(ctx)
}

func (a *API) disable(ctx context.Context, _ http.ResponseWriter, _ *http.Request) error {
	return a.cfg.Auth.Disable(ctx)
}

// fullUser is a user with the permissions of its roles, not only the names of the roles.
type fullUser struct {
	Name  string      `json:"user"`
	Roles []auth.Role `json:"roles,omitempty"`
}

func (a *API) listUsers(ctx context.Context, w http.ResponseWriter, _ *http.Request) error {
	users, err := a.cfg.Auth.Users(ctx)
	if err != nil {
		return err
	}
	roles, err := a.cfg.Auth.Roles(ctx)
	if err != nil {
		return err
	}
	known := make(map[string]auth.Role, len(roles))
	for _, r := range roles {
		known[r.Name] = r
	}
	var list struct {
		Users []fullUser `json:"users"`
	}
	for _, u := range users {
		if strings.HasPrefix(u.Name, "_") {
			continue // as in etcd
		}
		full := fullUser{Name: u.Name}
		for _, name := range u.Roles {
			if r, ok := known[name]; ok {
				full.Roles = append(full.Roles, r)
			}
		}
		list.Users = append(list.Users, full)
	}
	return writeDocument(w, http.StatusOK, list)
}

func (a *API) getUser(ctx context.Context, w http.ResponseWriter, _ *http.Request, name string) error {
	u, err := a.cfg.Auth.User(ctx, name)
	if err != nil {
		return err
	}
	full := fullUser{Name: u.Name}
	for _, name := range u.Roles {
		r, err := a.cfg.Auth.Role(ctx, name)
		if err != nil {
			return err
		}
		full.Roles = append(full.Roles, r)
	}
	return writeDocument(w, http.StatusOK, full)
}

func (a *API) putUser(ctx context.Context, w http.ResponseWriter, r *http.Request, name string) error {
	var c auth.UserChange
	if err := decodeDocument(r, &c); err != nil {
		return err
	}
	switch {
	case c.Name != name:
		return badRequest("User JSON name does not match the name in the URL")
	case c.Contradicts():
		return badRequest("User JSON contains both roles and grant/revoke")
	}
	u, created, err := a.cfg.Auth.PutUser(ctx, c)
	if err != nil {
		return err
	}
	return writeDocument(w, statusOfPut(created), u)
}

func (a *API) listRoles(ctx context.Context, w http.ResponseWriter, _ *http.Request) error {
	roles, err := a.cfg.Auth.Roles(ctx)
	if err != nil {
		return err
	}
	list := struct {
		Roles []auth.Role `json:"roles"`
	}{[]auth.Role{}}
	for _, r := range roles {
		if !strings.HasPrefix(r.Name, "_") { // as in etcd
			list.Roles = append(list.Roles, r)
		}
	}
	return writeDocument(w, http.StatusOK, list)
}

func (a *API) getRole(ctx context.Context, w http.ResponseWriter, _ *http.Request, name string) error {
	r, err := a.cfg.Auth.Role(ctx, name)
	if err != nil {
		return err
	}
	return writeDocument(w, http.StatusOK, r)
}

func (a *API) putRole(ctx context.Context, w http.ResponseWriter, r *http.Request, name string) error {
	var c auth.RoleChange
	if err := decodeDocument(r, &c); err != nil {
		return err
	}
	switch {
	case c.Name != name:
		return badRequest("Role JSON name does not match the name in the URL")
	case c.Contradicts():
		return badRequest("Role JSON contains both permissions and grant/revoke")
	}
	role, err := a.cfg.Auth.PutRole(ctx, c)
	switch {
	case err != nil:
		return err
	case c.Updates():
		return writeDocument(w, http.StatusOK, role)
	}
	return writeDocument(w, http.StatusCreated, c) // etcd also responds with the request
}

func statusOfPut(created bool) int {
	if created {
		return http.StatusCreated
	}
	return http.StatusOK
}

// badRequest is an error for the response with status 400.
type badRequest string

func (e badRequest) Error() string { return string(e) }

// decodeDocument decodes the first JSON value in a body and ignores the rest.
func decodeDocument(r *http.Request, v any) error {
	if json.NewDecoder(io.LimitReader(r.Body, maxJSONBody)).Decode(v) != nil {
		return badRequest("Invalid JSON in request body.")
	}
	return nil
}

func writeDocument(w http.ResponseWriter, status int, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	writeMarshalled(w, status, b, nil)
	return nil
}

func (a *API) writeAuthError(w http.ResponseWriter, r *http.Request, err error) {
	if e, ok := errors.AsType[badRequest](err); ok {
		writeMessage(w, http.StatusBadRequest, string(e))
		return
	}
	e, ok := errors.AsType[*auth.Error](err)
	switch {
	case ok:
		writeMessage(w, statusOfKind(e.Kind), e.Error())
	case errors.Is(err, auth.ErrBusy):
		writeMessage(w, http.StatusServiceUnavailable, "Too many requests")
	default:
		a.writeFailure(w, r, err)
	}
}

func statusOfKind(k auth.Kind) int {
	switch k {
	case auth.Forbidden:
		return http.StatusForbidden
	case auth.NotFound:
		return http.StatusNotFound
	case auth.Conflict:
		return http.StatusConflict
	}
	return http.StatusBadRequest
}
