package raftstore_test

import "testing"

func TestStopEndsTheNode(t *testing.T) {
	n, _ := wired(t)
	err := n.Stop(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	select {
	case <-n.Done():
	default:
		t.Error("the node runs after Stop")
	}
}
