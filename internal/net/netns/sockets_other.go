//go:build !linux

package netns

import (
	"context"
	"errors"
)

// Sockets needs Linux.
func (Namespace) Sockets(context.Context) ([]Socket, error) { return nil, errors.ErrUnsupported }
