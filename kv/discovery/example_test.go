package discovery_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"

	"github.com/strakeproject/strake/kv/discovery"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/memory"
)

func Example() {
	// Start a discovery service.
	store := memory.New()
	defer store.Close()
	service := httptest.NewUnstartedServer(nil)
	service.Config.Handler = discovery.NewServer(discovery.ServerConfig{
		Store: store,
		Keys:  httpapi.New(httpapi.Config{Store: store}),
		URL:   "http://" + service.Listener.Addr().String(),
	})
	service.Start()
	defer service.Close()

	// An operator creates a token and gives it to all members.
	resp, err := http.Get(service.URL + "/new?size=1")
	if err != nil {
		fmt.Println(err)
		return
	}
	u, _ := io.ReadAll(resp.Body)
	resp.Body.Close()

	// Each member joins.
	ctx, url := context.Background(), string(u)
	token, err := discovery.New(discovery.Config{URL: url})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer token.Close()
	cluster, err := token.Join(ctx, discovery.Self{
		ID: 0x2a, Name: "n1", PeerURLs: []string{"http://10.0.0.1:2380"},
	})
	fmt.Println(cluster, err)
	// Output: n1=http://10.0.0.1:2380 <nil>
}
