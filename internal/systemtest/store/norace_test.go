//go:build linux && !race

package store_test

// buildFlags are the flags for building the programs. The linker is faster without debug information.
var buildFlags = []string{"-ldflags=-w"}

// minParallel is the minimum number of parallel scenarios, even with fewer CPUs.
const minParallel = 6

// slowdown multiplies all time limits.
const slowdown = 1
