// Package memberurl checks the URLs of members, with the error texts of etcd.
package memberurl

import (
	"fmt"
	"net"
	"net/url"

	"github.com/strakeproject/strake/internal/net/unixurl"
)

// Parse parses a URL that has a scheme, a host and a port, and no path. With the schemes unix and unixs, host
// and path together name a socket.
func Parse(s string) (*url.URL, error) {
	u, err := url.Parse(s)
	if err != nil {
		return nil, err
	}
	if unixurl.Is(u.Scheme) && u.Host+u.Path != "" {
		return u, nil
	}
	if scheme := unixurl.HTTPScheme(u.Scheme); scheme != "http" && scheme != "https" {
		return nil, fmt.Errorf("URL scheme must be http, https, unix, or unixs: %s", s)
	}
	if _, _, err := net.SplitHostPort(u.Host); err != nil {
		return nil, fmt.Errorf("URL address does not have the form \"host:port\": %s", s)
	}
	if u.Path != "" {
		return nil, fmt.Errorf("URL must not contain a path: %s", s)
	}
	return u, nil
}
