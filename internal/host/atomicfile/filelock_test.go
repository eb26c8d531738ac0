//go:build linux

package atomicfile_test

import (
	"errors"
	"os"
	"syscall"
	"testing"

	"github.com/strakeproject/strake/internal/host/atomicfile"
)

func TestTheLockEndsWithCloseAlsoIfAChildHasTheDescriptor(t *testing.T) {
	dir := t.TempDir()
	first, err := atomicfile.Lock(dir, os.O_RDONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	inherited, err := syscall.Dup(int(first.Fd())) // as fork does
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Close(inherited)
	if _, err := atomicfile.Lock(dir, os.O_RDONLY, 0); !errors.Is(err, atomicfile.ErrLocked) {
		t.Errorf("second Lock: got %v, want %v", err, atomicfile.ErrLocked)
	}
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	second, err := atomicfile.Lock(dir, os.O_RDONLY, 0)
	if err != nil {
		t.Fatalf("Open after Close: %v", err)
	}
	if err := second.Close(); err != nil {
		t.Error(err)
	}
}
