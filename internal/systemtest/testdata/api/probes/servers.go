// This program serves fleet's API and FleetLock from memory, at the two addresses in its arguments.
package main

import (
	"log"
	"net"
	"net/http"
	"os"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/reboot/fleetlock"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/registry"
)

func main() {
	fleet := must(api.NewServer(api.ServerConfig{
		Registry: registry.New(memory.New(), registry.Config{SecretKey: "a key that encrypts nothing of value"}),
		Metrics:  http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}),
	}))
	go http.Serve(must(net.Listen("tcp", os.Args[1])), fleet)
	log.Fatal(http.ListenAndServe(os.Args[2], must(fleetlock.New(fleetlock.Config{Store: memory.New()}))))
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
