//go:build linux

package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"

	"github.com/strakeproject/strake/schedule/internal/data/filetree"
	"github.com/strakeproject/strake/schedule/internal/data/pool"
	"github.com/strakeproject/strake/unit"
)

const (
	// maxAutoSize bounds the time for which Pool=auto stops a unit.
	maxAutoSize = 10 << 30
	// minAutoRoom is the room that the pool and its disk should keep.
	minAutoRoom = 4 << 30
)

// Accept is MakeRoom for volumes that could also stay in place. It refuses them if the pool would serve them worse.
func (p Pooled) Accept(ctx context.Context, volumes []unit.Volume) error {
	if err := cmp.Or(p.Check(), p.CheckSpace()); err != nil {
		return err
	}
	var size, ownRoom int64
	for _, v := range volumes {
		place, err := p.place(ctx, manifest{Volume: v})
		if err != nil {
			return fmt.Errorf("volume %s: %w", v.Name, err)
		}
		usage, err := filetree.Measure(ctx, place)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("volume %s: %w", v.Name, err)
		}
		size += usage.Space(0)
		ownRoom = max(ownRoom, pool.FreeAt(place))
	}
	if err := judgeEntry(size, p.Room(), ownRoom); err != nil {
		return err
	}
	return p.MakeRoom(ctx, volumes)
}

// judgeEntry gets the size of the data, and the free bytes of the pool and of the disk that has the data now.
func judgeEntry(size, poolRoom, ownRoom int64) error {
	switch need := 3*size + minAutoRoom; { // snapshots keep old blocks, and the test of a backup restores all data
	case size > maxAutoSize:
		return fmt.Errorf("a copy of %d GiB would stop the units for long", size>>30)
	case poolRoom < need:
		return fmt.Errorf("the pool should have room for %d MiB, and has %d MiB", need>>20, max(0, poolRoom)>>20)
	case poolRoom < ownRoom/2:
		return fmt.Errorf("the disk of the volumes has %d GiB free, and the pool only %d GiB", ownRoom>>30, poolRoom>>30)
	}
	return nil
}
