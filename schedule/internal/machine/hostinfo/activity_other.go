//go:build !linux

package hostinfo

import (
	"errors"

	"github.com/strakeproject/strake/schedule/internal/machine/activity"
)

// Activity fails with errors.ErrUnsupported.
func Activity(string) (activity.Sample, error) { return activity.Sample{}, errors.ErrUnsupported }
