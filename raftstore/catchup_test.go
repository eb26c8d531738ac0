package raftstore_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/raftstore"
)

// slowLink carries the bulk messages to one member in order, at 1 MB/s. All others overtake them.
type slowLink struct {
	raftstore.Transport
	to    *atomic.Uint64
	bytes *atomic.Int64
	queue chan raftstore.Message
}

func (l slowLink) Send(m raftstore.Message) {
	if !m.Bulk || m.To != l.to.Load() {
		l.Transport.Send(m)
		return
	}
	l.bytes.Add(int64(len(m.Data)))
	select {
	case l.queue <- m:
	default:
	}
}

func (l slowLink) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case m := <-l.queue:
			if wait.Sleep(ctx, time.Duration(len(m.Data))*time.Microsecond) == nil {
				l.Transport.Send(m)
			}
		}
	}
}

func TestAMemberBehindASlowLinkGetsEachEntryOnce(t *testing.T) {
	t.Parallel()
	for _, past := range []string{"was there", "was away", "never ran"} {
		t.Run(past, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var slow atomic.Uint64
				var sent atomic.Int64
				c := newCluster(t, "a", "b", "c")
				c.tune = func(cfg *raftstore.Config) {
					link := slowLink{cfg.Transport, &slow, &sent, make(chan raftstore.Message, 1000)}
					cfg.Transport = link
					go link.run(t.Context())
				}
				c.start("a", &journal{})
				c.start("b", &journal{})
				leader := c.leader("a", "b")
				startSlow := func() { slow.Store(c.start("c", &journal{}).Status().ID) }
				if past != "never ran" {
					startSlow()
					c.barrier("c")
				}
				if past == "was away" {
					c.stop("c")
				}
				const commands, size = 40, 16 << 10
				for i := range commands {
					if i == commands/2 && past != "was there" {
						time.Sleep(time.Second) // what is on its way gets lost
						sent.Store(0)
						startSlow()
					}
					c.propose(leader, strings.Repeat("x", size))
					time.Sleep(5 * time.Millisecond)
				}
				c.barrier("c")
				if got := len(c.states["c"].commands()); got != commands {
					t.Errorf("c has %d commands, want %d", got, commands)
				}
				if got := sent.Load(); got > commands*size*5/4 {
					t.Errorf("the leader sent %d bytes for a log of %d", got, commands*size)
				}
			})
		})
	}
}
