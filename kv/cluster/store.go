//go:build linux

package cluster

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
)

// nearStore is the client of a Node, with a shortcut to the member in this process. The shortcut saves most
// of the work of the frequent requests. Watches do without it: the client moves them to another member.
type nearStore struct {
	*client.Client
	node *Node
}

type leaseStore interface {
	kv.Store
	kv.Leaser
}

// near sends a request to the local member while its heartbeats succeed. Like the client, it then tries
// the other members, unless the request may have had an effect and is not repeatable.
func near[T any](ctx context.Context, s nearStore, repeatable bool, request func(context.Context, leaseStore) (T, error)) (T, error) {
	if local := s.node.local.Load(); local != nil && local.works.Load() {
		limited, cancel := context.WithTimeout(ctx, s.node.scale(requestTimeout))
		defer cancel()
		result, err := request(limited, local.Member)
		if !errors.Is(err, kv.ErrInternal) || ctx.Err() != nil {
			return result, err
		}
		all := s.node.endpoints(s.node.id.Self())
		_ = s.SetEndpoints(append(all[1:], all[0])) // they are valid
		if local.works.Store(false); !repeatable && !errors.Is(err, kv.ErrNotApplied) {
			return result, err
		}
	}
	return request(ctx, s.Client)
}

func (s nearStore) Get(ctx context.Context, key string, opts kv.GetOptions) (kv.Event, error) {
	if ev, answered, err := s.node.getAfterBarrier(ctx, key, opts); answered {
		return ev, err
	}
	opts.Quorum = true
	return near(ctx, s, true, func(ctx context.Context, to leaseStore) (kv.Event, error) { return to.Get(ctx, key, opts) })
}

func (s nearStore) Set(ctx context.Context, key, value string, opts kv.SetOptions) (kv.Event, error) {
	return near(ctx, s, false, func(ctx context.Context, to leaseStore) (kv.Event, error) { return to.Set(ctx, key, value, opts) })
}

func (s nearStore) Create(ctx context.Context, key, value string, opts kv.CreateOptions) (kv.Event, error) {
	return near(ctx, s, false, func(ctx context.Context, to leaseStore) (kv.Event, error) { return to.Create(ctx, key, value, opts) })
}

// hedgeInterval is the time after which KeepAlive adds another attempt.
const hedgeInterval = 700 * time.Millisecond

// KeepAlive does not wait for one connection. With heavy packet loss, TCP stalls it for longer than a TTL,
// while some of several new connections get through.
func (s nearStore) KeepAlive(ctx context.Context, id kv.LeaseID) (kv.Lease, error) {
	type result struct {
		kv.Lease
		err error
	}
	var attempts sync.WaitGroup
	defer attempts.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	first, renewed := make(chan result, 1), make(chan result, 1)
	attempts.Go(func() {
		l, err := near(ctx, s, true, func(ctx context.Context, to leaseStore) (kv.Lease, error) { return to.KeepAlive(ctx, id) })
		first <- result{l, err}
	})
	for n := 0; ; n++ {
		select {
		case r := <-first:
			return r.Lease, r.err
		case r := <-renewed:
			return r.Lease, nil
		case <-time.After(hedgeInterval):
		}
		others := s.node.endpoints(s.node.id.Self())[1:]
		if len(others) == 0 {
			continue
		}
		skip := n % min(len(others), 2) // the first machines are most likely members
		attempts.Go(func() {
			c, _ := client.New(client.Config{Endpoints: slices.Concat(others[skip:], others[:skip]), Transport: s.node.transport}) // they are valid
			if l, err := c.KeepAlive(ctx, id); err == nil {
				select {
				case renewed <- result{Lease: l}:
				default:
				}
			}
		})
	}
}
