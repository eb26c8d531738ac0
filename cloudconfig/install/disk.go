//go:build linux

package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/host/oschannel"
	"github.com/strakeproject/strake/internal/wait"
)

const (
	minDiskSize = 8 << 30
	// busyTimeout is the time that udev gets to finish its look at a disk.
	busyTimeout = 10 * time.Second
	// probeTimeout limits the read from another disk.
	probeTimeout = 30 * time.Second
)

// disk is the target. No other installer, mount or virtual machine can claim it while it is open.
type disk struct {
	*os.File
	info os.FileInfo
	size int64
	sys  string // the folder in sysfs; empty for an image file
}

// openDisk claims the device, and makes the checks that need no image.
func (in *installer) openDisk(ctx context.Context) (*disk, error) {
	info, err := os.Stat(in.Device)
	if err != nil {
		return nil, err
	}
	d, flags := &disk{info: info}, os.O_RDWR
	switch info.Mode().Type() {
	case 0:
	case os.ModeDevice:
		flags |= os.O_EXCL // fails if the disk or a partition is mounted, is swap, or has a holder
		number := deviceNumber(info)
		if d.sys, err = filepath.EvalSymlinks(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(number), unix.Minor(number))); err != nil {
			return nil, fmt.Errorf("cannot find %s in sysfs: %w", in.Device, err)
		}
		if attribute(d.sys, "partition") != "" {
			return nil, fmt.Errorf("%s is a partition: name a whole disk, such as %s", in.Device, devicePath(filepath.Dir(d.sys)))
		}
		if strings.HasPrefix(attribute(d.sys, "dm/uuid"), "part") { // the prefix of kpartx
			return nil, fmt.Errorf("%s is a partition: name a whole disk", in.Device)
		}
		if attribute(d.sys, "ro") == "1" {
			return nil, fmt.Errorf("%s is read-only", in.Device)
		}
	default:
		return nil, fmt.Errorf("%s is neither a block device nor a regular file", in.Device)
	}
	if users := d.users(); users != nil {
		return nil, fmt.Errorf("%s is %w: %s", in.Device, ErrInUse, strings.Join(users, ", "))
	}
	if d.File, err = os.OpenFile(in.Device, flags, 0); errors.Is(err, unix.EBUSY) {
		return nil, fmt.Errorf("%s is %w: a program or a mount in another namespace has claimed it", in.Device, ErrInUse)
	} else if err != nil {
		return nil, err
	}
	if err = d.claim(ctx); err == nil && in.IfEmpty {
		err = in.checkEmpty(ctx, d)
	}
	if err != nil {
		d.Close()
		return nil, err
	}
	in.Logger.Debug("claimed the device", "device", in.Device, "size", d.size)
	return d, nil
}

// claim locks the open disk, and checks its geometry.
func (d *disk) claim(ctx context.Context) (err error) {
	// A lock can outlive its file for a moment, in a child process that has not yet started its program.
	err = whileBusy(ctx, func() error {
		if d.sys == "" { // QEMU uses locks of this kind
			return unix.FcntlFlock(d.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK})
		}
		return unix.Flock(int(d.Fd()), unix.LOCK_EX|unix.LOCK_NB) // udev does not probe a disk with this lock
	})
	if errors.Is(err, unix.EAGAIN) {
		return fmt.Errorf("%s is %w: another program has locked it", d.Name(), ErrInUse)
	} else if err != nil {
		return fmt.Errorf("cannot lock %s: %w", d.Name(), err)
	}
	if d.sys != "" {
		if size, err := unix.IoctlGetUint32(int(d.Fd()), unix.BLKSSZGET); err != nil {
			return fmt.Errorf("cannot read the sector size of %s: %w", d.Name(), err)
		} else if size != sectorSize {
			return fmt.Errorf("%s has logical sectors of %d bytes: the image needs %d", d.Name(), size, sectorSize)
		}
	}
	if d.size, err = d.Seek(0, io.SeekEnd); err != nil {
		return err
	}
	d.size -= d.size % sectorSize
	return d.checkSize(minDiskSize)
}

func (d *disk) checkSize(need int64) error {
	if d.size < need {
		return fmt.Errorf("%s is too small: it has %d MiB, and needs %d MiB", d.Name(), d.size>>20, (need+1<<20-1)>>20)
	}
	return nil
}

// users describes each use of the disk and its partitions that the kernel lists. Uses that it misses, such as
// a mount in another namespace, make the exclusive open fail.
func (d *disk) users() (users []string) {
	parts := d.kernelPartitions()
	if d.sys != "" {
		parts = append(parts, d.sys)
	}
	mounts := attribute("/proc/self", "mountinfo")
	for _, sys := range parts {
		for line := range strings.Lines(mounts) {
			if f := strings.Fields(line); len(f) > 4 && f[2] == attribute(sys, "dev") {
				users = append(users, devicePath(sys)+" is mounted on "+f[4])
				break
			}
		}
		for _, holder := range glob(sys, "holders/*") {
			users = append(users, devicePath(sys)+" is part of "+cmp.Or(attribute(holder, "dm/name"), devicePath(holder)))
		}
	}
	isPart := func(path string) bool {
		info, err := os.Stat(path)
		if err != nil || info.Mode().Type() != os.ModeDevice {
			return err == nil && os.SameFile(info, d.info)
		}
		number := fmt.Sprintf("%d:%d", unix.Major(deviceNumber(info)), unix.Minor(deviceNumber(info)))
		return slices.ContainsFunc(parts, func(sys string) bool { return attribute(sys, "dev") == number })
	}
	for line := range strings.Lines(attribute("/proc", "swaps")) {
		if path, _, _ := strings.Cut(line, " "); filepath.IsAbs(path) && isPart(strings.ReplaceAll(path, `\040`, " ")) {
			users = append(users, path+" is swap")
		}
	}
	for _, loop := range glob("/sys/block", "loop*") {
		if path := attribute(loop, "loop/backing_file"); isPart(path) {
			users = append(users, path+" is attached to "+devicePath(loop))
		}
	}
	return users
}

// kernelPartitions returns the sysfs folders of the partitions that the kernel knows.
func (d *disk) kernelPartitions() (dirs []string) {
	if d.sys != "" {
		for _, path := range glob(d.sys, "*/partition") {
			dirs = append(dirs, filepath.Dir(path))
		}
	}
	return dirs
}

func (in *installer) checkEmpty(ctx context.Context, d *disk) error {
	for _, edge := range d.edges() { // wipefs may take an unreadable disk for an empty one
		if _, err := d.ReadAt(make([]byte, edgeSize), edge.start); err != nil {
			return err
		}
	}
	out, err := in.tool(ctx, "util-linux", "", "wipefs", "--no-act", "--noheadings", "--output", "TYPE", procPath(d.File))
	if err != nil {
		return fmt.Errorf("cannot tell whether %s is empty: %w", d.Name(), err)
	}
	if found := slices.Compact(strings.Fields(out)); len(found) > 0 {
		return fmt.Errorf("%s is %w: it has the signature of %s", d.Name(), ErrNotEmpty, strings.Join(found, ", "))
	}
	return nil
}

// checkOtherDisks refuses an image whose /usr is already on another disk of the machine. The kernel command line
// names /usr by its UUID, so a boot could use either disk. An image file belongs to another machine.
func (in *installer) checkOtherDisks(ctx context.Context, d *disk, image *table) error {
	if d.sys == "" {
		return nil
	}
	prefix := oschannel.Name(image.version(), "") // of /usr and its hash tree
	for _, sys := range glob(filepath.Join(in.Root, "sys/block"), "*") {
		name := filepath.Base(sys)
		virtual, pathOfTarget := glob(sys, "device") == nil, glob(d.sys, "slaves/"+name) != nil
		if name == filepath.Base(d.sys) || virtual || pathOfTarget || attribute(sys, "hidden") == "1" || attribute(sys, "size") == "0" {
			continue
		}
		other := devicePath(sys)
		head, err := readHead(ctx, filepath.Join(in.Root, other))
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case errors.Is(err, io.EOF) || errors.Is(err, unix.ENOMEDIUM): // a config drive, or an empty drive
			continue
		case err != nil:
			in.Logger.Warn("cannot tell whether another disk has this version", "disk", other, "error", err)
			continue
		}
		t, err := parseTable(head)
		if err != nil {
			in.Logger.Debug("another disk has no installation", "disk", other, "reason", err)
			continue
		}
		for _, p := range t.partitions {
			if slices.ContainsFunc(image.partitions, func(q partition) bool { return q.id == p.id && strings.HasPrefix(q.name, prefix) }) {
				return fmt.Errorf("%s already has version %s (partition UUID %s), and a boot could mix both disks: remove or wipe %[1]s first",
					other, image.version(), p.id)
			}
		}
		if t.checkLayout() == nil {
			in.Logger.Warn("another disk has an installation: remove or wipe it before the next boot", "disk", other, "version", t.version())
		}
	}
	return nil
}

// readHead returns the start of a disk. It does not wait for a dead disk.
func readHead(ctx context.Context, path string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	head, result := make([]byte, edgeSize), make(chan error, 1)
	go func() {
		f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0) // does not close the tray of a drive
		if err == nil {
			defer f.Close()
			_, err = f.ReadAt(head, 0)
		}
		result <- err
	}()
	select {
	case err := <-result:
		return head, err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// checkPartitionsClosed fails if the kernel would refuse a new partition table. It lets the kernel read the old one.
func (d *disk) checkPartitionsClosed(ctx context.Context) error {
	if d.sys == "" {
		return nil
	}
	err := d.rereadTable(ctx)
	if errors.Is(err, unix.EINVAL) { // the kernel does not scan this device, but can have partitions for it
		err = d.recreatePartitions(ctx)
	}
	switch {
	case errors.Is(err, unix.EBUSY):
		return fmt.Errorf("%s is %w: a program has one of its partitions open", d.Name(), ErrInUse)
	case err != nil:
		return fmt.Errorf("the kernel cannot read the partition table of %s: %w", d.Name(), err)
	}
	return nil
}

// rereadTable fails with EINVAL for a device that the kernel does not scan for partitions.
func (d *disk) rereadTable(ctx context.Context) error {
	return whileBusy(ctx, func() error { return unix.IoctlSetInt(int(d.Fd()), unix.BLKRRPART, 0) })
}

func (d *disk) edges() []span { return []span{{d.size - edgeSize, d.size}, {0, edgeSize}} }

// eraseEdges removes both old partition tables, and the signatures of RAID, LVM and file systems.
func (d *disk) eraseEdges() error {
	for _, edge := range d.edges() {
		if err := d.zero(edge); err != nil {
			return err
		}
	}
	return d.Sync()
}

// zero makes a span read as zeros. It writes them only if the device or file system has no faster way.
func (d *disk) zero(r span) error {
	modes := []uint32{unix.FALLOC_FL_PUNCH_HOLE, unix.FALLOC_FL_ZERO_RANGE} // unlike a discard, both guarantee zeros
	for _, mode := range modes {
		if unix.Fallocate(int(d.Fd()), mode|unix.FALLOC_FL_KEEP_SIZE, r.start, r.size()) == nil {
			return nil
		}
	}
	zeros := make([]byte, chunkSize)
	for offset := r.start; offset < r.end; offset += chunkSize {
		if _, err := d.WriteAt(zeros[:min(chunkSize, r.end-offset)], offset); err != nil {
			return err
		}
	}
	return nil
}

// writeTable completes the installation with one write: the protective MBR and the primary header. The backup
// follows, because a disk with only a backup would neither boot nor count as empty.
func (d *disk) writeTable(t *table) error {
	primary, backup := t.encode(d.size)
	const commitSize = 2 * sectorSize
	for _, w := range []struct {
		data   []byte
		offset int64
	}{{primary[commitSize:], commitSize}, {primary[:commitSize], 0}, {backup, d.size - int64(len(backup))}} {
		if _, err := d.WriteAt(w.data, w.offset); err != nil {
			return err
		}
		if err := d.Sync(); err != nil {
			return err
		}
	}
	return nil
}

// announce closes the disk, and makes its new partitions ready for a mount.
func (in *installer) announce(ctx context.Context, d *disk, t *table) error {
	if d.sys == "" {
		return d.Close()
	}
	if attribute(d.sys, "dm/name") != "" {
		in.Logger.Warn("the kernel shows no partitions of a mapped device: use kpartx to mount one", "device", in.Device)
		return d.Close()
	}
	err := d.rereadTable(ctx)
	if errors.Is(err, unix.EINVAL) || err == nil && len(d.kernelPartitions()) != len(t.partitions) {
		err = d.replacePartitions(ctx, t)
	}
	if err != nil {
		return fmt.Errorf("the disk is written, but the kernel does not accept its partitions: %w", err)
	}
	if err := d.Close(); err != nil { // udev waits for the lock
		return err
	}
	if glob(in.Root, "run/udev/control") != nil {
		if _, err := in.tool(ctx, "udev", "", "udevadm", "settle"); err != nil {
			in.Logger.Warn("the links in /dev/disk may be missing", "error", err)
		}
	}
	return nil
}

// replacePartitions gives the partitions to a kernel that does not read the table, as for a plain loop device.
func (d *disk) replacePartitions(ctx context.Context, t *table) error {
	for _, sys := range d.kernelPartitions() {
		if err := d.changePartition(ctx, unix.BLKPG_DEL_PARTITION, readPartition(sys)); err != nil {
			return err
		}
	}
	for _, p := range t.partitions {
		if err := d.changePartition(ctx, unix.BLKPG_ADD_PARTITION, p); err != nil {
			return err
		}
	}
	return nil
}

// recreatePartitions removes each partition from the kernel, and adds it again. It fails for an open one.
func (d *disk) recreatePartitions(ctx context.Context) error {
	for _, sys := range d.kernelPartitions() {
		p := readPartition(sys)
		for _, op := range []int32{unix.BLKPG_DEL_PARTITION, unix.BLKPG_ADD_PARTITION} {
			if err := d.changePartition(ctx, op, p); err != nil {
				return err
			}
		}
	}
	return nil
}

func (d *disk) changePartition(ctx context.Context, op int32, p partition) error {
	return whileBusy(ctx, func() error {
		data := unix.BlkpgPartition{Pno: int32(p.number), Start: p.start, Length: p.size()}
		arg := unix.BlkpgIoctlArg{Op: op, Datalen: int32(unsafe.Sizeof(data)), Data: (*byte)(unsafe.Pointer(&data))}
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, d.Fd(), unix.BLKPG, uintptr(unsafe.Pointer(&arg))); errno != 0 {
			return fmt.Errorf("partition %d: %w", p.number, errno)
		}
		return nil
	})
}

// readPartition returns the number and the span of a partition in sysfs.
func readPartition(sys string) partition {
	number := func(name string) int64 {
		n, _ := strconv.ParseInt(attribute(sys, name), 10, 64) // the kernel refuses partition 0
		return n
	}
	return partition{number: int(number("partition")), span: span{number("start") * sectorSize, (number("start") + number("size")) * sectorSize}}
}

// whileBusy repeats a call for up to busyTimeout.
func whileBusy(ctx context.Context, call func() error) error {
	deadline := time.Now().Add(busyTimeout)
	for {
		err := call()
		if !errors.Is(err, unix.EBUSY) && !errors.Is(err, unix.EAGAIN) || time.Now().After(deadline) {
			return err
		}
		if wait.Sleep(ctx, 100*time.Millisecond) != nil {
			return context.Cause(ctx)
		}
	}
}

// attribute returns the text of a file of the kernel, or "" if the device has no such file.
func attribute(dir, name string) string {
	text, _ := os.ReadFile(filepath.Join(dir, name))
	return strings.TrimSpace(string(text))
}

// glob returns the paths below dir that match a constant pattern.
func glob(dir, pattern string) []string {
	names, _ := fs.Glob(os.DirFS(dir), pattern) // fails only for a bad pattern
	for i := range names {
		names[i] = filepath.Join(dir, names[i])
	}
	return names
}

// devicePath returns the device file for a folder of sysfs.
func devicePath(sys string) string { return "/dev/" + strings.ReplaceAll(filepath.Base(sys), "!", "/") }

func deviceNumber(info os.FileInfo) uint64 { return info.Sys().(*syscall.Stat_t).Rdev }
