package tunnel_test

import (
	"testing"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/api/tunnel"
)

func TestTheStatusCanBeFollowedThroughATunnel(t *testing.T) {
	m := startMachine()
	defer m.stop()
	ctx := t.Context()
	ssh := must(tunnel.Dial(ctx, m.address, tunnel.Config{AgentSocket: m.agentSocket, KeyFiles: []string{m.keyFile}, Hosts: tunnel.KnownHosts{Path: m.knownHosts}}))
	defer ssh.Close()
	c := must(ssh.API(api.ClientConfig{Endpoint: m.endpoint}))
	defer c.Close()
	hello := api.Unit{Name: "a.service", DesiredState: "inactive", Options: []api.Option{{Section: "Service", Name: "ExecStart", Value: "/a"}}}
	for s, err := range c.FollowStatus(ctx) {
		if len(must(s, err).Units) == 1 {
			return
		}
		must(0, c.PutUnit(ctx, hello))
	}
	t.Error("the stream has ended without the unit")
}
