//go:build linux

package filetree

import (
	"context"
	"errors"
	"io/fs"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Size returns the bytes in the regular files of a tree, without their holes. Unlike Measure, it lets a program delete
// files meanwhile, and leaves out other file systems.
func Size(ctx context.Context, root string) (bytes int64, _ error) {
	var top unix.Stat_t
	if err := unix.Lstat(root, &top); err != nil {
		return 0, &fs.PathError{Op: "lstat", Path: root, Err: err}
	}
	isCounted := map[uint64]bool{} // by inode, for hard links
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		var st unix.Stat_t
		if err == nil {
			err = unix.Lstat(path, &st)
		}
		switch {
		case errors.Is(err, fs.ErrNotExist):
		case err != nil:
			return err
		case d.IsDir() && st.Dev != top.Dev:
			return fs.SkipDir
		case d.Type().IsRegular() && !isCounted[st.Ino]:
			bytes += min(st.Size, st.Blocks*512)
			if st.Nlink > 1 {
				isCounted[st.Ino] = true
			}
		}
		return ctx.Err()
	})
	return bytes, err
}
