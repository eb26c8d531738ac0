package raftsim

import (
	"errors"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/strakeproject/strake/raftstore/seglog"
)

// Disk is a disk in memory. A power loss removes data that is not synced, and Inject makes
// operations fail or hang. The methods are safe for concurrent use.
//
//   - After Sync of a file has returned, the content survives a Crash. The name survives after
//     the directory is synced.
//   - A failed Sync loses the data. A later Sync of the same open file succeeds, but does not
//     bring the data back, as on Linux.
//   - A failed Write has written half of the data. Other failed operations have no effect.
type Disk struct {
	// power is read-locked during each operation, and locked during a power loss.
	power sync.RWMutex
	now   *mount // until the next Crash

	mu     sync.Mutex
	faults []*armed
	healed chan struct{} // closed by Heal
	watch  func(Op)
}

// armed is an injected Fault that counts the operations that have matched it.
type armed struct {
	Fault
	seen int
}

// OpKind is the kind of an operation on a disk.
type OpKind string

// The kinds of operations. OpRead includes opening a file for reading and listing a directory.
const (
	OpCreate  OpKind = "create"
	OpWrite   OpKind = "write"
	OpSync    OpKind = "sync"
	OpSyncDir OpKind = "syncdir"
	OpRename  OpKind = "rename"
	OpLink    OpKind = "link"
	OpRemove  OpKind = "remove"
	OpMkdir   OpKind = "mkdir"
	OpRead    OpKind = "read"
)

// Op is one operation on a disk.
type Op struct {
	Kind OpKind
	Path string
	Done bool // false before the operation, true after it has succeeded
}

// Fault makes some operations fail, hang or take longer.
type Fault struct {
	// Kind selects operations. Empty selects all except reads.
	Kind OpKind
	// Path selects operations on paths that contain it.
	Path string
	// After is the number of selected operations that succeed before the fault begins.
	After int
	// Times is the number of operations that the fault then affects. If it is 0, the fault
	// affects all further operations.
	Times int

	// Delay is a delay before the operation.
	Delay time.Duration
	// Hang blocks the operation until Heal resumes it or Crash fails it. Beware with
	// testing/synctest: if the blocked goroutine holds a sync.Mutex that another goroutine
	// waits for, the fake clock cannot advance.
	Hang bool
	// Err, if not nil, is the error of the operation.
	Err error
}

// ErrPowerLoss is the error of all operations on files and file systems that were opened before
// the Crash.
var ErrPowerLoss = errors.New("raftsim: the power was lost")

// NewDisk returns an empty disk without faults.
func NewDisk() *Disk { return newDisk(vfs.NewCrashableMem()) }

func newDisk(mem *vfs.MemFS) *Disk {
	d := &Disk{healed: make(chan struct{})}
	d.now = &mount{disk: d, mem: mem}
	return d
}

// FS returns the file system of the disk for a Node and its log, until the next Crash.
func (d *Disk) FS() seglog.FS { return newNodeFS(d.mounted()) }

// PebbleFS returns the file system of the disk for a Pebble database, until the next Crash.
func (d *Disk) PebbleFS() vfs.FS { return d.mounted() }

func (d *Disk) mounted() *mount {
	d.power.RLock()
	defer d.power.RUnlock()
	return d.now
}

// Crash simulates a power loss. Synced data survives. `keep` is the chance, in percent, that an
// unsynced block or directory entry survives. rng may be nil if `keep` is 0.
//
// After Crash, earlier results of FS and PebbleFS fail with ErrPowerLoss. Call these methods
// again to use the surviving data. Crash also removes all injected faults.
func (d *Disk) Crash(keep int, rng *rand.Rand) {
	d.power.Lock()
	left := d.now.mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: keep, RNG: rng})
	d.now.dead = true
	d.now = &mount{disk: d, mem: left}
	d.power.Unlock()
	d.Heal()
}

// AfterCrash returns copies of the disks as they would be after a power loss that hits all of
// them at the same time. The given disks do not change. For keep and rng see Disk.Crash.
func AfterCrash(keep int, rng *rand.Rand, disks ...*Disk) []*Disk {
	for !tryLock(disks) {
		runtime.Gosched() // waiting for one disk while holding another could deadlock
	}
	left := make([]*Disk, len(disks))
	for i, d := range disks {
		left[i] = newDisk(d.now.mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: keep, RNG: rng}))
		d.power.Unlock()
	}
	return left
}

// tryLock locks the mutex power of all disks, or of none.
func tryLock(disks []*Disk) bool {
	for i, d := range disks {
		if !d.power.TryLock() {
			for _, d := range disks[:i] {
				d.power.Unlock()
			}
			return false
		}
	}
	return true
}

// Inject adds a fault. If several faults select an operation, the latest one applies.
func (d *Disk) Inject(f Fault) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults = append(d.faults, &armed{Fault: f})
}

// Heal removes all faults. Operations that hang continue.
func (d *Disk) Heal() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults = nil
	close(d.healed)
	d.healed = make(chan struct{})
}

// Watch calls f before and after each operation except reads, in the same goroutine. f may use
// the disk, for example to test a crash at this point with AfterCrash. A nil f ends the calls.
func (d *Disk) Watch(f func(Op)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.watch = f
}

// fault returns the fault that applies to op, and a channel that Heal closes.
func (d *Disk) fault(op Op) (f Fault, healed <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, a := range d.faults {
		if a.Kind != op.Kind && (a.Kind != "" || op.Kind == OpRead) || !strings.Contains(op.Path, a.Path) {
			continue
		}
		a.seen++
		if a.seen > a.After && (a.Times == 0 || a.seen <= a.After+a.Times) {
			f = a.Fault
		}
	}
	return f, d.healed
}

func (d *Disk) watched(op Op) {
	d.mu.Lock()
	f := d.watch
	d.mu.Unlock()
	if f != nil && op.Kind != OpRead {
		f(op)
	}
}
