//go:build !linux

package bridge

import (
	"context"
	"errors"
	"os"
)

func lockFile(context.Context, string) (*os.File, error) { return nil, errors.ErrUnsupported }
