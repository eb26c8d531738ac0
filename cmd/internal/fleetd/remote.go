package fleetd

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/netip"

	"github.com/strakeproject/strake/cmd/internal/service"
)

// remoteAPI has what the machines of a cluster need to use each other's API over TCP. All machines
// have the same token and the same certificate authorities.
type remoteAPI struct{ service.Access }

// remoteAPI loads the files for --listen. It refuses to serve clients that prove nothing.
func (s *settings) remoteAPI(log *slog.Logger) (r remoteAPI, err error) {
	r.Access, err = service.LoadAccess(service.AccessFiles{Token: s.TokenFile, Cert: s.TLSCertfile, Key: s.TLSKeyfile, CA: s.TLSCafile}, log)
	if err != nil {
		return r, err
	}
	if s.Listen != "" && r.Token == "" && s.TLSCafile == "" {
		return r, errors.New("--listen needs --tls-cafile or --token-file, because every client controls the cluster")
	}
	return r, nil
}

// listen opens the address of --listen. It returns the URL at which other machines reach it.
func (r remoteAPI) listen(ctx context.Context, address string, public netip.Addr) (l net.Listener, url string, err error) {
	if l, err = new(net.ListenConfig).Listen(ctx, "tcp", address); err != nil {
		return nil, "", err
	}
	at := l.Addr().(*net.TCPAddr).AddrPort()
	if at.Addr().IsUnspecified() {
		at = netip.AddrPortFrom(public, at.Port())
	}
	if r.Server == nil {
		return l, "http://" + at.String(), nil
	}
	return tls.NewListener(l, r.Server), "https://" + at.String(), nil
}
