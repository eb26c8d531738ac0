//go:build !linux

package author

import (
	"errors"
	"net"
)

func credentials(*net.UnixConn) (pid, uid int, err error) { return 0, 0, errors.ErrUnsupported }
