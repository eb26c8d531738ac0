package state

import (
	"context"
	"sync/atomic"
)

type reclaimer struct {
	closing    context.Context // ends before the database closes
	beginClose context.CancelFunc
	freed      atomic.Int64 // sum of Batch.Freed since the last Reclaim began
	reclaiming atomic.Bool  // noteFreed has a goroutine
}

// Reclaim rewrites the files of the database, so that deleted records take no space. Writes go on meanwhile.
func (db *DB) Reclaim(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(db.closing, cancel)()
	db.freed.Store(0)
	if err := db.flush(ctx); err != nil { // Compact would miss the level of the new file
		return err
	}
	return db.failure.or(db.Compact(ctx, []byte{0}, []byte{0xff}, true))
}

// minReclaim is the least garbage for which the database rewrites its files at once. minReclaimAtFlush is
// enough at a Flush, which is rare.
const minReclaim, minReclaimAtFlush = 32 << 20, 1 << 20

// noteFreed calls Reclaim in the background if a quarter of the files is garbage. Pebble frees space only
// while further writes come, so an idle store would keep it.
func (db *DB) noteFreed(bytes, least int64) {
	if db.freed.Add(bytes) < least || db.reclaiming.Swap(true) {
		return
	}
	db.goUser(func() {
		for db.closing.Err() == nil {
			seen := db.freed.Load()
			if seen >= max(least, int64(db.Metrics().DiskSpaceUsage()/4)) {
				if err := db.Reclaim(db.closing); err != nil && db.closing.Err() == nil {
					db.failure.log.Warn("state: failed to free the space of deleted keys", "err", err)
				}
				least = minReclaim
				continue
			}
			db.reclaiming.Store(false)
			if db.freed.Load() == seen || db.reclaiming.Swap(true) { // else a call has found the flag set
				return
			}
		}
	})
}
