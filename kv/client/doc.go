// Package client is a [kv.Store] over the etcd v2 HTTP API. It works with etcd 3.4 and with
// the server of this module.
//
//	c, err := client.New(client.Config{Endpoints: urls}) // such as http://10.0.0.1:2379
//	if err != nil {
//		log.Fatal(err)
//	}
//	defer c.Close()
//	_, err = c.Set(ctx, "/config/port", "80", kv.SetOptions{})
//
// The client sends all requests to one endpoint. If that endpoint fails, it switches to the
// next one. You can list the endpoints, look them up in DNS with [SRV], or get them from the
// cluster with [Client.Sync] and [Client.AutoSync]. Other methods manage members, users and
// roles.
//
// # Errors
//
// The client retries reads and watches on all endpoints. It retries a write only if the failed
// endpoint cannot have received it, unless Config.RepeatWrites is set. After a failed write:
//
//   - a [*kv.Error] with a code below 300 and an [*UnavailableError] mean that nothing has
//     changed, and a retry is safe;
//   - an error that matches [kv.ErrOutcomeUnknown] means that the write may have taken
//     place.
//
// The same rules apply to changes of members, users and roles. If the server refuses such a
// change, the error is a [*StatusError].
//
// # Watches
//
// A watch sends one long poll after the other. Each poll starts at the index after the last
// event. So no event is lost between polls, even if the client switches to another endpoint.
// A watch ends when its context ends. It fails with [kv.ErrHistoryCleared] if the next event
// is no longer in the history of the server.
//
// # Stability
//
// This package is stable: later versions only add to its API.
package client
