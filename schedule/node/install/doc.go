// Package install puts the running program on a host with systemd, and replaces it in an upgrade. It does this work
// for the command strake, and needs Linux and root.
//
// Call [Check], create the node with node.Init in [StateDir], and then call [Install], as its Example does.
//
// Install copies the program to /usr/bin/strake, or to another place if that is read-only, and starts
// strake.service. The service and the upgrade call the program with these arguments:
//
//	daemon                  run the node in StateDir, with a Program as its node.Config.Program
//	config [--level=N]      call CheckCandidate, check the settings, and fail if N is above kv.MaxLevel
//	try-version             call Judge
//	try-version --repair    call Repair
package install
