package netns

import (
	"errors"
	"fmt"
	"os"
	"runtime"

	vnetns "github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// Do runs f in the namespace. The sockets that f opens stay there. Only another namespace than the caller's needs root.
func (n Namespace) Do(f func() error) error {
	if n == Host {
		return f()
	}
	theirs, err := vnetns.GetFromPath(n.file("ns/net"))
	if err != nil {
		return err
	}
	defer theirs.Close()
	return visit(theirs, f)
}

// visit never moves the first thread of the process, because /proc/self and /proc/net show the namespace of that thread.
func visit(theirs vnetns.NsHandle, f func() error) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == os.Getpid() {
			defer runtime.UnlockOSThread()
			result <- visit(theirs, f) // it gets another thread, while this one is locked
			return
		}
		isHome, err := visitOnThread(theirs, f)
		if isHome {
			runtime.UnlockOSThread() // otherwise the thread ends with the goroutine
		}
		result <- err
	}()
	return <-result
}

// visitOnThread reports whether the thread is in its own namespace afterwards.
func visitOnThread(theirs vnetns.NsHandle, f func() error) (isHome bool, _ error) {
	ours, err := vnetns.Get()
	if err != nil {
		return true, err
	}
	defer ours.Close()
	if ours.Equal(theirs) {
		return true, f()
	}
	if err := vnetns.Set(theirs); err != nil {
		return true, fmt.Errorf("enter a network namespace: %w", err)
	}
	err = f()
	errReturn := vnetns.Set(ours)
	return errReturn == nil, errors.Join(err, errReturn)
}
