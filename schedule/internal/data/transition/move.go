package transition

import (
	"cmp"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// VolumesMoved takes the volumes of a move out of a group of its source. Their files become kept data.
func VolumesMoved(g *record.VolumeGroup, m record.Move) {
	if g.Machine == m.From {
		g.Volumes = slices.DeleteFunc(g.Volumes, func(v unit.Volume) bool { return m.Takes(v.Name) })
	}
}

// Switched begins the epoch that the target of a move has made.
func Switched(g *record.VolumeGroup, m record.Move, endpoint string, now time.Time) {
	g.Covered = append(g.Covered, epoch.Live(g.ID, m.Group.Epoch))
	switch m.Cause {
	case record.MoveRestore:
		goBack(g, m.Group)
	case record.MoveFailover:
		noteLoss(g, m, now)
		continueFrom(g, m)
	default:
		continueFrom(g, m)
	}
	g.Holders = slices.DeleteFunc(g.Holders, func(h record.Holder) bool { return h.Machine == m.To })
	for i, h := range g.Holders {
		g.Holders[i].Lacks = cmp.Or(h.Lacks, now)
	}
	g.Machine = m.To
	g.Endpoint = endpoint
	endEpoch(g)
	g.Epoch = m.Group.Epoch
	g.Fault = ""
	g.Outage = 0
	g.Latest = ""
	g.Stuck = ""
}

// continueFrom records that the next epoch has grown from a snapshot of this one. The old source becomes a holder.
// After a fail-over, it must first show that it has the snapshot.
func continueFrom(g *record.VolumeGroup, m record.Move) {
	if from := epoch.Of(m.Group.Snapshot); from != g.Epoch {
		isOfThatEpoch := func(name string) bool { return epoch.IsCopied(name) && epoch.Of(name) == from }
		uncover(g, max(0, slices.IndexFunc(g.Covered, isOfThatEpoch)))
	}
	g.Covered = append(g.Covered, m.Group.Snapshot)
	g.Holders = append(g.Holders, record.Holder{
		Machine:  m.From,
		Snapshot: m.Group.Snapshot,
		Time:     m.Group.Time,
		Filling:  m.IsRecovery(),
	})
}

// uncover records that the live data no longer continues the snapshots in Covered from an index on. A machine that
// still has one may have the last data of its epoch.
func uncover(g *record.VolumeGroup, from int) {
	left := g.Covered[from:]
	g.Covered = slices.Clone(g.Covered[:from])
	for _, name := range left {
		if epoch.IsCopied(name) {
			name = epoch.Live(g.ID, epoch.Of(name))
		}
		if !slices.Contains(g.Covered, name) {
			g.Covered = append(g.Covered, name)
		}
	}
}

// noteLoss reports the writes that a fail-over leaves on the old source.
func noteLoss(g *record.VolumeGroup, m record.Move, now time.Time) {
	g.Kept = append(g.Kept, record.KeptData{
		Name:      g.Epoch,
		Machine:   m.From,
		Volumes:   volumeNames(*g),
		Time:      now,
		LostAfter: m.Group.Time,
	})
}

// goBack records a restore. The copies no longer lead to the live data.
func goBack(g *record.VolumeGroup, restore record.GroupMove) {
	g.Covered = append(g.Covered, epoch.Live(g.ID, g.Epoch))
	uncover(g, 0)
	if restore.Undo != nil {
		g.Version = slices.DeleteFunc(slices.Clone(restore.Undo.Units), func(v record.UnitVersion) bool { return v.Hash == "" })
	}
	if restore.Undo != nil && restore.Undo.End != nil {
		g.Ended = &record.KeptData{Name: g.Epoch, Machine: g.Machine, End: restore.Undo.End}
	}
	if restore.Source != nil {
		g.Ended = &record.KeptData{Name: g.Epoch, Machine: g.Machine, ReplacedBy: restore.Source.Application}
	}
	for i, k := range g.Kept {
		if k.Update != nil {
			closed := *k.Update
			closed.Closed = true
			g.Kept[i].Update = &closed
		}
		if k.Name == restore.Kept { // the lost writes are back
			g.Kept[i].LostAfter = time.Time{}
		}
	}
	for i := range g.Holders {
		g.Holders[i].Filling = true
	}
}

// maxPastEpochs bounds VolumeGroup.PastEpochs.
const maxPastEpochs = 32

// endEpoch notes that the present epoch is older than the next one.
func endEpoch(g *record.VolumeGroup) {
	all := append(slices.Clone(g.PastEpochs), g.Epoch)
	g.PastEpochs = all[max(0, len(all)-maxPastEpochs):]
}
