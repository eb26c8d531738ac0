package errkind

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"net"
)

// This file decides whether a request that got no response may be sent again.

// IsUnsent reports whether a request has failed before it had a connection.
func IsUnsent(err error) bool {
	failed, isNetwork := errors.AsType[*net.OpError](err)
	return isNetwork && failed.Op == "dial"
}

// MarkIfSafe makes the error of a connection match ErrUnavailable, if a retry can help and does no harm.
func MarkIfSafe(err error, isIdempotent bool) error {
	if isTransient(err) && (isIdempotent || IsUnsent(err)) {
		return Unavailable(err)
	}
	return err
}

func isTransient(err error) bool {
	if errors.Is(err, context.Canceled) || errors.Is(err, fs.ErrPermission) {
		return false
	}
	if failed, isNetwork := errors.AsType[*net.OpError](err); isNetwork {
		return failed.Op != "remote error" // an alert of TLS: the server refuses the certificate
	}
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, context.DeadlineExceeded)
}
