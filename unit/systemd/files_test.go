//go:build linux

package systemd

import (
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
)

// The units of one machine renew their leases at the same time.
func TestOverlappingWritesInOneFolderKeepTheirOwnContent(t *testing.T) {
	dir := t.TempDir()
	var writers sync.WaitGroup
	for i := range 8 {
		writers.Go(func() {
			name := fmt.Sprint("unit", i)
			for range 200 {
				err := writeFile(filepath.Join(dir, name), name)
				got, _ := os.ReadFile(filepath.Join(dir, name))
				if err != nil || string(got) != name {
					t.Errorf("got %q and %v, want %q", got, err, name)
					return
				}
			}
		})
	}
	writers.Wait()
}
