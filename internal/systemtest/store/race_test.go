//go:build linux && race

package store_test

// buildFlags are the flags for building the programs.
var buildFlags = []string{"-race"}

// minParallel is the minimum number of parallel scenarios, even with fewer CPUs. With the race
// detector, more scenarios would exceed their time limits.
const minParallel = 2

// slowdown multiplies all time limits.
const slowdown = 3
