package server_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/server"
)

// A server on free ports answers a client.
func Example() {
	dir, err := os.MkdirTemp("", "server")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	s := server.New(server.Config{
		Member:           member.Config{DataDir: dir},
		ListenClientURLs: []string{"http://127.0.0.1:0"},
		ListenPeerURLs:   []string{"http://127.0.0.1:0"},
	})
	ctx, stop := context.WithCancel(context.Background())
	stopped := make(chan error)
	go func() { stopped <- s.Run(ctx) }()
	info, err := s.Ready(ctx)
	if err != nil {
		log.Fatal(err)
	}

	c, err := client.New(client.Config{Endpoints: info.ClientURLs})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	event, err := c.Set(ctx, "/greeting", "hello", kv.SetOptions{})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(event.Node.Value)

	stop()
	fmt.Println(<-stopped)
	// Output:
	// hello
	// <nil>
}
