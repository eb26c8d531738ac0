package wait

import (
	"context"
	"errors"
	"fmt"
)

// GiveUp returns the error of a wait whose context has ended, with the last reason for the wait. That may be nil.
// The result matches only the error of the context, unless the reason already does.
func GiveUp(ctx context.Context, reason error) error {
	switch {
	case reason == nil:
		return ctx.Err()
	case errors.Is(reason, ctx.Err()):
		return reason
	}
	return fmt.Errorf("%w: %v", ctx.Err(), reason)
}
