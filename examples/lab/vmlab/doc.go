// Package vmlab is empty. The tests of the operating system on virtual machines are in
// internal/systemtest/vm.
package vmlab
