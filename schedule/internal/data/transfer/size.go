//go:build linux

package transfer

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/strakeproject/strake/schedule/internal/data/filetree"
	"github.com/strakeproject/strake/unit"
)

// Measure returns the number of bytes in a volume outside the pool.
func (p Pooled) Measure(ctx context.Context, v unit.Volume) (int64, error) {
	path, _, err := p.Copier.inspect(ctx, v)
	if err != nil {
		return 0, err
	}
	return filetree.Size(ctx, path)
}

// MeasureIn is Measure for a volume in a subvolume. For the empty name, it counts all volumes.
func (p Pooled) MeasureIn(ctx context.Context, name, volume string) (int64, error) {
	volumes := []unit.Volume{{Name: volume}}
	if volume == "" {
		var err error
		if volumes, err = p.Volumes(name); err != nil {
			return 0, err
		}
	}
	var paths []string
	for _, v := range volumes {
		path, _, err := p.pathOf(name, v.Name)
		if err != nil {
			return 0, err
		}
		paths = append(paths, path)
	}
	return sizeOfAll(ctx, paths)
}

// MeasureFormer is Measure for the files that have been set aside in the place of a volume.
func (p Pooled) MeasureFormer(ctx context.Context, v unit.Volume) (int64, error) {
	paths, err := p.formerPaths(ctx, v)
	if err != nil {
		return 0, err
	}
	return sizeOfAll(ctx, paths)
}

func sizeOfAll(ctx context.Context, paths []string) (sum int64, _ error) {
	for _, path := range paths {
		bytes, err := filetree.Size(ctx, path)
		if err != nil {
			return 0, err
		}
		sum += bytes
	}
	return sum, nil
}

// roots returns the paths that belong to a volume as a whole. A link is not resolved.
func (p Pooled) roots(ctx context.Context, v unit.Volume) ([]string, error) {
	path, err := p.Runner.VolumePath(ctx, v)
	switch state, isState := strings.CutPrefix(v.Name, "/var/lib/"); {
	case err != nil:
		return nil, err
	case isPodmans(v):
		return []string{filepath.Dir(path)}, nil
	case isState:
		return []string{path, privateDir + state}, nil
	}
	return []string{path}, nil
}

var keptSuffix = regexp.MustCompile(`^\.(kept-\d+|before-pool)$`)

// formerPaths returns the results of setAside and SetOriginalAside for a volume.
func (p Pooled) formerPaths(ctx context.Context, v unit.Volume) (all []string, _ error) {
	paths, err := p.roots(ctx, v)
	if err != nil {
		return nil, err
	}
	if isPodmans(v) {
		paths = append(paths, filepath.Join(paths[0], dataName))
	}
	for _, path := range paths {
		entries, _ := os.ReadDir(filepath.Dir(path)) // the machine may never have had the volume
		for _, e := range entries {
			if suffix, ok := strings.CutPrefix(e.Name(), filepath.Base(path)); ok && keptSuffix.MatchString(suffix) {
				all = append(all, path+suffix)
			}
		}
	}
	return all, nil
}
