//go:build unix

package cloudconfig

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"syscall"
	"time"
)

// ownerOf returns the owner of a file, or -1 if the file system does not report it.
func ownerOf(info fs.FileInfo) (uid, gid int) {
	if stat, ok := info.Sys().(*syscall.Stat_t); ok {
		return int(stat.Uid), int(stat.Gid)
	}
	return -1, -1
}

// isNotDirectory reports whether an operation failed because a parent in the path is not a
// directory.
func isNotDirectory(err error) bool { return errors.Is(err, syscall.ENOTDIR) }

// accountLocks matches the lock files of useradd and similar programs, and their temporary
// files.
var accountLocks = regexp.MustCompile(`^(passwd|group|shadow|gshadow|subuid|subgid)\.(lock|[0-9]+)$`)

// unlockAccounts removes lock files that a killed useradd left behind. useradd itself detects a
// stale lock file by the PID in it, but after a reboot another process often has that PID.
//
// To avoid removing the files of a running useradd, unlockAccounts first takes the fcntl lock on
// /etc/.pwd.lock, which useradd holds while it runs. Like useradd, it waits up to 15 seconds.
func unlockAccounts(ctx context.Context, root *os.Root) error {
	entries, err := fs.ReadDir(root.FS(), "etc")
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	entries = slices.DeleteFunc(entries, func(e fs.DirEntry) bool { return !accountLocks.MatchString(e.Name()) })
	if len(entries) == 0 {
		return nil
	}
	f, err := root.OpenFile("etc/.pwd.lock", os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	locked := make(chan error, 1)
	go func() {
		lock := syscall.Flock_t{Type: syscall.F_WRLCK, Whence: io.SeekStart}
		locked <- syscall.FcntlFlock(f.Fd(), syscall.F_SETLKW, &lock)
	}()
	select {
	case err := <-locked:
		defer f.Close() // releases the lock
		if err != nil {
			return err
		}
	case <-ctx.Done(): // the goroutine still uses f
		return errors.New("timeout: another program holds the lock of /etc/.pwd.lock")
	}
	var errs []error
	for _, e := range entries {
		if err := root.Remove("etc/" + e.Name()); err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
