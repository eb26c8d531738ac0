package fleetd

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net"
	"net/netip"

	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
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

// journals reads the journals of all machines. It asks the API of the machine that has the journal.
type journals struct {
	machine  string // ID of this machine
	runner   unit.Runner
	registry *registry.Registry
	remote   service.Access
}

// Journal implements [api.JournalSource].
func (j journals) Journal(ctx context.Context, machine, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	if machine == j.machine {
		return j.runner.Journal(ctx, name, opts)
	}
	return func(yield func(unit.JournalEntry, error) bool) {
		client, err := j.client(ctx, machine)
		if err != nil {
			yield(unit.JournalEntry{}, err)
			return
		}
		defer client.Close()
		for e, err := range client.Journal(ctx, machine, name, opts) {
			if !yield(e, err) {
				return
			}
		}
	}
}

func (j journals) client(ctx context.Context, id string) (*api.Client, error) {
	machines, err := j.registry.Machines(ctx)
	if err != nil {
		return nil, err
	}
	for _, m := range machines {
		switch {
		case m.ID != id:
		case m.Endpoint == "":
			return nil, fmt.Errorf("machine %s serves no API for other machines: set --listen there", id)
		default:
			return api.NewClient(api.ClientConfig{Endpoint: m.Endpoint, TLS: j.remote.Client, Token: j.remote.Token})
		}
	}
	return nil, fmt.Errorf("machine %s is not in the cluster", id)
}
