//go:build linux

package process

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	programs "github.com/strakeproject/strake/internal/host/command"
)

// children are the child processes of a Runner. These goroutines handle them:
//
//	supervisor ── start ──▶ starter: calls os.StartProcess for all children
//	                          │
//	                          ├─ readOutput: copies the pipe to the journal until it is closed
//	                          └─ reap: waits for the exit, drains the pipe, finds the remaining
//	                             processes of the group, closes child.done
//
// With Pdeathsig the kernel kills the children when this program crashes. But
// the kernel also does this when the thread that started the child ends, and Go
// can end threads at any time. So all children are started by one goroutine
// that is locked to its thread.
type children struct {
	requests   chan startRequest
	goroutines sync.WaitGroup

	mu      sync.Mutex
	running map[*child]struct{} // not reaped yet, so their pids are not reused
	outputs map[*output]struct{}
	closed  bool // start returns ErrClosed
}

// child is a process that leads its own session and process group.
type child struct {
	pid  int
	os   *os.Process
	fd   *os.File // pidfd
	out  *output
	done chan struct{} // closed after the process has exited and is reaped

	// Immutable after done is closed.
	exit exit
	rest []*process // processes of its group that were running after its exit
}

// startRequest asks the starter goroutine to start a process.
type startRequest struct {
	path  string
	argv  []string
	attr  *os.ProcAttr
	reply chan<- startReply
}

type startReply struct {
	p   *os.Process
	err error
}

func newChildren() *children {
	// Children inherit the signals that nohup or a shell makes this program ignore. They inherit no handler.
	for _, s := range []os.Signal{syscall.SIGHUP, syscall.SIGINT} {
		if signal.Ignored(s) {
			signal.Notify(make(chan os.Signal, 1), s)
		}
	}
	cs := &children{requests: make(chan startRequest), running: map[*child]struct{}{}, outputs: map[*output]struct{}{}}
	cs.goroutines.Go(cs.starter)
	return cs
}

func (cs *children) starter() {
	runtime.LockOSThread() // never unlocked: the thread ends with the goroutine
	for s := range cs.requests {
		p, err := os.StartProcess(s.path, s.argv, s.attr)
		s.reply <- startReply{p, err}
	}
}

// program describes a process to start.
type program struct {
	path       string // absolute
	argv, env  []string
	dir        string
	credential *syscall.Credential           // nil: the user and group of this program
	log        func(pid int, lines []string) // receives the output
}

func (cs *children) start(prog program) (*child, error) {
	out, w, err := newOutput(prog.log)
	if err != nil {
		return nil, err
	}
	null, err := os.Open(os.DevNull)
	if err != nil {
		return nil, errors.Join(err, out.close(), w.Close())
	}
	defer null.Close()
	defer w.Close()
	attr := &os.ProcAttr{
		Dir: prog.dir, Env: prog.env, Files: []*os.File{null, w, w},
		Sys: &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL, Credential: prog.credential},
	}

	// Hold mu from the fork until the child is in the map cs.running. Otherwise kill could
	// miss the child.
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.closed {
		return nil, errors.Join(ErrClosed, out.close())
	}
	reply := make(chan startReply)
	cs.requests <- startRequest{prog.path, prog.argv, attr, reply}
	started := <-reply
	if started.err != nil {
		return nil, errors.Join(started.err, out.close())
	}
	programs.Unprotect(started.p.Pid)
	c := &child{pid: started.p.Pid, os: started.p, out: out, done: make(chan struct{})}
	if c.fd, err = openPID(c.pid); err != nil {
		_ = unix.Kill(-c.pid, unix.SIGKILL) // fails only if the process has exited
		_, waitErr := started.p.Wait()
		return nil, errors.Join(err, waitErr, out.close())
	}
	out.pid = c.pid
	cs.running[c], cs.outputs[out] = struct{}{}, struct{}{}
	cs.goroutines.Go(func() { cs.readOutput(out) })
	cs.goroutines.Go(func() { cs.reap(c) })
	return c, nil
}

func (cs *children) readOutput(out *output) {
	out.read()
	cs.mu.Lock()
	delete(cs.outputs, out)
	cs.mu.Unlock()
	_ = out.close()
}

func (cs *children) reap(c *child) {
	defer close(c.done)
	awaitExit(c.fd)
	// List the other members of the child's process group before Wait. Once the child is reaped,
	// the kernel may reuse the process group ID.
	c.rest = findProcesses(func(pid int) bool { return readStat(pid).group == c.pid })
	c.out.drain()
	cs.mu.Lock()
	delete(cs.running, c)
	cs.mu.Unlock()
	_ = c.fd.Close()
	if state, err := c.os.Wait(); err == nil {
		c.exit = exitOf(state.Sys().(syscall.WaitStatus))
	} else {
		c.exit = exit{code: 1} // other code in this program has reaped it
	}
}

// signal sends a signal to a child, or to its whole process group. It has no
// effect after the child is reaped.
func (cs *children) signal(c *child, sig syscall.Signal, group bool) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if _, ok := cs.running[c]; !ok {
		return
	}
	pid := c.pid
	if group {
		pid = -pid
	}
	_ = unix.Kill(pid, sig) // fails only if all processes have exited
}

// kill kills all children and their process groups. After that, start returns
// ErrClosed.
func (cs *children) kill() {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.closed = true
	for c := range cs.running {
		_ = unix.Kill(-c.pid, unix.SIGKILL)
	}
}

// close waits for all goroutines. Call it after kill, when no goroutine calls
// start any more.
func (cs *children) close() {
	close(cs.requests)
	cs.mu.Lock()
	for out := range cs.outputs {
		_ = out.close() // a process that Kill did not find can keep the pipe open
	}
	cs.mu.Unlock()
	cs.goroutines.Wait()
}

// output reads the output of a process from a pipe and logs it line by line.
//
// Two goroutines read the pipe. One runs output.read continuously. The other calls output.drain
// when the process exits, so that the last lines are in the journal before the exit is reported.
type output struct {
	r   *os.File // read end of the pipe; non-blocking
	log func(pid int, lines []string)
	pid int // of the process; set before the first read

	mu   sync.Mutex // held while data is read and logged
	part []byte     // beginning of a line that is not complete yet
}

// newOutput creates the pipe for the output of a child. The returned file is the write end, to pass
// to the child. It is in blocking mode, as programs expect.
func newOutput(log func(int, []string)) (*output, *os.File, error) {
	var fds [2]int
	if err := unix.Pipe2(fds[:], unix.O_CLOEXEC); err != nil {
		return nil, nil, os.NewSyscallError("pipe2", err)
	}
	if err := unix.SetNonblock(fds[0], true); err != nil {
		_, _ = unix.Close(fds[0]), unix.Close(fds[1])
		return nil, nil, os.NewSyscallError("fcntl", err)
	}
	return &output{r: os.NewFile(uintptr(fds[0]), "output"), log: log}, os.NewFile(uintptr(fds[1]), "output"), nil
}

// read reads until all processes have closed the pipe, or close is called.
func (o *output) read() {
	conn, err := o.r.SyscallConn()
	if err != nil {
		return
	}
	buf := make([]byte, 16<<10)
	for ended := false; !ended; {
		err := conn.Read(func(fd uintptr) bool {
			more := false
			more, ended = o.readOnce(int(fd), buf)
			return more || ended
		})
		if err != nil {
			return // closed
		}
	}
}

// drain reads the data that is in the pipe, and does not wait for more.
func (o *output) drain() {
	conn, err := o.r.SyscallConn()
	if err != nil {
		return
	}
	buf := make([]byte, 16<<10)
	_ = conn.Control(func(fd uintptr) {
		for more := true; more; {
			more, _ = o.readOnce(int(fd), buf)
		}
	})
}

// readOnce calls read(2) once and logs the complete lines. It reports whether the pipe may contain
// more data, and whether the pipe is closed.
func (o *output) readOnce(fd int, buf []byte) (more, ended bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	n, err := unix.Read(fd, buf)
	switch {
	case err == unix.EINTR:
		return true, false
	case err == unix.EAGAIN:
		return false, false
	case err != nil || n <= 0:
		if len(o.part) > 0 {
			o.log(o.pid, []string{string(o.part)})
			o.part = nil
		}
		return false, true
	}
	o.split(buf[:n])
	return true, false
}

// split logs the complete lines in data, and keeps the incomplete last line for the next
// call. It breaks lines that are longer than maxLine.
func (o *output) split(data []byte) {
	var list []string
	for line := range bytes.Lines(data) {
		o.part = append(o.part, line...)
		text, complete := bytes.CutSuffix(o.part, []byte("\n"))
		for ; len(text) > maxLine; text = text[maxLine:] {
			list = append(list, string(text[:maxLine]))
		}
		if !complete {
			o.part = append([]byte(nil), text...)
			continue
		}
		list = append(list, string(text))
		o.part = o.part[:0]
	}
	if len(list) > 0 {
		o.log(o.pid, list)
	}
}

func (o *output) close() error { return o.r.Close() }

// process is a process that this program did not start, for example a
// background process of a unit. Signals are sent through a pidfd, so they never
// reach another process that got the same pid later.
type process struct {
	pid int
	fd  *os.File
}

// openPID opens a pidfd that Go's network poller can wait for.
func openPID(pid int) (*os.File, error) {
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return nil, os.NewSyscallError("pidfd_open", err)
	}
	if err := unix.SetNonblock(fd, true); err != nil {
		_ = unix.Close(fd)
		return nil, os.NewSyscallError("fcntl", err)
	}
	return os.NewFile(uintptr(fd), "pidfd"), nil
}

// awaitExit returns when the process of a pidfd has exited, or when the pidfd is
// closed.
func awaitExit(fd *os.File) {
	conn, err := fd.SyscallConn()
	if err != nil {
		return
	}
	_ = conn.Read(func(fd uintptr) bool {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		return n > 0 || err != nil && err != unix.EINTR
	})
}

// findProcesses returns all processes for which match returns true, except this
// program. match must return false for zombies. The caller must close the
// returned processes.
func findProcesses(match func(pid int) bool) []*process {
	dir, err := os.Open("/proc")
	if err != nil {
		return nil
	}
	defer dir.Close()
	names, _ := dir.Readdirnames(-1)
	var list []*process
	for _, name := range names {
		pid, err := strconv.Atoi(name)
		if err != nil || pid == os.Getpid() || !match(pid) {
			continue
		}
		fd, err := openPID(pid)
		if err != nil {
			continue // it has exited
		}
		if !match(pid) {
			_ = fd.Close() // another process got the pid before openPID
			continue
		}
		list = append(list, &process{pid, fd})
	}
	return list
}

// hasVariable returns a function that reports whether a process has the entry
// NAME=value in its environment.
func hasVariable(entry string) func(pid int) bool {
	needle := []byte("\x00" + entry + "\x00")
	return func(pid int) bool {
		env := environ(pid)
		return len(env) > 0 && bytes.Contains(append(append([]byte{0}, env...), 0), needle)
	}
}

// environ returns the environment of a process. It is empty if the process has exited or belongs to
// another user.
//
// /proc/PID/environ is also briefly empty during exec and exit. The kernel has no event to wait
// for, so environ polls for up to 100 ms. It waits even for an exiting process, which may still
// hold a port.
func environ(pid int) []byte {
	for range 100 {
		env, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/environ")
		if len(env) > 0 || errors.Is(err, fs.ErrPermission) || !readStat(pid).hasEnviron() {
			return env
		}
		time.Sleep(time.Millisecond)
	}
	return nil
}

// stat contains fields of /proc/PID/stat. It is zero if the process has exited
// or is a zombie.
type stat struct {
	group int // process group
	flags uint64
}

// hasEnviron reports whether the process has an environment. Kernel threads have
// none.
func (st stat) hasEnviron() bool {
	const kernelThread = 0x00200000 // PF_KTHREAD
	return st.group != 0 && st.flags&kernelThread == 0
}

func readStat(pid int) stat {
	text, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return stat{}
	}
	// Format: pid (name) state ppid pgrp session tty tpgid flags ...
	// The name can contain spaces and parentheses.
	fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
	if len(fields) < 7 || fields[0] == "Z" || fields[0] == "X" {
		return stat{}
	}
	var st stat
	st.group, _ = strconv.Atoi(fields[2])
	st.flags, _ = strconv.ParseUint(fields[6], 10, 64)
	return st
}

func (p *process) signal(sig syscall.Signal) {
	if conn, err := p.fd.SyscallConn(); err == nil {
		// PidfdSendSignal fails only if the process has exited.
		_ = conn.Control(func(fd uintptr) { _ = unix.PidfdSendSignal(int(fd), sig, nil, 0) })
	}
}

func (p *process) exited() bool {
	exited := true
	if conn, err := p.fd.SyscallConn(); err == nil {
		_ = conn.Control(func(fd uintptr) {
			n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
			exited = n > 0
		})
	}
	return exited
}

func closeAll(list []*process) {
	for _, p := range list {
		_ = p.fd.Close()
	}
}

// awaitAll returns a channel that is closed when all the processes have exited. The caller must
// call stop() to end the wait and close their pidfds.
func awaitAll(list []*process) (done <-chan struct{}, stop func()) {
	c := make(chan struct{})
	go func() {
		defer close(c)
		for _, p := range list {
			awaitExit(p.fd)
		}
	}()
	return c, func() {
		closeAll(list)
		<-c
	}
}

// killAll kills all processes for which match returns true, and the processes
// that they start in the meantime. It returns when all have exited, or when ctx
// ends.
func killAll(ctx context.Context, match func(pid int) bool) error {
	for {
		list := findProcesses(match)
		if len(list) == 0 {
			return nil
		}
		for _, p := range list {
			p.signal(unix.SIGKILL)
		}
		done, stop := awaitAll(list)
		select {
		case <-done:
		case <-ctx.Done():
		}
		stop()
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
}
