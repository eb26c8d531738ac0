package wait

import (
	"context"
	"time"
)

// Sleep waits until d has passed or ctx has ended. It returns the error of ctx.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err()
}

// Notify wakes the receiver of a channel with capacity 1. It does nothing if the channel is full.
func Notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
