// Package wait polls for a condition, paces regular work, and wakes goroutines.
package wait

import (
	"context"
	"time"
)

// Until repeats a check until it succeeds. If ctx ends, it returns the last error of the check.
func Until(ctx context.Context, check func() error) (last error) {
	for delay := 50 * time.Millisecond; ; delay = min(2*delay, 500*time.Millisecond) {
		if err := check(); err == nil {
			return nil
		} else if ctx.Err() == nil || last == nil {
			last = err
		}
		select {
		case <-ctx.Done():
			return last
		case <-time.After(delay):
		}
	}
}
