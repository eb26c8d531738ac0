//go:build linux

package filelock_test

import (
	"errors"
	"os"
	"syscall"
	"testing"

	"github.com/strakeproject/strake/internal/filelock"
)

func TestTheLockEndsWithCloseAlsoIfAChildHasTheDescriptor(t *testing.T) {
	dir := t.TempDir()
	first, err := filelock.Open(dir, os.O_RDONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	inherited, err := syscall.Dup(int(first.Fd())) // as fork does
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Close(inherited)
	if _, err := filelock.Open(dir, os.O_RDONLY, 0); !errors.Is(err, filelock.ErrLocked) {
		t.Errorf("second Open: got %v, want %v", err, filelock.ErrLocked)
	}
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	second, err := filelock.Open(dir, os.O_RDONLY, 0)
	if err != nil {
		t.Fatalf("Open after Close: %v", err)
	}
	if err := second.Close(); err != nil {
		t.Error(err)
	}
}
