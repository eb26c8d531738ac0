//go:build linux

package kernel

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/wait"
)

// Watcher joins notifications about changes into one channel. It has a goroutine for each source.
type Watcher struct {
	changed chan struct{}   // capacity 1
	open    context.Context // ends with Close
	cancel  context.CancelFunc
	sources sync.WaitGroup
}

// NewWatcher returns a Watcher without sources.
func NewWatcher() *Watcher {
	w := &Watcher{changed: make(chan struct{}, 1)}
	w.open, w.cancel = context.WithCancel(context.Background())
	return w
}

// Subscribe adds the relevant messages of netlink groups as a source.
func (w *Watcher) Subscribe(family int, groups uint32, relevant func(kind uint16, data []byte) bool) error {
	conn, err := netlink.Dial(family, &netlink.Config{Groups: groups})
	if err != nil {
		return fmt.Errorf("watch the network of the host: %w", err)
	}
	context.AfterFunc(w.open, func() { conn.Close() })
	w.sources.Go(func() {
		for {
			messages, err := conn.Receive()
			lost := errors.Is(err, unix.ENOBUFS)
			if err != nil && !lost {
				return
			}
			if lost || slices.ContainsFunc(messages, func(m netlink.Message) bool { return relevant(uint16(m.Header.Type), m.Data) }) {
				wait.Notify(w.changed)
			}
		}
	})
	return nil
}

// SubscribeNftables adds the relevant changes of nftables as a source. The kind is one of unix.NFT_MSG_*.
func (w *Watcher) SubscribeNftables(relevant func(kind uint16, data []byte) bool) error {
	return w.Subscribe(unix.NETLINK_NETFILTER, 1<<(unix.NFNLGRP_NFTABLES-1), func(kind uint16, data []byte) bool {
		return relevant(kind&0xff, data) // the upper byte names the subsystem
	})
}

// Include adds a channel as a source.
func (w *Watcher) Include(changed <-chan struct{}) {
	w.sources.Go(func() {
		for {
			select {
			case <-changed:
				wait.Notify(w.changed)
			case <-w.open.Done():
				return
			}
		}
	})
}

// Changed returns a channel that receives a value after changes.
func (w *Watcher) Changed() <-chan struct{} { return w.changed }

// Close ends all goroutines.
func (w *Watcher) Close() {
	w.cancel()
	w.sources.Wait()
}
