package quadlet

import (
	"sync"
	"testing"
)

// Supply compiles a unit while Load compiles another one, and both write the files that all units share.
func TestOverlappingWritesOfASharedFileSucceed(t *testing.T) {
	r := &Runner{cfg: Config{Dir: t.TempDir()}}
	var writers sync.WaitGroup
	for range 8 {
		writers.Go(func() {
			for range 200 {
				if _, err := r.overrideSettings(); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	writers.Wait()
}
