package quadlet

import (
	"context"
	"os"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/container/podmanhost"
)

// podmanBeat is the time between two tests of a Podman whose calls succeed. An idle machine makes no call.
// Podman writes to the disk even for a list, so the test is skipped while podmanhost.Files stays the same.
const podmanBeat = 5 * time.Minute

// podmanTrouble tells a Podman that fails from a call that fails.
type podmanTrouble struct {
	mu        sync.Mutex
	suspected bool      // a call has failed since the last test that has passed
	testing   bool      // a test is running
	err       error     // of the first failed test in a row
	next      time.Time // of the next regular test
	files     string    // podmanFiles after the last test
}

// note takes the result of a call that has used Podman.
func (t *podmanTrouble) note(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.suspected = t.suspected || err != nil
}

// PodmanErr returns an error while Podman cannot even list its containers. It does not wait. After a failed call
// of Podman, and every five minutes, it starts this test in the background, so call it regularly.
func (r plumbing) PodmanErr(ctx context.Context) error {
	t := &r.trouble
	t.mu.Lock()
	defer t.mu.Unlock()
	isDue := false
	if now := time.Now(); now.After(t.next) {
		_, missing := os.Stat(r.cfg.Generator)
		isDue, t.next = !t.next.IsZero() && missing == nil, now.Add(podmanBeat)
	}
	if (t.suspected || isDue) && !t.testing {
		t.testing = true
		suspected, files := t.suspected, t.files
		go func() {
			var err error
			if suspected || files != podmanhost.Files() {
				_, err = listContainers(context.WithoutCancel(ctx)) // it has a time limit
				files = podmanhost.Files()
			}
			t.mu.Lock()
			defer t.mu.Unlock()
			t.testing, t.suspected, t.files = false, err != nil, files
			if err == nil || t.err == nil {
				t.err = err
			}
		}()
	}
	return t.err
}
