package httpapi

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/memberurl"
)

// Cluster describes the cluster that replicates a Store. *member.Member implements it. Its
// methods must be safe for concurrent use. Only CheckHealth may block.
type Cluster interface {
	// ClusterID returns the ID of the cluster, which never changes.
	ClusterID() uint64
	// Members returns the members in any order.
	Members() []kv.Member
	// Leader returns the ID of the leader, or 0 if this member knows none.
	Leader() uint64
	// Raft returns the commit index and the term of this member.
	Raft() (index, term uint64)
	// CheckHealth returns nil if the member can serve a linearizable read before ctx
	// ends.
	CheckHealth(ctx context.Context) error
}

// Changer is a Cluster whose members clients can change. Each method returns when the
// change is done. It returns kv.ErrMemberExists, kv.ErrMemberNotFound or
// kv.ErrMemberRemoved if the request is wrong, and another error if the change failed.
type Changer interface {
	Cluster
	// AddMember adds a member that is not started yet.
	AddMember(ctx context.Context, peerURLs []string) (kv.Member, error)
	// UpdateMember changes the peer URLs of a member.
	UpdateMember(ctx context.Context, id uint64, peerURLs []string) error
	// RemoveMember removes a member permanently.
	RemoveMember(ctx context.Context, id uint64) error
}

// healthTimeout is the timeout of a health check.
const healthTimeout = time.Second

// noCluster is the Cluster of a store without members. It is always healthy.
type noCluster struct{}

func (noCluster) ClusterID() uint64                 { return 0 }
func (noCluster) Members() []kv.Member              { return nil }
func (noCluster) Leader() uint64                    { return 0 }
func (noCluster) Raft() (index, term uint64)        { return 0, 0 }
func (noCluster) CheckHealth(context.Context) error { return nil }

const membersPath = "/v2/members"

// memberJSON is a kv.Member in the v2 API.
type memberJSON struct {
	ID         string   `json:"id"`
	Name       string   `json:"name"`
	PeerURLs   []string `json:"peerURLs"`
	ClientURLs []string `json:"clientURLs"`
}

func toJSON(m kv.Member) memberJSON {
	sorted := func(urls []string) []string {
		s := append([]string{}, urls...) // never null
		slices.Sort(s)
		return s
	}
	return memberJSON{
		ID:         formatID(m.ID),
		Name:       m.Name,
		PeerURLs:   sorted(m.PeerURLs),
		ClientURLs: sorted(m.ClientURLs),
	}
}

func formatID(id uint64) string { return strconv.FormatUint(id, 16) }

// serveMembers serves /v2/members and the paths below it.
func (a *API) serveMembers(w http.ResponseWriter, r *http.Request) {
	change := a.changeOf(r.Method)
	if r.Method != http.MethodGet && change == nil {
		allow := "GET,POST,DELETE,PUT"
		if a.changer == nil {
			allow = "GET"
		}
		methodNotAllowed(w, allow)
		return
	}
	if change != nil && !a.admit(w, r) {
		return
	}
	a.clusterHeader(w.Header())
	below := strings.TrimPrefix(r.URL.Path, membersPath)
	if change == nil {
		a.listMembers(w, below)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), a.cfg.RequestTimeout)
	defer cancel()
	change(w, r.WithContext(ctx), strings.TrimPrefix(below, "/"))
}

// changeOf returns the handler that adds (POST), updates (PUT) or removes (DELETE) a member.
// It returns nil for other methods, or if the cluster is not a Changer.
func (a *API) changeOf(method string) func(w http.ResponseWriter, r *http.Request, id string) {
	if a.changer == nil {
		return nil
	}
	switch method {
	case http.MethodPost:
		return a.addMember
	case http.MethodPut:
		return a.updateMember
	case http.MethodDelete:
		return a.removeMember
	}
	return nil
}

func (a *API) listMembers(w http.ResponseWriter, below string) {
	members := slices.SortedFunc(slices.Values(a.cfg.Cluster.Members()),
		func(x, y kv.Member) int { return cmp.Compare(x.ID, y.ID) })
	switch below {
	case "", "/":
		list := make([]memberJSON, len(members))
		for i, m := range members {
			list[i] = toJSON(m)
		}
		b, err := json.Marshal(map[string][]memberJSON{"members": list})
		writeMarshalled(w, http.StatusOK, b, err)
	case "/leader":
		id := a.cfg.Cluster.Leader()
		i := slices.IndexFunc(members, func(m kv.Member) bool { return m.ID == id })
		if id == 0 || i < 0 {
			writeMessage(w, http.StatusServiceUnavailable, "During election")
			return
		}
		b, err := json.Marshal(toJSON(members[i]))
		writeMarshalled(w, http.StatusOK, b, err)
	default:
		writeMessage(w, http.StatusNotFound, "Not found")
	}
}

func (a *API) addMember(w http.ResponseWriter, r *http.Request, _ string) {
	urls, ok := decodePeerURLs(w, r)
	if !ok {
		return
	}
	m, err := a.changer.AddMember(r.Context(), urls)
	if err != nil {
		a.writeChangeError(w, r, "", err)
		return
	}
	b, err := json.Marshal(toJSON(m))
	writeMarshalled(w, http.StatusCreated, b, err)
}

func (a *API) updateMember(w http.ResponseWriter, r *http.Request, path string) {
	id, ok := parseID(w, path)
	if !ok {
		return
	}
	urls, ok := decodePeerURLs(w, r)
	if !ok {
		return
	}
	if err := a.changer.UpdateMember(r.Context(), id, urls); err != nil {
		a.writeChangeError(w, r, formatID(id), err)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

func (a *API) removeMember(w http.ResponseWriter, r *http.Request, path string) {
	id, ok := parseID(w, path)
	if !ok {
		return
	}
	if err := a.changer.RemoveMember(r.Context(), id); err != nil {
		a.writeChangeError(w, r, formatID(id), err)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

func (a *API) writeChangeError(w http.ResponseWriter, r *http.Request, id string, err error) {
	switch {
	case errors.Is(err, kv.ErrMemberExists):
		writeMessage(w, http.StatusConflict, kv.ErrMemberExists.Error())
	case errors.Is(err, kv.ErrMemberNotFound):
		writeMessage(w, http.StatusNotFound, "No such member: "+id)
	case errors.Is(err, kv.ErrMemberRemoved):
		writeMessage(w, http.StatusGone, "Member permanently removed: "+id)
	default:
		a.writeFailure(w, r, err)
	}
}

// writeFailure responds with status 500 and logs the error.
func (a *API) writeFailure(w http.ResponseWriter, r *http.Request, err error) {
	if r.Context().Err() != context.Canceled { // the client is still connected
		a.cfg.Logger.Warn("request failed", "method", r.Method, "path", r.URL.Path, "err", err)
	}
	writeMessage(w, http.StatusInternalServerError, "Internal Server Error")
}

// parseID parses the ID of a member. If it fails, it responds with the error.
func parseID(w http.ResponseWriter, s string) (id uint64, ok bool) {
	if s == "" {
		http.Error(w, "Method Not Allowed", http.StatusMethodNotAllowed)
		return 0, false
	}
	id, err := strconv.ParseUint(s, 16, 64)
	if err != nil {
		writeMessage(w, http.StatusNotFound, "No such member: "+s)
		return 0, false
	}
	return id, true
}

// maxJSONBody is the largest JSON body that a client may send.
const maxJSONBody = 1 << 20

// decodePeerURLs reads the peer URLs in a request. If they are invalid, it responds with the
// error.
func decodePeerURLs(w http.ResponseWriter, r *http.Request) (urls []string, ok bool) {
	kind, _, parameters := strings.Cut(r.Header.Get("Content-Type"), ";")
	if parameters {
		kind = strings.TrimSpace(strings.ToLower(kind)) // etcd ignores upper case only if there are parameters
	}
	if kind != "application/json" {
		writeMessage(w, http.StatusUnsupportedMediaType, "Bad Content-Type "+kind+", accept application/json")
		return nil, false
	}
	urls, err := readPeerURLs(r)
	if err != nil {
		writeMessage(w, http.StatusBadRequest, err.Error())
		return nil, false
	}
	return urls, true
}

func readPeerURLs(r *http.Request) ([]string, error) {
	b, err := io.ReadAll(io.LimitReader(r.Body, maxJSONBody+1))
	if err != nil {
		return nil, err
	}
	if len(b) > maxJSONBody {
		return nil, fmt.Errorf("request body is larger than %d bytes", maxJSONBody)
	}
	var doc struct {
		PeerURLs []string `json:"peerURLs"`
	}
	if err := json.Unmarshal(b, &doc); err != nil {
		return nil, err
	}
	if len(doc.PeerURLs) == 0 {
		return nil, errors.New("no valid URLs given")
	}
	urls := make([]string, len(doc.PeerURLs))
	for i, s := range doc.PeerURLs {
		u, err := memberurl.Parse(strings.TrimSpace(s))
		if err != nil {
			return nil, err
		}
		urls[i] = u.String()
	}
	slices.Sort(urls)
	return urls, nil
}

// serveMachines responds with all client URLs as text.
func (a *API) serveMachines(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		methodNotAllowed(w, "GET,HEAD")
		return
	}
	var urls []string
	for _, m := range a.cfg.Cluster.Members() {
		urls = append(urls, m.ClientURLs...)
	}
	slices.Sort(urls)
	writeText(w, strings.Join(urls, ", "))
}

// serveVersion responds with the versions of the server and the cluster. The cluster version
// tells clients which API all members serve: below 3.0 there is no v3 API.
func (a *API) serveVersion(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodGet {
		methodNotAllowed(w, "GET")
		return
	}
	if a.cfg.V3 != nil && a.cfg.V3.Version() != "" {
		writeJSON(w, http.StatusOK, fmt.Appendf(nil, `{"etcdserver":%[1]q,"etcdcluster":%[1]q,"storage":%[1]q}`, a.cfg.V3.Version()))
		return
	}
	b := append([]byte(`{"etcdserver":`), appendString(nil, a.cfg.Version)...)
	b = append(b, `,"etcdcluster":"2.3.0"}`...)
	writeJSON(w, http.StatusOK, b)
}

// serveHealth reports whether the member can serve a linearizable read.
func (a *API) serveHealth(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodGet {
		methodNotAllowed(w, "GET")
		return
	}
	if a.cfg.V3 != nil {
		if alarm := a.cfg.V3.Alarmed(r.URL.Query()["exclude"]...); alarm != "" {
			http.Error(w, `{"health":"false","reason":"ALARM `+alarm+`"}`, http.StatusServiceUnavailable)
			return
		}
		if r.URL.Query().Get("serializable") == "true" { // a liveness probe, which must not need a quorum
			writeText(w, `{"health":"true"}`)
			return
		}
	}
	ctx, cancel := context.WithTimeout(r.Context(), healthTimeout)
	defer cancel()
	if err := a.cfg.Cluster.CheckHealth(ctx); err != nil {
		a.cfg.Logger.Warn("health check failed", "err", err)
		http.Error(w, `{"health":"false"}`, http.StatusServiceUnavailable)
		return
	}
	writeText(w, `{"health":"true"}`)
}

// writeMarshalled responds with b and a newline, or with status 500 if err is not nil.
func writeMarshalled(w http.ResponseWriter, status int, b []byte, err error) {
	if err != nil {
		writeMessage(w, http.StatusInternalServerError, "Internal Server Error")
		return
	}
	writeJSON(w, status, append(b, '\n'))
}

// writeMessage responds with an error that does not come from the key space. The JSON has no
// newline at the end.
func writeMessage(w http.ResponseWriter, status int, message string) {
	b := appendString([]byte(`{"message":`), message)
	writeJSON(w, status, append(b, '}'))
}

// writeText responds with plain text.
func writeText(w http.ResponseWriter, text string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_, _ = io.WriteString(w, text) // fails if the client has disconnected
}
