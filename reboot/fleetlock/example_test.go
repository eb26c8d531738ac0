package fleetlock_test

import (
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/reboot/fleetlock"
)

func Example() {
	store, token := memory.New(), rand.Text()
	defer store.Close()
	certified := httptest.NewTLSServer(nil) // only for its certificate and its client
	defer certified.Close()
	tlsListener, err := tls.Listen("tcp", "127.0.0.1:0", certified.TLS)
	if err != nil {
		log.Fatal(err)
	}
	defer tlsListener.Close()
	address := tlsListener.Addr().String()

	server, err := fleetlock.New(fleetlock.Config{Store: store, TTL: time.Hour, Token: token})
	if err != nil {
		log.Fatal(err)
	}
	go http.Serve(tlsListener, server)

	// Zincati sends this request before a reboot.
	body := strings.NewReader(`{"client_params": {"id": "node1", "group": "default"}}`)
	req, err := http.NewRequest(http.MethodPost, "https://zincati:"+token+"@"+address+"/v1/pre-reboot", body)
	if err != nil {
		log.Fatal(err)
	}
	req.Header.Set("fleet-lock-protocol", "true")
	resp, err := certified.Client().Do(req)
	if err != nil {
		log.Fatal(err)
	}
	defer resp.Body.Close()
	fmt.Println(resp.Status)
	// Output: 200 OK
}
