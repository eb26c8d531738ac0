// Package ingress serves HTTPS by host name through HAProxy:
//
//	cfg := ingress.ProxyConfig{Dir: dir} // such as /run/ingress
//	argv := ingress.Command(cfg)         // run this as a service
//	proxy := ingress.NewProxy(cfg)
//	proxy.Set(ingress.Routes{Sites: []ingress.Site{{Name: "shop.example.com", Backends: backends}}})
//	running.Go(func() { proxy.Run(ctx) }) // a sync.WaitGroup
//
// Each machine runs HAProxy as a service of its own, with the command line from [Command]. A [Proxy]
// writes its configuration and reloads it. Requests never pass through this process, so they continue
// while it is stopped.
//
// The caller passes the certificates in [Routes]. Package node also orders and renews them.
//
// The answer to an HTTP-01 challenge of ACME is its token, a dot and Routes.Thumbprint. So every
// HAProxy can answer every challenge, and needs no state for it.
//
// The package needs HAProxy 2.6 or later, and is tested with 2.6 and 3.0.
package ingress
