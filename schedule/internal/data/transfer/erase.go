//go:build linux

package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/unit"
)

// Erase deletes a volume at its place, with the files that moves, imports and restores have left beside it. It follows no
// link, enters no other file system, and leaves the pool alone. A missing volume is no error.
func (p Pooled) Erase(ctx context.Context, v unit.Volume) error {
	if err := checkName(v); err != nil {
		return err
	}
	if clean := strings.TrimPrefix(v.Name, "/"); !fs.ValidPath(clean) || clean == "." {
		return errors.New("its name leads to other files")
	}
	roots, errRoots := p.roots(ctx, v)
	former, errFormer := p.formerPaths(ctx, v)
	place, errPlace := p.place(ctx, manifest{Volume: v})
	if err := cmp.Or(errRoots, errFormer, errPlace); err != nil {
		return err
	}
	if err := cmp.Or(p.detach(v, place), p.Discard(ctx, v)); err != nil {
		return err
	}
	if err := p.Runner.RemoveVolume(ctx, v); err != nil { // Podman refuses it for a container that is none of ours
		return err
	}
	for _, path := range slices.Concat(roots, former, []string{incoming{path: roots[0]}.staging()}) {
		if err := removeTree(path); err != nil {
			return err
		}
	}
	if v.IsFolder() {
		dir := roots[0]
		for range strings.Count(v.Name, "/") {
			dir = filepath.Dir(dir)
			_ = unix.Rmdir(dir) // succeeds only if it is empty
		}
	}
	return nil
}

func removeTree(path string) error {
	parent, err := filepath.EvalSymlinks(filepath.Dir(path))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	real := filepath.Join(parent, filepath.Base(path))
	switch foreign, isOurs := mountsAt(real); {
	case systemFolder.MatchString(real):
		return fmt.Errorf("%s belongs to the system", real)
	case foreign != nil:
		return fmt.Errorf("%s is a mount point: unmount it", foreign[0])
	case isOurs:
		return fmt.Errorf("%s still shows the pool", real)
	}
	return os.RemoveAll(real)
}
