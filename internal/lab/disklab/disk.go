//go:build linux

// Package disklab tests a process on a disk that is slow, hangs, fails or is full.
//
//	runtime.LockOSThread() // never unlocked: the filter stays on this thread
//	disk, err := disklab.Attach()
//	defer disk.Close()
//	disk.Set(disklab.Fault{Delay: 20 * time.Millisecond})
//	err = cmd.Run()
//
// A [Disk] intercepts the flushes (fsync and similar calls) of a process. It can delay, block or
// fail them. It works with any program, needs Linux 5.19 and no privileges. Call [Disk.Close] when
// the process has ended.
//
// A [Volume] is a small file system that a test can fill up. It needs root.
package disklab

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Disk intercepts fsync, fdatasync and sync_file_range of a process. All methods are safe for
// concurrent use.
//
// A seccomp filter stops the thread that calls fsync, and notifies the Disk. One goroutine
// receives the notifications. For each notification it starts another goroutine. This goroutine
// waits as long as the Fault requires, and then lets the call continue or fail. Close ends all
// goroutines.
type Disk struct {
	listener *os.File
	flushes  atomic.Int64
	ctx      context.Context
	cancel   context.CancelFunc
	tasks    sync.WaitGroup

	mu      sync.Mutex
	fault   Fault
	changed chan struct{} // closed and replaced when fault changes
}

// Fault describes what happens to flushes. The zero value changes nothing.
type Fault struct {
	// Delay is the time that each flush waits before it runs.
	Delay time.Duration
	// Stuck blocks all flushes, including waiting ones, until the next call of Set.
	Stuck bool
	// Err, if not 0, is the error that flushes return. Nothing is flushed then.
	Err syscall.Errno
}

// Attach returns a Disk that intercepts the flushes of all processes that the calling thread
// starts from now on. It installs a seccomp filter on that thread, which cannot be removed.
// Call runtime.LockOSThread first, and do not flush files from this goroutine.
func Attach() (*Disk, error) {
	fd, err := listen()
	if err != nil {
		return nil, fmt.Errorf("disklab: install seccomp filter: %w", err)
	}
	d := &Disk{listener: os.NewFile(uintptr(fd), "seccomp"), changed: make(chan struct{})}
	d.ctx, d.cancel = context.WithCancel(context.Background())
	d.tasks.Go(d.run)
	return d, nil
}

// Set changes what happens to flushes.
func (d *Disk) Set(f Fault) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.fault = f
	close(d.changed)
	d.changed = make(chan struct{})
}

// Flushes returns the number of flushes so far, including waiting ones.
func (d *Disk) Flushes() int64 { return d.flushes.Load() }

// Close ends the interception. Call it after the process has ended, because later flushes
// fail with ENOSYS.
func (d *Disk) Close() {
	d.cancel()
	d.listener.Close()
	d.tasks.Wait()
}

// listen installs a seccomp filter that reports flushes and allows all other calls.
func listen() (int, error) {
	flushes := []uint32{unix.SYS_FSYNC, unix.SYS_FDATASYNC, unix.SYS_SYNC_FILE_RANGE}
	const (
		loadWord = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
		ifEqual  = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
		verdict  = unix.BPF_RET | unix.BPF_K
	)
	program := []unix.SockFilter{{Code: loadWord, K: 0}} // the number of the system call
	for i, nr := range flushes {
		program = append(program, unix.SockFilter{Code: ifEqual, K: nr, Jt: uint8(len(flushes) - i)})
	}
	program = append(program,
		unix.SockFilter{Code: verdict, K: unix.SECCOMP_RET_ALLOW},
		unix.SockFilter{Code: verdict, K: unix.SECCOMP_RET_USER_NOTIF})
	prog := unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	// Without this setting only root may install a filter.
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, err
	}
	// With WAIT_KILLABLE_RECV only SIGKILL interrupts a blocked flush. Without it, any signal
	// would restart the system call, and the Disk would see the same flush twice.
	const options = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, options, uintptr(unsafe.Pointer(&prog)))
	if errno != 0 {
		return 0, errno
	}
	unix.CloseOnExec(int(fd))
	return int(fd), unix.SetNonblock(int(fd), true)
}

// notification and response are the kernel's struct seccomp_notif and
// seccomp_notif_resp.
type notification struct {
	id         uint64
	pid, flags uint32
	call       struct {
		number int32
		arch   uint32
		ip     uint64
		args   [6]uint64
	}
}

type response struct {
	id    uint64
	value int64
	errno int32
	flags uint32
}

func (d *Disk) run() {
	conn, err := d.listener.SyscallConn()
	if err != nil {
		return // closed already
	}
	for {
		id, err := receive(conn)
		if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EINTR) {
			continue // the process ended before its notification was read
		}
		if err != nil {
			return // closed, or all processes have ended
		}
		d.flushes.Add(1)
		d.tasks.Go(func() { d.serve(conn, id) })
	}
}

// receive waits for a notification and returns its id.
func receive(conn syscall.RawConn) (id uint64, err error) {
	cerr := conn.Read(func(fd uintptr) (done bool) {
		poll := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		if _, err = unix.Poll(poll, 0); err != nil {
			return true
		}
		switch events := poll[0].Revents; {
		case events&unix.POLLIN != 0:
			var n notification
			err = ioctl(fd, unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&n))
			id = n.id
			return true
		case events&unix.POLLHUP != 0:
			err = io.EOF
			return true
		default:
			return false
		}
	})
	return id, errors.Join(err, cerr)
}

func ioctl(fd uintptr, request uint, arg unsafe.Pointer) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, fd, uintptr(request), uintptr(arg)); errno != 0 {
		return errno
	}
	return nil
}

// serve handles one intercepted flush. It waits as long as the Fault requires, and then tells
// the kernel to run the flush or to fail it.
func (d *Disk) serve(conn syscall.RawConn, id uint64) {
	r := response{id: id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
	if errno := d.wait(); errno != 0 {
		r.errno, r.flags = -int32(errno), 0
	}
	// Errors are ignored: they mean that the process has ended or the Disk is closed.
	_ = conn.Control(func(fd uintptr) {
		_ = ioctl(fd, unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&r))
	})
}

// wait blocks a flush as long as the faults require, and returns its error or 0.
func (d *Disk) wait() syscall.Errno {
	begun := time.Now()
	for {
		d.mu.Lock()
		f, changed := d.fault, d.changed
		d.mu.Unlock()
		var timer <-chan time.Time
		if !f.Stuck {
			left := f.Delay - time.Since(begun)
			if left <= 0 {
				return f.Err
			}
			timer = time.After(left)
		}
		select {
		case <-timer:
			return f.Err
		case <-changed:
		case <-d.ctx.Done():
			return 0
		}
	}
}
