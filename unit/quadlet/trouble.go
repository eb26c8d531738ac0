package quadlet

import (
	"context"
	"sync"
)

// podmanTrouble tells a Podman that fails from a call that fails. It costs nothing while all calls succeed.
type podmanTrouble struct {
	mu        sync.Mutex
	suspected bool  // a call has failed since the last test that has passed
	testing   bool  // a test is running
	err       error // of the first failed test in a row
}

// note takes the result of a call that has used Podman.
func (t *podmanTrouble) note(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.suspected = t.suspected || err != nil
}

// PodmanErr returns an error while Podman cannot even list its containers. It does not wait. After a failed call
// of Podman, it starts this test in the background, so call it regularly.
func (r *Runner) PodmanErr(ctx context.Context) error {
	t := &r.trouble
	t.mu.Lock()
	defer t.mu.Unlock()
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
