//go:build linux

package transfer

import (
	"context"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/unit"
)

// This file keeps the original of a volume: the files that Adopt has copied into the pool.

const originalSuffix = ".before-pool"

// SetOriginalAside renames the files in the place of a volume to PATH.before-pool. Call it when the copy of Adopt counts.
func (p Pooled) SetOriginalAside(ctx context.Context, v unit.Volume) error {
	place, err := p.place(ctx, manifest{Volume: v})
	if err != nil {
		return err
	}
	root := rootOf(v, place)
	entries, errFolder := os.ReadDir(place)
	isFolder := errFolder == nil
	isEmpty := !exists(place) || isEmptyFile(place) || isFolder && len(entries) == 0
	if isEmpty || p.isAttached(v, place) || exists(root+originalSuffix) { // Attach sets other files aside
		return nil
	}
	if err := os.Rename(root, root+originalSuffix); err != nil {
		return err
	}
	return makeMountPoint(place, isFolder) // a link may lead to the place
}

func (p Pooled) originalOf(ctx context.Context, v unit.Volume) (string, error) {
	place, err := p.place(ctx, manifest{Volume: v})
	return rootOf(v, place) + originalSuffix, err
}

// Original returns the time of SetOriginalAside, or the zero time if a volume has no original.
func (p Pooled) Original(ctx context.Context, v unit.Volume) (time.Time, error) {
	path, err := p.originalOf(ctx, v)
	var s unix.Stat_t
	if err != nil || unix.Lstat(path, &s) != nil {
		return time.Time{}, err
	}
	return time.Unix(s.Ctim.Unix()), nil
}

// DeleteOriginal deletes the result of SetOriginalAside.
func (p Pooled) DeleteOriginal(ctx context.Context, v unit.Volume) error {
	path, err := p.originalOf(ctx, v)
	if err != nil {
		return err
	}
	return removeTree(path)
}
