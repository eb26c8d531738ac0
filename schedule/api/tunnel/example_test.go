package tunnel_test

import (
	"context"
	"fmt"
	"log"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/api/tunnel"
)

// A program lists the units of a cluster through SSH. For a real machine that fleetctl has
// connected to before, both configurations can be empty.
func Example() {
	m := startMachine() // an SSH server and a fleetd in this process
	defer m.stop()

	ctx := context.Background()
	conn, err := tunnel.Dial(ctx, m.address, tunnel.Config{
		AgentSocket: m.agentSocket,
		KeyFiles:    []string{m.keyFile},
		Hosts:       tunnel.KnownHosts{Path: m.knownHosts},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()
	client, err := conn.API(api.ClientConfig{Endpoint: m.endpoint})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	units, err := client.Units(ctx)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(len(units), "units")
	// Output: 0 units
}
