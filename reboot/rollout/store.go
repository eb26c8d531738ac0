package rollout

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/host/oschannel"
	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/reboot"
)

const (
	root        = "/coreos.com/updateengine/rollout"
	channelsDir = root + "/channels"
	machinesDir = root + "/machines"

	requestTimeout = 15 * time.Second
)

// Cluster is the state of all rollouts at one moment.
type Cluster struct {
	// Rollouts has an entry for the channel of each machine.
	Rollouts map[string]Rollout
	Machines []Machine

	stored map[string]kv.Node // by key
}

// Read returns the state of the machines for which exists returns true. A nil function selects all.
func Read(ctx context.Context, store kv.Store, exists func(id string) bool) (Cluster, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	c := Cluster{Rollouts: map[string]Rollout{}, stored: map[string]kv.Node{}}
	ev, err := store.Get(ctx, root, kv.GetOptions{Recursive: true, Sorted: true, Quorum: true})
	if err != nil && !errors.Is(err, kv.ErrKeyNotFound) {
		return c, fmt.Errorf("read %s: %w", root, err)
	}
	for _, dir := range ev.Node.Nodes { // the channels come first
		for _, n := range dir.Nodes {
			if c.stored[n.Key] = n; dir.Key != machinesDir || exists != nil && !exists(kv.Base(n.Key)) {
				continue
			}
			m, err := decode[Machine](n)
			if _, known := c.Rollouts[m.Channel]; err == nil && !known {
				c.Rollouts[m.Channel], err = decode[Rollout](c.stored[kv.Join(channelsDir, m.Channel)])
			}
			if err != nil {
				return c, err
			}
			c.Machines = append(c.Machines, m)
		}
	}
	return c, nil
}

// Machine returns the record of a machine.
func (c Cluster) Machine(id string) (Machine, bool) {
	if i := slices.IndexFunc(c.Machines, func(m Machine) bool { return m.ID == id }); i >= 0 {
		return c.Machines[i], true
	}
	return Machine{}, false
}

func (c Cluster) machinesOf(channel string) []Machine {
	return slices.DeleteFunc(slices.Clone(c.Machines), func(m Machine) bool { return m.Channel != channel })
}

func decode[T Machine | Rollout](n kv.Node) (record T, err error) {
	if n.Value != "" {
		if err = json.Unmarshal([]byte(n.Value), &record); err != nil {
			err = fmt.Errorf("%s: %w", n.Key, err)
		}
	}
	return record, err
}

// swap writes a record if its key is unchanged since c was read.
func swap[T Machine | Rollout](ctx context.Context, store kv.Store, c Cluster, key string, record T) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	n, exists := c.stored[key]
	old, errOld := decode[T](n)
	before, errBefore := json.Marshal(old)
	after, err := json.Marshal(record)
	switch err = errors.Join(err, errOld, errBefore); {
	case err != nil:
	case exists:
		value := level.KeepUnknownFields(n.Value, string(before), string(after), "version")
		_, err = store.CompareAndSwap(ctx, key, value, kv.Condition{PrevIndex: n.ModifiedIndex}, kv.UpdateOptions{})
	default:
		_, err = store.Create(ctx, key, string(after), kv.CreateOptions{})
	}
	return err
}

func isConflict(err error) bool {
	return errors.Is(err, kv.ErrCompareFailed) || errors.Is(err, kv.ErrKeyExists)
}

// change edits the record of a channel, and returns the result.
func change(ctx context.Context, store kv.Store, channel string, edit func(*Rollout)) (Rollout, error) {
	for {
		c, err := Read(ctx, store, nil)
		if err != nil {
			return Rollout{}, err
		}
		r, ok := c.Rollouts[channel]
		if !ok {
			return r, fmt.Errorf("no machine follows the channel %q", channel)
		}
		edit(&r)
		if err := swap(ctx, store, c, kv.Join(channelsDir, channel), r); !isConflict(err) {
			return r, err
		}
	}
}

// RequestCheck makes the machines of a channel look for an update now. See Machine.Checks. A retry is safe.
func RequestCheck(ctx context.Context, store kv.Store, channel string) error {
	_, err := change(ctx, store, channel, func(r *Rollout) { r.Checks++ })
	return err
}

// Pause admits no machine of a channel until [Resume], and disarms the machines that have not rebooted yet.
// Other reboots go on. A retry is safe.
func Pause(ctx context.Context, store kv.Store, channel string) error {
	_, err := change(ctx, store, channel, func(r *Rollout) { r.Paused = true })
	return err
}

// Resume ends a pause, and the halt of a failed version. That version gets a new canary. To end the halt and
// skip the version, call [reboot.Resume]. A retry is safe.
func Resume(ctx context.Context, store kv.Store, channel string) error {
	return proceed(ctx, store, channel, func(r *Rollout) {
		if bad, _ := r.IsBad(r.Failure.Version); !bad.Back {
			*r = r.withBad(r.Failure.Version)
		}
	})
}

// Rollback declares a version bad, and makes the machines of a channel that run it return to
// Versions.Previous, one by one. It also ends a pause, and the halt of a failed version. A retry is safe.
func Rollback(ctx context.Context, store kv.Store, channel, version string) error {
	if err := oschannel.CheckVersion(version); err != nil {
		return err
	}
	return proceed(ctx, store, channel, func(r *Rollout) {
		*r = r.withBad(version, Failure{Version: version, Reason: "it was rolled back", Back: true})
	})
}

func proceed(ctx context.Context, store kv.Store, channel string, edit func(*Rollout)) error {
	h, err := reboot.Halted(ctx, store)
	if err != nil {
		return err
	}
	r, err := change(ctx, store, channel, func(r *Rollout) {
		if reason, isLost := r.lostFailure(h); isLost {
			*r, _ = r.fail(h.Holder, reason)
		}
		edit(r)
		r.Paused = false
	})
	if err != nil || r.Failure == (Failure{}) {
		return err
	}
	if err := reboot.Resume(ctx, store); err != nil {
		return err
	}
	_, err = change(ctx, store, channel, func(now *Rollout) { // the agents would do it later
		if now.Failure == r.Failure {
			now.Failure = Failure{}
		}
	})
	return err
}
