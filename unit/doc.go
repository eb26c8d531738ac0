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
// [ParseOptions] reads the [X-Fleet] section into [Options]. docs/options.md has the syntax
// and the default of each option.
//
// # Quadlet files
//
// Podman's Quadlet files, such as web.container and shop.pod, are units, too. Package
// unit/quadlet runs them. Some of their options get a default from the sections of Podman,
// for example Ports= from PublishPort=.
//
// A unit file can contain other files that it needs on its machine, for example
// an environment file. See [File.WithFiles].
//
// # Stability
//
// This package is stable: later versions only add to its API. The README lists the other stable packages.
package unit
