package raftstore_test

import (
	"errors"
	"flag"
	"testing"
)

func TestMain(m *testing.M) {
	// The parallel tests and the random checks mostly wait for the disk. The command line overrides
	// both flags.
	if err := errors.Join(flag.Set("test.parallel", "8"), flag.Set("rapid.checks", "30")); err != nil {
		panic(err)
	}
	m.Run()
}
