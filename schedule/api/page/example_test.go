package page_test

import (
	"crypto/tls"
	"fmt"
	"log"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/url"
	"strings"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/registry"
)

func Example() {
	store := memory.New()
	defer store.Close()
	reg := registry.New(store, registry.Config{})
	certified := httptest.NewTLSServer(nil) // only for its certificate and its client
	defer certified.Close()
	tlsListener, err := tls.Listen("tcp", "127.0.0.1:0", certified.TLS)
	if err != nil {
		log.Fatal(err)
	}
	defer tlsListener.Close()
	address := tlsListener.Addr().String()

	p := page.New(page.Config{Registry: reg})
	go http.Serve(tlsListener, p)
	link := "https://" + address + "/login#" + p.NewCode()

	// A browser posts the code of the link, and gets the start page.
	browser := certified.Client()
	browser.Jar, _ = cookiejar.New(nil)
	login, code, _ := strings.Cut(link, "#")
	resp, err := browser.PostForm(login, url.Values{"code": {code}})
	if err != nil {
		log.Fatal(err)
	}
	defer resp.Body.Close()
	fmt.Println(resp.Request.URL.Path, resp.Status)
	// Output: / 200 OK
}
