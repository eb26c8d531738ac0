//go:build unix

package trust

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/kv"
)

// Machine is a machine of the cluster. No two machines have the same Name, ID or Addr.
type Machine struct {
	// Name is for people, for example the hostname.
	Name string
	// ID is for programs, for example the content of /etc/machine-id.
	ID string
	// Addr is the address at which the other machines reach the machine.
	Addr netip.Addr
	// KeyHash identifies the public key. Create and Join set it.
	KeyHash string
	// Witness marks a machine that only votes in the store, and does no other work. It has all data and
	// keys. It can join a cluster of level 1 or higher.
	Witness bool `json:",omitempty"`
}

func (m Machine) check() error {
	switch {
	case m.Name == "" || strings.Trim(strings.ToLower(m.Name), "abcdefghijklmnopqrstuvwxyz0123456789._-") != "":
		return fmt.Errorf("machine name %q must consist of letters, digits and ._-", m.Name)
	case m.ID == "" || !m.Addr.IsValid() || m.Addr.IsUnspecified():
		return fmt.Errorf("machine %s needs an ID and an address", m.Name)
	}
	return nil
}

const listKey = "/_cluster/machines"

// list is the value of listKey. It also has the tokens, so that one write uses up a token and adds
// the machine.
type list struct {
	Version  uint64    // grows with each change
	Machines []Machine // in the order of joining
	Tokens   []unusedToken
	Level    int           `json:",omitempty"`
	Timing   time.Duration `json:",omitempty"`
}

type unusedToken struct {
	SecretHash string
	Expires    time.Time // by the clock of the issuer
	Issuer     string    `json:",omitempty"` // a KeyHash; version 0.1.0 drops it
}

func (l list) encode() string {
	text, _ := json.Marshal(l) // cannot fail for this type
	return string(text)
}

// Machines returns the last known list of machines, in the order of joining. The caller must not
// modify it.
func (id *Identity) Machines() []Machine {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.list.Machines
}

// ReadMachines returns the list of machines in a store. It needs no Identity, and so also reads a restored backup.
func ReadMachines(ctx context.Context, store kv.Store) ([]Machine, error) {
	var l list
	ev, err := store.Get(ctx, listKey, kv.GetOptions{})
	if err == nil {
		err = json.Unmarshal([]byte(ev.Node.Value), &l)
	}
	if err != nil {
		return nil, fmt.Errorf("read the list of machines: %w", err)
	}
	return l.Machines, nil
}

// Version returns the version of the last known list of machines. It grows with each change.
func (id plumbing) Version() uint64 {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.list.Version
}

// Level returns the last known level of the cluster, see [kv.MaxLevel].
func (id *Identity) Level() int {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.list.Level
}

// RaiseLevel makes the cluster refuse the joins of versions below a level. It fails unless all machines
// of the cluster are among the ready ones. A retry is safe.
func (id plumbing) RaiseLevel(ctx context.Context, store kv.Store, level int, ready []Machine) error {
	return id.update(ctx, store, func(l *list) error {
		for _, m := range l.Machines {
			if l.Level < level && !slices.Contains(ready, m) {
				return fmt.Errorf("machine %s is not ready for level %d", m.Name, level)
			}
		}
		l.Level = max(l.Level, level)
		return nil
	})
}

// timingLevel is the cluster level from which all machines follow the timing.
const timingLevel = 6

// Timing returns the last known value of SetTiming, or 0. It is a part of the list of machines, because a machine
// needs it before it reaches the store.
func (id plumbing) Timing() time.Duration {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.list.Timing
}

// SetTiming stores the time after which a silent machine counts as lost. Package cluster derives its timers
// from that time. The error matches errors.ErrUnsupported while the level of the cluster is too low. A retry is safe.
func (id plumbing) SetTiming(ctx context.Context, store kv.Store, timing time.Duration) error {
	return id.update(ctx, store, func(l *list) error {
		if l.Level < timingLevel {
			return fmt.Errorf("%w: a timing needs cluster level %d, and the cluster has level %d", errors.ErrUnsupported, timingLevel, l.Level)
		}
		l.Timing = timing
		return nil
	})
}

// Changed returns a channel that is closed when the result of Machines or the timing of the cluster may have changed.
func (id *Identity) Changed() <-chan struct{} {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.changed
}

// Follow keeps the list of machines up to date until ctx ends. It logs errors and retries. Several
// calls may follow different members of the store: the latest list wins.
func (id *Identity) Follow(ctx context.Context, store kv.Store, log *slog.Logger) {
	for n, err := range kv.Follow(ctx, store, listKey) {
		if err != nil || n.Value == "" {
			log.Debug("failed to read the list of machines, retrying", "err", err)
		} else if _, err := id.adopt(n.Value); err != nil {
			log.Error("failed to update the list of machines", "err", err)
		}
	}
}

// Refresh reads the current list of machines from a quorum of the store.
func (id *Identity) Refresh(ctx context.Context, store kv.Store) error {
	return id.update(ctx, store, func(*list) error { return nil })
}

// Revoke removes a machine from the list. It also cancels all unused tokens, because the machine may
// know them. A retry is safe.
func (id *Identity) Revoke(ctx context.Context, store kv.Store, m Machine) error {
	return id.update(ctx, store, func(l *list) error {
		if i := slices.Index(l.Machines, m); i >= 0 {
			l.Machines, l.Tokens = slices.Delete(l.Machines, i, i+1), nil
		}
		return nil
	})
}

// Replace sets the list in a recovered store, and cancels all unused tokens. The new list has a version
// above the given one, which must not be lower than that of any machine. Replace fails unless it has saved
// the list on this machine. A retry is safe.
func (id plumbing) Replace(ctx context.Context, store kv.Store, machines []Machine, version uint64) error {
	_, err := store.Create(ctx, listKey, list{}.encode(), kv.CreateOptions{}) // a salvaged store may lack it
	if err != nil && !errors.Is(err, kv.ErrKeyExists) {
		return fmt.Errorf("write the list of machines: %w", err)
	}
	err = id.update(ctx, store, func(l *list) error {
		l.Machines, l.Tokens, l.Version = machines, nil, max(l.Version, version)
		return nil
	})
	if err == nil {
		_, err = id.adopt(list{}.encode()) // update ignores errNotSaved
	}
	return err
}

// update changes the list in the store with compare-and-swap. If the outcome of the write is unknown,
// it runs the callback again, which must then accept its own change.
func (id *Identity) update(ctx context.Context, store kv.Store, change func(*list) error) error {
	for {
		known := id.Level()
		ev, err := store.Get(ctx, listKey, kv.GetOptions{Quorum: true})
		if err != nil {
			return fmt.Errorf("read the list of machines: %w", err)
		}
		l, err := id.adopt(ev.Node.Value)
		if err != nil && !errors.Is(err, errNotSaved) {
			return err
		}
		before := l.encode()
		l.Level = max(l.Level, known) // a salvaged store may lack the field
		if err := change(&l); err != nil || l.encode() == before {
			return err
		}
		l.Version++
		value := level.KeepUnknownFields(ev.Node.Value, before, l.encode())
		switch _, err := store.CompareAndSwap(ctx, listKey, value, kv.Condition{PrevIndex: ev.Node.ModifiedIndex}, kv.UpdateOptions{}); {
		case err == nil:
			_, _ = id.adopt(l.encode()) // see errNotSaved
			return nil
		case !errors.Is(err, kv.ErrCompareFailed) && !errors.Is(err, kv.ErrOutcomeUnknown):
			return fmt.Errorf("write the list of machines: %w", err)
		}
	}
}

// adopt parses a list. If the list is newer than the copy of this machine, it replaces the copy.
func (id *Identity) adopt(value string) (l list, err error) {
	if err := json.Unmarshal([]byte(value), &l); err != nil {
		return l, fmt.Errorf("%s: %w", listKey, err)
	}
	id.mu.Lock()
	defer id.mu.Unlock()
	id.list.Level = max(id.list.Level, l.Level) // version 0.1.0 saves a list without its level
	if l.Version > id.list.Version {
		id.list = list{Version: l.Version, Machines: slices.Clone(l.Machines), Level: id.list.Level, Timing: l.Timing}
		close(id.changed)
		id.changed = make(chan struct{})
	}
	// Check the file each time: a write may have failed, and other processes write it, too.
	var saved list
	if readFile(id.dir, machinesFile, &saved) == nil && saved.Version >= id.list.Version && saved.Level >= id.list.Level {
		return l, nil
	}
	if saved.Version < id.list.Version || saved.Machines == nil {
		saved.Version, saved.Machines = id.list.Version, id.list.Machines
		saved.Timing = id.list.Timing
	}
	saved.Level = max(saved.Level, id.list.Level)
	if err := writeFile(id.dir, machinesFile, saved); err != nil {
		return l, fmt.Errorf("%w: %w", errNotSaved, err)
	}
	return l, nil
}

// errNotSaved is only logged, so that a machine with a full disk keeps its access to the store.
var errNotSaved = errors.New("the list is only in memory")
