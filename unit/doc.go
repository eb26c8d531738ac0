// Package unit parses systemd unit files and their placement options. It also
// defines [Runner], the interface for running units on one machine.
//
//	f, err := unit.Parse([]byte("[Service]\nExecStart=/usr/bin/web\n[X-Fleet]\nConflicts=web@*.service\n"))
//	options, warnings, err := unit.ParseOptions("web@1.service", f)
//	fmt.Println(options.Conflicts, warnings, f.Hash())
//
// The package does no I/O, starts no goroutine and reads no clock. It works on
// every operating system. Package unit/systemd implements [Runner] with systemd, and
// package unit/process with child processes, without systemd and without root. Package unit/memory
// is for tests.
//
// # Files
//
// [Parse] reads the text of a unit file, and [NewFile] makes a file from a list
// of options. [File.String] returns the text in a normal form: sections are
// joined, and comments and blank lines between options are removed. Units are
// stored and printed in this form. [File.Hash] is the hash of this form.
//
// If a unit name comes from a user, check it with [CheckName].
//
// # Placement options
//
// [ParseOptions] reads the [X-Fleet] section. fleet 1.0 knows the options
// MachineID, MachineOf, MachineMetadata, Conflicts, Replaces and Global. The
// options below are new. fleet 1.0 ignores them with a warning.
//
//	Memory=SIZE Disk=SIZE CPU=N   resources to reserve: 512M, 1.5G; 0.25, 250m, 25%
//	Resources=NAME=N ...          other resources that machines declare: gpu=1
//	Ports=PORT[/udp] ...          ports to reserve; auto: the ports that a socket unit listens on
//	Ports=dynamic:N               N free ports to reserve; a service gets them as PORT0, PORT1, ...
//	Priority=N                    -1000 to 1000; higher priorities are placed first
//	Preemptible=no                do not move the unit to make room for other units
//	Movable=no                    do not move the unit when its machine is drained
//	Heal=no                       do not restart or move the unit when it fails
//	Spread=KEY[/KEY] [max-skew=N] spread the units of a group evenly, for example over zones
//	SpreadGroup=NAME              name of the group; default: all instances of the template
//	MaxPerMachine=N               at most N units of the group on one machine
//	SoftConflicts=PATTERN ...     avoid machines that run a matching unit, if possible
//	Require=CONDITION             condition on metadata: disk=ssd && !(zone in (a,b)) && cores>=8
//	Prefer=[WEIGHT] CONDITION     preferred condition; weight -100 to 100, default 50
//	Pin=first                     never leave the first machine
//	Data=./PATH:NAME              name of the data in a folder beside the file
//	Untie=PATTERN ...             units, volumes and networks that need not be on the same machine
//	Secrets=NAME ...              secrets of the cluster; a service reads $CREDENTIALS_DIRECTORY/NAME
//	HealthCheck=URL               the unit is healthy if an http or https URL returns a status 2xx
//	HealthCheck=COMMAND           the unit is healthy if the command succeeds; /bin/sh runs it on the machine
//
// These options are for the replacement of unit files. The cluster replaces the
// files of a group one after the other. If a unit is not healthy with its new file,
// the old file returns.
//
//	MaxUnavailable=N              replace N units of the group at the same time; default 1
//	HealthTimeout=2min            time for the unit to become healthy; without HealthCheck: active
//	HealthGrace=5s                time that the unit must then stay healthy, without a restart
//
// # Quadlet files
//
// Podman's Quadlet files, such as web.container and shop.pod, are units, too. Package
// unit/quadlet runs them. The options below have a default that comes from the
// sections of Podman:
//
//	Ports     PublishPort=
//	Memory    Memory=, for a pod the sum of its containers
//	Require   a version of Podman that knows this type of file
//	Pin       first, if a volume or directory of the host contains data that is only on
//	          one machine. Set Pin=no if the unit may move without its data.
//
// A unit file can contain other files that it needs on its machine, for example
// an environment file. See [File.WithFiles].
package unit
