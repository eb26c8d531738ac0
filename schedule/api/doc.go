// Package api implements version 1 of fleet's HTTP API, as a client and a server:
//
//	client, err := api.NewClient(api.ClientConfig{Endpoint: url}) // such as unix:///var/run/fleet.sock
//	if err != nil {
//		log.Fatal(err)
//	}
//	defer client.Close()
//	units, err := client.Units(ctx)
//
// [Client.FollowStatus] yields the status after each change, and [Client.WaitForStatus] waits for a
// condition on it. All other waits build on that.
//
// A [Server] gives access to a registry.Registry. It has no state of its own, so every
// machine can run one. It is an http.Handler, and [Server.Serve] runs it with timeouts on a
// listener.
//
// Users of the API can run any command as root on all machines, unless [WithCaller] gives them a lower [Role].
// Serve it on a Unix socket and restrict access with the file mode of the socket. Each change is an event with its author.
//
//	/fleet/v1/units                GET
//	/fleet/v1/units/NAME           GET, PUT, DELETE
//	/fleet/v1/units/NAME/exec      POST: run a command in the unit
//	/fleet/v1/units/NAME/explain   GET: why the unit is on its machine, or has none
//	/fleet/v1/units/NAME/journal   GET: log lines of the unit, one JSON object a line
//	/fleet/v1/units/NAME/rollout   GET: last rollout of the unit; POST: roll out its previous file
//	/fleet/v1/units/NAME/start     POST: start a launched unit where it has stopped or failed
//	/fleet/v1/status               GET: verdicts on all units; with ?follow=true again after each change
//	/fleet/v1/volumes              GET: machines with data; DELETE ?name=&machineID=: forget a record
//	/fleet/v1/hold                 PUT, DELETE {"units": [NAME]}: changes in between take effect together
//	/fleet/v1/rollouts             GET: last rollout of each unit
//	/fleet/v1/state                GET
//	/fleet/v1/state/NAME           GET
//	/fleet/v1/machines             GET, PATCH
//	/fleet/v1/machines/ID/state    GET, PUT: cordon or drain a machine; its units and the progress of its drain
//	/fleet/v1/rebalance            GET, POST: move units for a better use of machines
//	/fleet/v1/secrets              GET: names of the secrets
//	/fleet/v1/secrets/NAME         PUT {"value": BASE64}, DELETE
//	/fleet/v1/secrets/NAME/check   POST {"value": BASE64}: compare it with the secret
//	/fleet/v1/discovery            GET
//	/metrics                       GET, if ServerConfig.Metrics is set
//
// The paths also work below /v1-alpha instead of /fleet/v1.
//
// Requests, responses and error texts are those of fleet 1.0. The paths explain, journal,
// start, status, volumes, hold,
// rollout, rollouts, rebalance, secrets and machines/ID/state are additions. If a PUT with the desired
// state launched changes the file of a launched unit, the engine rolls the file out, and the
// status is 202. A PUT without a desired state replaces the file without a rollout, and the unit
// keeps its desired state. Only for the Go client of fleet 1.0, the unit becomes inactive: its fleetctl
// waits for that.
//
// While the store is unreachable, does not respond or has no quorum, each request that needs it
// fails with status 503. A write may still have taken effect.
//
// The server also differs where fleet 1.0 has a bug: the state of an unknown unit is a
// 404, and every write checks the unit's options and desired state.
package api
