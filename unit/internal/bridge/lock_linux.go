package bridge

import (
	"context"
	"os"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/wait"
)

// lockFile takes a lock of fcntl(2), as Podman does. Close releases it.
func lockFile(ctx context.Context, path string) (*os.File, error) {
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return nil, err
	}
	err = wait.Until(ctx, func() error {
		return unix.FcntlFlock(file.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK})
	})
	if err != nil {
		file.Close()
		return nil, err
	}
	return file, nil
}
