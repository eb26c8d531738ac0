//go:build unix

package trust_test

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"log"
	"net"
	"net/http"
	"net/netip"
	"os"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/kv/trust"
)

// A second machine joins, and calls an API that only the machines of the cluster may use.
func Example() {
	ctx := context.Background()
	store := memory.New()
	defer store.Close()
	root := must(os.MkdirTemp("", "trust"))
	defer os.RemoveAll(root)
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	defer l.Close()
	address, mux := l.Addr().String(), http.NewServeMux()
	api := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusAccepted) })

	// On the first machine:
	dir, self := root+"/a", trust.Machine{Name: "a", ID: "a", Addr: netip.MustParseAddr("127.0.0.1")}
	id, err := trust.Create(ctx, dir, store, self, rand.Text())
	if err != nil {
		log.Fatal(err)
	}
	token, err := id.NewToken(ctx, store, time.Hour)
	if err != nil {
		log.Fatal(err)
	}
	mux.Handle(trust.JoinPath, id.JoinHandler(store))
	mux.Handle("/", id.Require(api))
	go http.Serve(tls.NewListener(l, id.Server(tls.VerifyClientCertIfGiven)), mux)

	// On another machine:
	dir, self = root+"/b", trust.Machine{Name: "b", ID: "b", Addr: netip.MustParseAddr("127.0.0.2")}
	id, err = trust.Join(ctx, dir, address, token, self)
	if err != nil {
		log.Fatal(err)
	}
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: id.Client()}}
	defer client.CloseIdleConnections()
	resp, err := client.Get("https://" + address)
	if err != nil {
		log.Fatal(err)
	}
	defer resp.Body.Close()
	fmt.Println(len(id.Machines()), "machines:", resp.Status)
	// Output: 2 machines: 202 Accepted
}
