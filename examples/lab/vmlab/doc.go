// Package vmlab tests the operating system on virtual machines. The tests build four versions with
// examples/os/build, and boot them in QEMU under software emulation, in network namespaces of their own.
//
// They need root, take more than an hour, and have the build tag "vm". Run them with ".ci/run vm".
package vmlab
