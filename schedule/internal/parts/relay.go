//go:build linux

package parts

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
)

// relays are the clients that pass requests on to other machines. A plan sends two requests for each service, and
// they share their connections. An unused connection closes after a second, see api.ClientConfig.IsRelay.
type relays struct {
	mu         sync.Mutex
	byEndpoint map[string]*api.Client // guarded by mu
}

// client returns the client for another machine. The caller must not close it.
func (f *Set) client(ctx context.Context, id string) (*api.Client, error) {
	machines, err := f.cfg.records().Machines(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(machines, func(m record.Machine) bool { return m.ID == id })
	if i < 0 {
		return nil, fmt.Errorf("machine %s is down, or is not in the cluster", id)
	}
	endpoint := machines[i].Endpoint
	if endpoint == "" {
		return nil, flagtext.Errorf("machine %s serves no API for other machines: {give it a listener on TCP|set --listen there}", id)
	}

	f.relays.mu.Lock()
	defer f.relays.mu.Unlock()
	if client, ok := f.relays.byEndpoint[endpoint]; ok {
		return client, nil
	}
	client, err := api.NewClient(api.ClientConfig{Endpoint: endpoint, TLS: f.cfg.TLS, Token: f.cfg.Token, IsRelay: true})
	if err != nil {
		return nil, err
	}
	clients := map[string]*api.Client{endpoint: client}
	maps.Copy(clients, f.relays.byEndpoint)
	maps.DeleteFunc(clients, func(endpoint string, _ *api.Client) bool {
		return !slices.ContainsFunc(machines, func(m record.Machine) bool { return m.Endpoint == endpoint })
	})
	f.relays.byEndpoint = clients
	return client, nil
}

func (r *relays) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, client := range r.byEndpoint {
		client.Close()
	}
}
