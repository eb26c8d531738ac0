package httpapi

import (
	"context"
	"net"
	"net/http"

	"github.com/strakeproject/strake/kv/auth"
)

// V3 serves the etcd v3 API on the listeners of the v2 API. Package kv/rpc implements it.
type V3 interface {
	// ServeHTTP serves the paths below /v3, /v3beta, /v3alpha, /livez and /readyz.
	http.Handler
	// ServeConn serves a connection with HTTP/2 until it ends. It passes clients without gRPC to the handler
	// of others.
	ServeConn(c net.Conn, others *http.Server)
	// CheckAdmin decides who may use the v2 API while that has no authentication, see Config.OpenV2. Its
	// errors are those of [auth.Authority.CheckAdmin].
	CheckAdmin(context.Context, auth.Credentials) error
	// Close ends all connections. Serve calls it when its context ends.
	Close()
	// Version returns the version for /version, or "" while the cluster cannot serve the API.
	Version() string
	// Alarmed returns the name of an alarm that is active and not excluded, or "".
	Alarmed(excluded ...string) string
}

func isV3Path(p string) bool { return under(p, "/v3") || under(p, "/v3alpha") || under(p, "/v3beta") }

// serveV3 ends a request when the server stops, because a watch may never end.
func (a *API) serveV3(w http.ResponseWriter, r *http.Request, shutdown context.Context) {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(shutdown, cancel)()
	a.cfg.V3.ServeHTTP(w, r.WithContext(ctx))
}
