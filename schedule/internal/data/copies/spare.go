//go:build linux

package copies

import (
	"context"
	"errors"
	"net/url"

	"github.com/strakeproject/strake/internal/net/silence"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/record"
)

// This file has the rules for a default copy, which no user has asked for. It takes only the spare room of its holder,
// and goes when the holder needs that room.

// retryRoom is by how much the spare room must grow before a copy that did not fit is tried again.
const retryRoom = 1 << 30

var errNoSpareRoom = errors.New("the machine has no room to spare")

// pullIntoSpareRoom is pull for a default copy.
func (k *Keeper) pullIntoSpareRoom(ctx context.Context, g record.VolumeGroup) error {
	spare := k.Disk.Spare()
	var tooSmall int64
	k.with(g.ID, func(l *local) { tooSmall = l.tooSmall })
	if spare < 0 || tooSmall > 0 && spare < tooSmall+retryRoom {
		return errNoSpareRoom
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	check := func(int64) {
		if k.Disk.Spare() < 0 {
			cancel(errNoSpareRoom)
		}
	}
	err := k.pull(ctx, g.ID, false, check, func(string) error { return nil })
	if !errors.Is(context.Cause(ctx), errNoSpareRoom) {
		spare = 0
	} else if err != nil {
		err = errNoSpareRoom
	}
	k.with(g.ID, func(l *local) { l.tooSmall = spare })
	return err
}

// startsAnew reports whether the source gives up the snapshot on which a holder builds. A full pool does that for a
// default copy that is behind.
func (k *Keeper) startsAnew(g record.VolumeGroup, holder string) bool {
	h := g.Holder(holder)
	return g.Auto && g.Machine == k.self && h != nil && h.Behind && k.lastHealth().isFull
}

// giveUpCopy deletes a default copy. The source must first prove that it has the data.
func (k *Keeper) giveUpCopy(ctx context.Context, seen record.VolumeGroup) error {
	if _, err := k.ask(ctx, seen.Machine, silence.Limit, url.Values{"group": {seen.ID}, "take": {"1"}}); err != nil {
		return err
	}
	return k.current(ctx, seen.ID, func(g record.VolumeGroup) error {
		if g.Epoch != seen.Epoch || !g.Auto {
			return nil
		}
		moves, err := k.Registry.Moves(ctx)
		if err != nil || (sweep{g: g, moves: moves}).isMoving("") {
			return err
		}
		all, err := k.list(ctx, g.ID)
		if err != nil {
			return err
		}
		if err := k.update(ctx, g, func(g *record.VolumeGroup) { transition.CopyLost(g, k.self, errNoSpareRoom.Error()) }); err != nil {
			return err
		}
		for name, s := range all {
			if s.kind == "snap" && s.epoch == g.Epoch {
				err = errors.Join(err, k.Disk.Delete(ctx, name))
			}
		}
		return err
	})
}
