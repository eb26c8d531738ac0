// Package api starts, stops and inspects the units of a cluster over HTTP. It has a client and a
// server for version 1 of fleet's API:
//
//	client, err := api.NewClient(api.ClientConfig{Endpoint: url}) // such as unix:///var/run/fleet.sock
//	if err != nil {
//		log.Fatal(err)
//	}
//	defer client.Close()
//	err = client.PutUnit(ctx, api.Unit{
//		Name:         "hello.service",
//		DesiredState: registry.Launched,
//		Options:      []api.Option{{Section: "Service", Name: "ExecStart", Value: "/usr/bin/hello"}},
//	})
//	units, err := client.Units(ctx)
//
// [Client.FollowStatus] yields the status after each change, and [Client.WaitForStatus] waits for a
// condition on it. All other waits build on that. Package deploy applies a whole folder of units.
//
// While the store is unreachable, does not respond or has no quorum, each request that needs it
// fails with status 503. A write may still have taken effect.
//
// A [Server] gives access to a registry.Registry. It has no state of its own, so every
// machine can run one. It is an http.Handler, and [Server.Serve] runs it with timeouts on a
// listener.
//
// Users of the API can run any command as root on all machines, unless [WithCaller] gives them a lower [Role].
// Serve it on a Unix socket and restrict access with the file mode of the socket. Each change is an event with its author.
//
// docs/api.md lists the routes, and docs/fleet.md the differences from fleet 1.0.
package api
