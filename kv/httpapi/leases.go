package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/kv"
)

const leasesPath = "/v2/leases"

// serveLeases serves the methods of [kv.Leaser], which etcd lacks. They need the role root, because the
// end of a lease removes files.
//
//	POST   /v2/leases?ttl=SECONDS   Grant
//	PUT    /v2/leases/ID            KeepAlive
//	DELETE /v2/leases/ID            Revoke
func (a *API) serveLeases(w http.ResponseWriter, r *http.Request, store kv.Leaser) {
	if err := a.awaitUsers(r.Context()); err != nil {
		a.writeFailure(w, r, err)
		return
	}
	needsRoot := a.authEnabled() || a.isGuardedByV3()
	if needsRoot && !a.admit(w, r) {
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), a.cfg.RequestTimeout)
	defer cancel()
	name := strings.TrimPrefix(r.URL.Path[len(leasesPath):], "/")
	id, err := parseLease(name)
	l := kv.Lease{ID: id}
	switch {
	case name == "" && r.Method == http.MethodPost:
		seconds, parseErr := strconv.ParseUint(r.URL.Query().Get("ttl"), 10, 32)
		if err = (&kv.Error{Code: kv.CodeTTLNaN, Cause: `invalid value for "ttl"`}); parseErr == nil {
			l, err = store.Grant(ctx, time.Duration(seconds)*time.Second)
		}
	case name == "":
		methodNotAllowed(w, "POST")
		return
	case r.Method != http.MethodPut && r.Method != http.MethodDelete:
		methodNotAllowed(w, "PUT,DELETE")
		return
	case err != nil:
	case r.Method == http.MethodPut:
		l, err = store.KeepAlive(ctx, id)
	default:
		err = store.Revoke(ctx, id)
	}
	a.clusterHeader(w.Header())
	switch e, isKV := errors.AsType[*kv.Error](err); {
	case err == nil:
		writeJSON(w, http.StatusOK, fmt.Appendf(nil, "{\"id\":\"%v\",\"ttl\":%d,\"detached\":%d}\n", l.ID, l.TTL/time.Second, l.Detached))
	case errors.Is(err, errors.ErrUnsupported):
		writeMessage(w, http.StatusNotFound, err.Error())
	case isKV:
		writeJSON(w, statusOf(e.Code), appendError(nil, e))
	default:
		a.writeFailure(w, r, err)
	}
}

func parseLease(s string) (kv.LeaseID, error) {
	id, err := strconv.ParseUint(s, 16, 64)
	if err != nil || id == 0 {
		return 0, &kv.Error{Code: kv.CodeInvalidField, Cause: `invalid value for "lease"`}
	}
	return kv.LeaseID(id), nil
}
