package proxy_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"

	"github.com/strakeproject/strake/kv/proxy"
)

func Example() {
	// A member with its client URL and its peer URL.
	member := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, "asked for", r.URL.Path)
	}))
	defer member.Close()
	peer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `[{"id":1,"peerURLs":["http://10.0.0.1:2380"],"clientURLs":[%q]}]`, member.URL)
	}))
	defer peer.Close()

	urls := []string{peer.URL}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	defer listener.Close()
	ctx, cancel := context.WithCancel(context.Background())
	go func() { // a client
		for ctx.Err() == nil {
			resp, err := http.Get("http://" + listener.Addr().String() + "/v2/keys/message")
			if err != nil {
				log.Fatal(err)
			}
			if resp.StatusCode == http.StatusOK { // 503 until Run has found the member
				_, _ = io.Copy(os.Stdout, resp.Body)
				cancel()
			}
			resp.Body.Close()
		}
	}()

	p, err := proxy.New(proxy.Config{PeerURLs: urls})
	if err != nil {
		log.Fatal(err)
	}
	go http.Serve(listener, p)
	err = p.Run(ctx)
	fmt.Println(err)
	// Output:
	// asked for /v2/keys/message
	// context canceled
}
