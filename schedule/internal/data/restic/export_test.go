//go:build linux

package restic

import "time"

// WithSilence returns the repository with another limit for a stalled connection.
func (r Repository) WithSilence(limit time.Duration) Repository {
	r.silence = limit
	return r
}
