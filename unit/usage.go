package unit

import (
	"context"
	"time"
)

// Meter is a Runner that knows how much CPU and memory its units use.
type Meter interface {
	// Usage returns the usage of the running units, by name. It leaves out a unit that it cannot
	// measure. It starts no process and sends no request to the init system.
	Usage(ctx context.Context) (map[string]Usage, error)
}

// Usage is what all processes of a unit use.
type Usage struct {
	// CPU is the processor time since the start of the unit. It can fall if the unit restarts.
	CPU time.Duration
	// Memory is in bytes.
	Memory int64
}

// Add returns the sum of two usages.
func (u Usage) Add(other Usage) Usage { return Usage{u.CPU + other.CPU, u.Memory + other.Memory} }
