package ingress_test

import (
	"context"
	"fmt"
	"log"
	"net/netip"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/ingress"
)

// Each machine runs a proxy, and gives it the routes after each change.
func ExampleProxy() {
	proxy := ingress.NewProxy(ingress.ProxyConfig{Dir: "/run/ingress"})
	proxy.Set(ingress.Routes{Sites: []ingress.Site{{
		Name:     "shop.example.com",
		Backends: []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:8080"), netip.MustParseAddrPort("192.0.2.2:8080")},
	}}})
	if err := proxy.Run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func ExampleCommand() {
	argv := ingress.Command(ingress.ProxyConfig{Dir: "/run/ingress", Program: "/usr/sbin/haproxy"})
	fmt.Println("ExecStart=" + strings.Join(argv, " "))
	// Output:
	// ExecStart=/usr/sbin/haproxy -Ws -f /run/ingress/haproxy.cfg -S /run/ingress/master.sock,mode,600
}

func ExampleInspect() {
	cert := ingress.Inspect("shop.example.com", []byte("not PEM"), time.Now())
	fmt.Printf("%s: %s\n", ingress.SecretName(cert.Name), cert.Problem)
	// Output:
	// tls-shop.example.com: bad certificate: the secret needs both the certificate and its private key, as PEM
}
