package deploy_test

import (
	"runtime/debug"
	"testing"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(800) // the simulations make much garbage on a small heap
	m.Run()
}
