package quadlet

import (
	"context"
	"os"
	"sync"
	"time"
)

// podmanBeat is the time between two tests of a Podman whose calls succeed. An idle machine makes no call.
const podmanBeat = 5 * time.Minute

// podmanTrouble tells a Podman that fails from a call that fails.
type podmanTrouble struct {
	mu        sync.Mutex
	suspected bool      // a call has failed since the last test that has passed
	testing   bool      // a test is running
	err       error     // of the first failed test in a row
	next      time.Time // of the next regular test
}

// note takes the result of a call that has used Podman.
func (t *podmanTrouble) note(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.suspected = t.suspected || err != nil
}

// PodmanErr returns an error while Podman cannot even list its containers. It does not wait. After a failed call
// of Podman, and every five minutes, it starts this test in the background, so call it regularly.
func (r *Runner) PodmanErr(ctx context.Context) error {
	t := &r.trouble
	t.mu.Lock()
	defer t.mu.Unlock()
	if now := time.Now(); now.After(t.next) {
		_, missing := os.Stat(r.cfg.Generator)
		t.suspected, t.next = t.suspected || !t.next.IsZero() && missing == nil, now.Add(podmanBeat)
	}
	if t.suspected && !t.testing {
		t.testing = true
		go func() {
			_, err := listContainers(context.WithoutCancel(ctx)) // it has a time limit
			t.mu.Lock()
			defer t.mu.Unlock()
			t.testing, t.suspected = false, err != nil
			if err == nil || t.err == nil {
				t.err = err
			}
		}()
	}
	return t.err
}
