// Package activity tells whether a container works on something. It looks at the program of the container and its
// children, so the commands of a health check do not count.
package activity

import (
	"net/netip"
	"time"
)

// Sample is one look at a container.
type Sample struct {
	// CPU and the next three fields count from the start, and include the children that have ended.
	CPU       time.Duration
	DiskBytes int64
	// Writes are calls of write(2), also for pipes, and WrittenBytes is their sum.
	Writes, WrittenBytes int64

	// Listeners are its TCP addresses. IsOnHost is true if it has the network of its machine.
	Listeners []netip.AddrPort
	IsOnHost  bool
	// Clients are the connections that it has opened itself, and has used.
	Clients []Client
	// HasUnknownServer is true if it is connected to the Unix socket of another program. The kernel has no times for that.
	HasUnknownServer bool
}

// Client has the times since the last data of a connection.
type Client struct{ Sent, Received time.Duration }

const (
	// busyShare is the inverse of the share of a processor that no idle server takes.
	busyShare = 50
	// A runtime wakes its own threads with writes of wakeUpBytes, but not each wakeUpInterval.
	wakeUpBytes    = 8
	wakeUpInterval = 2 * time.Second
	// heartbeatRate is in bytes a second. Each idle worker of Gunicorn touches a file, which dirties a page without a write(2).
	heartbeatRate = 64 << 10
)

// HasToiled reports whether the container has computed or written to a disk since an earlier look, or waits for an answer.
func (s Sample) HasToiled(earlier Sample, elapsed time.Duration) bool {
	for _, c := range s.Clients {
		if c.Sent < c.Received {
			return true
		}
	}
	dirtied := s.DiskBytes - earlier.DiskBytes
	hasStored := dirtied > 0 && s.WrittenBytes > earlier.WrittenBytes || float64(dirtied) > heartbeatRate*elapsed.Seconds()
	return s.CPU-earlier.CPU > elapsed/busyShare || hasStored
}

// HasWorked is like HasToiled, and also counts each sign that may stand for work, such as a line in the log.
func (s Sample) HasWorked(earlier Sample, elapsed time.Duration) bool {
	for _, c := range s.Clients {
		if c.Sent <= c.Received || c.Sent < elapsed { // within one tick, the order is unknown
			return true
		}
	}
	writes := s.Writes - earlier.Writes
	hasWritten := s.WrittenBytes-earlier.WrittenBytes > wakeUpBytes*writes || writes > int64(elapsed/wakeUpInterval)
	return hasWritten || s.HasUnknownServer || s.HasToiled(earlier, elapsed)
}
