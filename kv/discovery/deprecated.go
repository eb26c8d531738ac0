package discovery

import (
	"crypto/tls"
	"log/slog"
)

// DefaultURL is the URL of etcd's public discovery service.
//
// Deprecated: Set URL in [Config] to a token of the service that you use.
const DefaultURL = "https://discovery.etcd.io"

// DialOptions has the fields of Config without the URL.
//
// Deprecated: Use [Config].
type DialOptions struct {
	Proxy  string
	TLS    *tls.Config
	Logger *slog.Logger
}

// Dial returns the token of a URL. It sends no request.
//
// Deprecated: Use [New].
func Dial(rawURL string, o DialOptions) (*Token, error) {
	return New(Config{URL: rawURL, Proxy: o.Proxy, TLS: o.TLS, Logger: o.Logger})
}
