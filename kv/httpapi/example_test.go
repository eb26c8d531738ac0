package httpapi_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/url"
	"os"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/memory"
)

// Run an etcd member inside this program and use it with an etcd client.
func ExampleServe() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	dir, err := os.MkdirTemp("", "etcd")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	l, err := net.Listen("tcp", "127.0.0.1:0") // etcd uses port 2379
	if err != nil {
		log.Fatal(err)
	}
	url := "http://" + l.Addr().String()

	m, err := member.Open(ctx, member.Config{Name: "one", DataDir: dir, AdvertiseClientURLs: []string{url}})
	if err != nil {
		log.Fatal(err)
	}
	served := make(chan error)
	go func() { served <- httpapi.Serve(ctx, httpapi.Config{Store: m}, l) }()
	<-m.Ready()

	c, err := client.New(client.Config{Endpoints: []string{url}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Set(ctx, "/config/port", "8080", kv.SetOptions{}); err != nil {
		log.Fatal(err)
	}
	members, err := c.Members(ctx)
	if err != nil {
		log.Fatal(err)
	}
	ev, err := m.Get(ctx, "/config/port", kv.GetOptions{})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(members[0].Name, "has port", ev.Node.Value)

	err = m.Close(ctx) // Serve returns when the member ends
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("served:", <-served)
	// Output:
	// one has port 8080
	// served: <nil>
}

// Serve a store in memory, write to it in process and read over HTTP.
func Example() {
	store := memory.New()
	defer func() { _ = store.Close() }()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	served := make(chan error)
	go func() { served <- httpapi.New(httpapi.Config{Store: store}).Serve(ctx, l) }()

	if _, err := store.Set(ctx, "/message", "Hello", kv.SetOptions{}); err != nil {
		log.Fatal(err)
	}
	key := url.URL{Scheme: "http", Host: l.Addr().String(), Path: "/v2/keys/message"}
	resp, err := http.Get(key.String())
	if err != nil {
		log.Fatal(err)
	}
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		log.Fatal(err)
	}
	resp.Body.Close()
	fmt.Print(resp.Status, "\n", string(body))

	stop()
	fmt.Println("served:", <-served)
	// Output:
	// 200 OK
	// {"action":"get","node":{"key":"/message","value":"Hello","modifiedIndex":1,"createdIndex":1}}
	// served: <nil>
}
