//go:build linux

package parts

import (
	"context"
	"errors"

	"github.com/strakeproject/strake/unit"
)

// Usage implements [unit.Meter] for the units on this machine. It needs no store. If Config.Runner is no
// Meter, the error is [errors.ErrUnsupported].
func (f *Set) Usage(ctx context.Context) (map[string]unit.Usage, error) {
	if meter, ok := f.cfg.Runner.(unit.Meter); ok {
		return meter.Usage(ctx)
	}
	return nil, errors.ErrUnsupported
}
