// Package tunnel reaches a cluster through SSH, for example from a laptop. [Dial] logs in to a machine m,
// and [Client.API] returns a client of the fleetd there:
//
//	conn, err := tunnel.Dial(ctx, m.address, tunnel.Config{
//		KeyFiles: []string{m.keyFile},
//	})
//	defer conn.Close()
//	client, err := conn.API(api.ClientConfig{Endpoint: m.endpoint}) // such as unix:///var/run/fleet.sock
//	defer client.Close()
//	units, err := client.Units(ctx)
//
// [Client.Run] runs a command.
//
// The private keys come from an SSH agent and from files. As in fleet 1.0, the keys of hosts are in a separate
// file in OpenSSH's format, see [KnownHosts]. By default, Dial accepts only the hosts that fleetctl knows.
package tunnel
