package raftsim

import (
	"io"
	"io/fs"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// mount is the file system of a Disk between two crashes. Every operation goes through
// mount.do, which injects the faults.
type mount struct {
	disk *Disk
	mem  *vfs.MemFS
	dead bool // guarded by disk.power
}

// do runs an operation with the faults of the disk.
func (m *mount) do(kind OpKind, path string, f func() error) error {
	op := Op{Kind: kind, Path: path}
	fault, healed := m.disk.fault(op)
	if fault.Delay > 0 {
		time.Sleep(fault.Delay)
	}
	if fault.Hang {
		<-healed
	}
	m.disk.watched(op)
	err := m.apply(fault.Err, f)
	if err == nil {
		op.Done = true
		m.disk.watched(op)
	}
	return err
}

// result is like do, for an operation that returns a value.
func result[T any](m *mount, kind OpKind, path string, f func() (T, error)) (v T, err error) {
	err = m.do(kind, path, func() (err error) {
		v, err = f()
		return err
	})
	return v, err
}

func (m *mount) apply(fault error, f func() error) error {
	m.disk.power.RLock()
	defer m.disk.power.RUnlock()
	if m.dead {
		return ErrPowerLoss
	}
	if fault != nil {
		return fault
	}
	return f()
}

// open opens a file. The operation has the given kind.
func (m *mount) open(kind OpKind, name string, open func() (vfs.File, error)) (vfs.File, error) {
	file, err := result(m, kind, name, open)
	if err != nil {
		return nil, err
	}
	return &mountFile{File: file, m: m, name: name}, nil
}

func (m *mount) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return m.open(OpCreate, name, func() (vfs.File, error) { return m.mem.Create(name, category) })
}

func (m *mount) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return m.open(OpCreate, name, func() (vfs.File, error) { return m.mem.OpenReadWrite(name, category, opts...) })
}

func (m *mount) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return m.open(OpRename, from, func() (vfs.File, error) { return m.mem.ReuseForWrite(from, to, category) })
}

func (m *mount) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return m.open(OpRead, name, func() (vfs.File, error) { return m.mem.Open(name, opts...) })
}

func (m *mount) OpenDir(name string) (vfs.File, error) {
	file, err := m.open(OpRead, name, func() (vfs.File, error) { return m.mem.OpenDir(name) })
	if err == nil {
		file.(*mountFile).dir = true
	}
	return file, err
}

func (m *mount) Link(from, to string) error {
	return m.do(OpLink, to, func() error { return m.mem.Link(from, to) })
}

func (m *mount) Remove(name string) error {
	return m.do(OpRemove, name, func() error { return m.mem.Remove(name) })
}

func (m *mount) RemoveAll(name string) error {
	return m.do(OpRemove, name, func() error { return m.mem.RemoveAll(name) })
}

func (m *mount) Rename(from, to string) error {
	return m.do(OpRename, to, func() error { return m.mem.Rename(from, to) })
}

func (m *mount) MkdirAll(dir string, perm fs.FileMode) error {
	return m.do(OpMkdir, dir, func() error { return m.mem.MkdirAll(dir, perm) })
}

func (m *mount) Lock(name string) (io.Closer, error) {
	return result(m, OpCreate, name, func() (io.Closer, error) { return m.mem.Lock(name) })
}

func (m *mount) List(dir string) ([]string, error) {
	return result(m, OpRead, dir, func() ([]string, error) { return m.mem.List(dir) })
}

func (m *mount) Stat(name string) (vfs.FileInfo, error) {
	return result(m, OpRead, name, func() (vfs.FileInfo, error) { return m.mem.Stat(name) })
}

func (m *mount) PathBase(path string) string                     { return m.mem.PathBase(path) }
func (m *mount) PathJoin(elem ...string) string                  { return m.mem.PathJoin(elem...) }
func (m *mount) PathDir(path string) string                      { return m.mem.PathDir(path) }
func (m *mount) GetDiskUsage(path string) (vfs.DiskUsage, error) { return m.mem.GetDiskUsage(path) }
func (m *mount) Unwrap() vfs.FS                                  { return nil }

// mountFile is an open file or directory.
type mountFile struct {
	vfs.File
	m    *mount
	name string
	dir  bool
	lost atomic.Bool // a sync failed
}

func (f *mountFile) Read(p []byte) (int, error) {
	return result(f.m, OpRead, f.name, func() (int, error) { return f.File.Read(p) })
}

func (f *mountFile) ReadAt(p []byte, off int64) (int, error) {
	return result(f.m, OpRead, f.name, func() (int, error) { return f.File.ReadAt(p, off) })
}

func (f *mountFile) Write(p []byte) (n int, err error) {
	n, err = result(f.m, OpWrite, f.name, func() (int, error) { return f.File.Write(p) })
	if err != nil {
		// Write a copy, because File.Write may modify its argument.
		half := slices.Clone(p[:len(p)/2])
		errHalf := f.m.apply(nil, func() (err error) {
			n, err = f.File.Write(half)
			return err
		})
		if errHalf != nil {
			n = 0
		}
	}
	return n, err
}

func (f *mountFile) WriteAt(p []byte, off int64) (int, error) {
	return result(f.m, OpWrite, f.name, func() (int, error) { return f.File.WriteAt(p, off) })
}

func (f *mountFile) Sync() error {
	kind := OpSync
	if f.dir {
		kind = OpSyncDir
	}
	err := f.m.do(kind, f.name, func() error {
		if f.lost.Load() {
			return nil
		}
		return f.File.Sync()
	})
	if err != nil {
		f.lost.Store(true)
	}
	return err
}

func (f *mountFile) SyncData() error { return f.Sync() }
