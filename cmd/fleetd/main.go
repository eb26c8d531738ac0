// Command fleetd makes this machine a part of a cluster that runs systemd units. It starts the
// units that the cluster schedules to the machine, takes part in the election of the scheduler,
// and serves the API for fleetctl.
//
//	fleetd --etcd-servers=http://10.0.0.1:2379 --metadata=disk=ssd
//
// # Settings
//
// Each flag can also be set by an environment variable (FLEET_AGENT_TTL for --agent-ttl) or in the
// file /etc/fleet/fleet.conf (agent_ttl=30s). A flag overrides the variable, and the variable
// overrides the file.
//
// # Signals
//
// After SIGHUP, fleetd reads the file again. The units keep running. If the file has a mistake, fleetd
// logs it and continues with the old settings. After SIGUSR1, fleetd prints the states of its units to
// stdout as JSON.
//
// # API
//
// fleetd listens on the sockets that systemd passes to it, or else on /run/fleet.sock. Everybody
// who may write to the socket controls the units of the cluster, and so has the rights of root on
// all machines.
//
// # Start and stop
//
// The units keep running when fleetd ends. A new fleetd continues with them. If none starts within
// --agent-ttl, the cluster starts the units on other machines. With --stop-units-on-exit, fleetd
// stops the units instead, and the cluster starts them on other machines at once.
//
// The exit status is 0 after SIGTERM or SIGINT, 2 for an invalid flag and 1 for other errors.
// systemd is notified when fleetd has started, even if etcd is not reachable yet.
package main

import "github.com/strakeproject/strake/cmd/internal/fleetd"

func main() { fleetd.Main() }
