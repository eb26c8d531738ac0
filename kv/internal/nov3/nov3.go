// Package nov3 tells clients of the v3 API that a server or a proxy has only the v2 API. Without an error they
// would retry until a timeout.
package nov3

import (
	"net/http"
	"strings"
)

// Message is the text of the error.
const Message = "this server speaks the etcd v2 API only; use a v2 client, such as etcdctl with ETCDCTL_API=2"

// Code is gRPC's status code for an unknown method.
const Code = "12"

// IsGRPC reports whether a request is a call of gRPC.
func IsGRPC(r *http.Request) bool {
	return strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc")
}

// WriteGRPC responds to a call of gRPC with the error.
func WriteGRPC(w http.ResponseWriter) {
	h := w.Header()
	h.Set("Content-Type", "application/grpc")
	h.Set("Grpc-Status", Code)
	h.Set("Grpc-Message", Message)
	w.WriteHeader(http.StatusOK)
}

// RefuseGRPC is middleware that answers calls of gRPC with the error, and passes on all other requests.
func RefuseGRPC(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if IsGRPC(r) {
			WriteGRPC(w)
			return
		}
		next.ServeHTTP(w, r)
	})
}
