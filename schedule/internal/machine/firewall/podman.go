//go:build linux

package firewall

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/net/kernel"
	"github.com/strakeproject/strake/internal/wait"
)

const (
	// podmanChain publishes ports. Netavark never deletes it.
	podmanChain = "NETAVARK-HOSTPORT-DNAT"
	// flushPause lets a firewall finish a restart, which may flush twice.
	flushPause = 200 * time.Millisecond
)

// PodmanRules brings back the rules for published ports after a firewall has flushed them. The zero value
// is ready. It is not safe for concurrent use.
type PodmanRules struct {
	// handle identifies the table with the rules, or is 0. The name is not enough: after a flush, the next
	// container creates the table again, with only its own rules.
	handle uint64
	// flushed is true if the kernel has reported a flush. The handle does not show one during a repair.
	flushed bool
}

// Keep calls Repair after each flush, and at least once in each interval, which must be positive. It calls
// intact after each success. It returns the first error of Repair, or nil when ctx ends.
func (p *PodmanRules) Keep(ctx context.Context, interval time.Duration, intact func()) error {
	// The watcher also wakes the loop when it has lost messages. Only this flag says that it has seen a flush.
	var flushed atomic.Bool
	watcher := kernel.NewWatcher()
	defer watcher.Close()
	// This fails on a host without netfilter. After any other failure, the interval remains.
	_ = watcher.SubscribeNftables(func(kind uint16, data []byte) bool {
		isFlush := kind == unix.NFT_MSG_DELCHAIN && bytes.Contains(data, nl.ZeroTerminated(podmanChain))
		if isFlush {
			flushed.Store(true)
		}
		return isFlush
	})
	for ctx.Err() == nil {
		p.flushed = flushed.Swap(false) || p.flushed
		if err := p.Repair(ctx); err == nil {
			intact()
		} else if ctx.Err() == nil {
			return err
		}
		select {
		case <-ctx.Done():
		case <-wait.Beat(interval):
		case <-watcher.Changed():
			_ = wait.Sleep(ctx, flushPause) // the loop checks ctx
		}
	}
	return nil
}

// Repair makes Podman write its rules if their table was deleted or replaced since the last call. Call it
// every few seconds, or use Keep. It does nothing on a host without nftables.
func (p *PodmanRules) Repair(ctx context.Context) error {
	handle, err := podmanTable()
	if p.handle == 0 && !p.flushed {
		p.handle = handle
		return nil
	}
	if err != nil || handle == p.handle && !p.flushed {
		return err
	}
	if _, err := command.Output(ctx, 2*time.Minute, "podman", "network", "reload", "--all"); err != nil {
		return fmt.Errorf("the rules were flushed, and podman network reload has failed: %w", err)
	}
	p.flushed = false
	p.handle, err = podmanTable()
	return err
}

// podmanTable returns the handle of the table in which netavark publishes ports, or 0.
func podmanTable() (uint64, error) {
	chains, err := new(nftables.Conn).ListChains()
	i := slices.IndexFunc(chains, func(c *nftables.Chain) bool { return c.Name == podmanChain })
	if i < 0 {
		return 0, err
	}
	const tableHandle = 4 // NFTA_TABLE_HANDLE, which the library omits
	request := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETTABLE, 0)
	request.AddData(&nl.Nfgenmsg{NfgenFamily: uint8(chains[i].Table.Family)})
	request.AddData(nl.NewRtAttr(unix.NFTA_TABLE_NAME, nl.ZeroTerminated(chains[i].Table.Name)))
	replies, err := request.Execute(unix.NETLINK_NETFILTER, 0)
	if err != nil || len(replies) == 0 {
		return 0, err
	}
	attributes, err := nl.ParseRouteAttr(replies[0][nl.SizeofNfgenmsg:])
	for _, a := range attributes {
		if a.Attr.Type == tableHandle {
			return binary.BigEndian.Uint64(a.Value), nil
		}
	}
	return 0, err
}
