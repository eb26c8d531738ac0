//go:build linux

package node

import "time"

// WithCatchUpTime returns a copy of c whose Status waits only that long for current states.
func WithCatchUpTime(c *Client, limit time.Duration) *Client {
	changed := *c
	changed.catchUpTime = limit
	return &changed
}
