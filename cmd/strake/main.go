// Command strake runs the whole stack in one process: store, scheduler, overlay network, reboot
// coordinator, DNS and web page.
//
//	strake up                     # on the first machine; prints the line for the others
//	strake join ADDRESS TOKEN     # on each other machine
//	fleetctl start web.service
//	strake status
//
// The file /etc/strake.yaml is optional. Called by the name of another program of this module, such as
// etcdctl, strake is that program. The manual begins at docs/tutorial.md.
//
// The exit status is 2 for an invalid command line, and 1 for other errors.
package main

import "github.com/strakeproject/strake/cmd/internal/strake"

func main() { strake.Main() }
