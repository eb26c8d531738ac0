package raftstore

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/strakeproject/strake/raftstore/internal/durable"
)

func TestLeftoversGoAndTheStateStays(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"incoming", "outgoing-backup", "outgoing-1f", "state", "state-2-7", "log"} {
		if err := os.MkdirAll(filepath.Join(dir, name, "below"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if err := (plumbing{}).RemoveLeftovers(dir); err != nil {
		t.Fatal(err)
	}
	left, err := durable.OS().List(dir)
	if want := []string{"log", "state", "state-2-7"}; err != nil || !slices.Equal(left, want) {
		t.Errorf("left: %q, %v, want %q", left, err, want)
	}
	if err := (plumbing{}).RemoveLeftovers(filepath.Join(dir, "none")); err != nil {
		t.Errorf("without a member: %v", err)
	}
}
