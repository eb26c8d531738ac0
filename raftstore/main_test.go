package raftstore_test

import (
	"flag"
	"testing"
)

func TestMain(m *testing.M) {
	// The parallel tests have fake clocks or none, and mostly wait for the disk. The command line
	// overrides this.
	if err := flag.Set("test.parallel", "8"); err != nil {
		panic(err)
	}
	m.Run()
}
