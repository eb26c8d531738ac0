package raftstore_test

import (
	"flag"
	"testing"
)

func TestMain(m *testing.M) {
	// The random checks mostly wait for the disk. The command line overrides the number.
	if err := flag.Set("rapid.checks", "30"); err != nil {
		panic(err)
	}
	m.Run()
}
