package api_test

import (
	"context"
	"fmt"
	"log"
	"net/http/httptest"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/registry"
)

// A client starts a unit through a server.
func Example() {
	store := memory.New() // in a program: kv/member or kv/client
	defer store.Close()
	server, err := api.NewServer(api.ServerConfig{Registry: registry.New(store, registry.Config{})})
	if err != nil {
		log.Fatal(err)
	}
	web := httptest.NewServer(server) // in a program: server.Serve on a Unix socket
	defer web.Close()

	url := web.URL
	client, err := api.NewClient(api.ClientConfig{Endpoint: url})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx := context.Background()
	err = client.PutUnit(ctx, api.Unit{
		Name:         "hello.service",
		DesiredState: registry.Launched,
		Options:      []api.Option{{Section: "Service", Name: "ExecStart", Value: "/usr/bin/hello"}},
	})
	if err != nil {
		log.Fatal(err)
	}
	units, err := client.Units(ctx)
	if err != nil {
		log.Fatal(err)
	}
	why, err := client.Explain(ctx, units[0].Name)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Print(why)
	// Output:
	// hello.service cannot be placed: 0 machines considered
	// No machine is up. Start one.
}
