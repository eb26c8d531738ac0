// Package registry stores the state of a cluster in a key-value store:
//
//	reg := registry.New(store, registry.Config{})
//	err = reg.CreateUnit(ctx, "hello.service", file, registry.Launched)
//
//	cache, err := reg.Follow(ctx, registry.Scope{})
//	defer cache.Close()
//	for {
//		select {
//		case <-ctx.Done():
//			return
//		case <-cache.Changed():
//		}
//		for _, name := range cache.TakeChanges().Units {
//			if u, ok := cache.Unit(name); ok {
//				fmt.Println(name, u.DesiredState)
//			}
//		}
//	}
//
// The registry has the units with their desired states, the machines, the machine that each unit is
// scheduled to, and the state of each unit on its machine. Package record describes these nouns. The keys are
// those of fleet 1.0 with a few additions that fleet ignores, so fleet's own tools can use the same registry.
//
// Pass a [Registry] to package fleet, or to an engine, an agent and a server of the API. For drains, volumes,
// images and all else that fleetctl does, use a client of that API.
//
// Several processes may write at the same time. Writes that could conflict are conditional:
// the later one fails with an error such as [ErrScheduled].
package registry

import (
	"context"
	"iter"
	"log/slog"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/unitfile"
	"github.com/strakeproject/strake/unit"
)

// DefaultPrefix is the root of fleet's keys.
const DefaultPrefix = recordstore.DefaultPrefix

// Config holds the options of a Registry. The zero value is right for most programs.
type Config struct {
	// Prefix is the root of the registry's keys. Default DefaultPrefix.
	Prefix string
	// Timeout is the time limit for each request to the store, except watches. Default 5 s.
	Timeout time.Duration
	// Derive selects how the scheduler uses the limits in a unit's [Service] section, such as MemoryMax.
	// All programs of a cluster must use the same value. Default unitfile.Estimate.
	Derive unitfile.Derive
	// SecretKey encrypts the secrets. It is random text, for example from crypto/rand.Text, and
	// must be the same on all machines. Default: secrets are disabled.
	SecretKey string
	// Logger receives warnings about unreadable entries and failed watches. Default: no logging.
	Logger *slog.Logger
}

// Registry reads and writes the state of a cluster. All methods are safe for concurrent use. Returned errors name
// the key or the unit. They wrap an error of this package, a [*record.InvalidError], or an error of package kv or of
// the context.
type Registry recordstore.Registry

// New returns the registry in store. It does no I/O.
func New(store kv.Store, cfg Config) *Registry {
	return (*Registry)(recordstore.New(store, recordstore.Config{
		Prefix:    cfg.Prefix,
		Timeout:   cfg.Timeout,
		Derive:    cfg.Derive,
		SecretKey: cfg.SecretKey,
		Logger:    cfg.Logger,
	}))
}

func (r *Registry) records() *recordstore.Registry { return (*recordstore.Registry)(r) }

// Errors for errors.Is. ErrUnitNotFound and ErrNoMoves also come from a client of the API. A call that returns one of them had no effect.
var (
	// ErrUnitNotFound means that no unit has that name.
	ErrUnitNotFound = recordstore.ErrUnitNotFound
	// ErrUnitExists means that another unit has that name.
	ErrUnitExists = recordstore.ErrUnitExists
	// ErrScheduled means that the unit is already scheduled to a machine. Unschedule it first.
	ErrScheduled = recordstore.ErrScheduled
	// ErrNotScheduled means that the unit is not scheduled to the machine in the call.
	ErrNotScheduled = recordstore.ErrNotScheduled
	// ErrMachineExists means that another machine has the same ID. Retry when it has left or its TTL has expired.
	ErrMachineExists = recordstore.ErrMachineExists
	// ErrSuperseded means that a newer process has joined with the same machine ID. The older process must stop.
	ErrSuperseded = recordstore.ErrSuperseded
	// ErrNoMoves means that the cluster has machines of fleet 1.0, which cannot take part in a move or a restart.
	ErrNoMoves = recordstore.ErrNoMoves
)

// Unit is a unit of the cluster. Package record describes it, and all other nouns.
type Unit = record.Unit

// UnitState is the state of a unit on one machine.
type UnitState = record.UnitState

// Machine is a machine of the cluster.
type Machine = record.Machine

// State is a desired or actual state of a unit.
type State = record.State

// The states of a unit.
const (
	Inactive = record.Inactive
	Loaded   = record.Loaded
	Launched = record.Launched
)

// Working is the kind of the verdict on a unit that runs as it should.
const Working = record.Working

// CreateUnit stores a new unit. The desired state of a template must be Inactive. If the name is taken, CreateUnit
// fails with ErrUnitExists. As in each write of a file, the file gets the safe defaults, and must not want a port or a
// site of another unit.
func (r *Registry) CreateUnit(ctx context.Context, name string, f *unit.File, desired State) error {
	f, err := r.records().Admit(ctx, name, f, desired, "")
	if err != nil {
		return err
	}
	return r.records().CreateUnit(ctx, name, f, desired)
}

// ReplaceUnit changes the file and the desired state of a unit, without a rollout. The unit stays on its machine.
func (r *Registry) ReplaceUnit(ctx context.Context, name string, f *unit.File, desired State) error {
	f, err := r.records().Admit(ctx, name, f, desired, "")
	if err != nil {
		return err
	}
	return r.records().ReplaceUnit(ctx, name, f, desired)
}

// RollOut asks the engine to replace the file of a launched unit, and to restore the old file if the new one fails.
// The request supersedes an unfinished rollout of the unit.
func (r *Registry) RollOut(ctx context.Context, name string, f *unit.File) error {
	f, err := r.records().Admit(ctx, name, f, record.Launched, "")
	if err != nil {
		return err
	}
	return r.records().RollOut(ctx, name, f)
}

// SetDesiredState changes the desired state of a unit.
func (r *Registry) SetDesiredState(ctx context.Context, name string, desired State) error {
	if _, err := r.records().Admit(ctx, name, nil, desired, ""); err != nil {
		return err
	}
	return r.records().SetDesiredState(ctx, name, desired)
}

// SetApplication records the application that a unit belongs to, until the unit is destroyed.
func (r *Registry) SetApplication(ctx context.Context, name, application string) error {
	return r.records().SetApplication(ctx, name, application)
}

// DestroyUnit removes a unit in any state, even if its file is unreadable. The agent of its machine then stops it.
func (r *Registry) DestroyUnit(ctx context.Context, name string) error {
	return r.records().DestroyUnit(ctx, name)
}

// Schedule assigns a unit to a machine, as an engine does. It fails with ErrScheduled.
func (r *Registry) Schedule(ctx context.Context, name, machine string) error {
	return r.records().Schedule(ctx, name, machine)
}

// Unschedule removes a unit from a machine. It fails with ErrNotScheduled.
func (r *Registry) Unschedule(ctx context.Context, name, machine string) error {
	return r.records().Unschedule(ctx, name, machine)
}

// Unit reads one unit. It fails with ErrUnitNotFound.
func (r *Registry) Unit(ctx context.Context, name string) (Unit, error) {
	return r.records().Unit(ctx, name)
}

// Units reads all units, sorted by name. It logs a warning for each unreadable unit, and leaves it out.
func (r *Registry) Units(ctx context.Context) ([]Unit, error) { return r.records().Units(ctx) }

// States reads the states of a unit, or of all units if the name is empty, sorted by unit and machine.
func (r *Registry) States(ctx context.Context, name string) ([]UnitState, error) {
	return r.records().States(ctx, name)
}

// Machines reads the registered machines, sorted by ID.
func (r *Registry) Machines(ctx context.Context) ([]Machine, error) { return r.records().Machines(ctx) }

// Names reads the names of all machines, also of those that are down.
func (r *Registry) Names(ctx context.Context) (record.Names, error) { return r.records().Names(ctx) }

// Overview reads all machines, units and states, with the verdict on each unit.
func (r *Registry) Overview(ctx context.Context) (record.Overview, error) {
	o, err := r.records().Overview(ctx)
	return o.Overview, err
}

// Secret reads and decrypts a secret.
func (r *Registry) Secret(ctx context.Context, name string) ([]byte, error) {
	return r.records().Secret(ctx, name)
}

// SetSecret encrypts a value and stores it. A unit gets the value at its next start.
func (r *Registry) SetSecret(ctx context.Context, name string, value []byte) error {
	return r.records().SetSecret(ctx, name, value)
}

// Events reads the events at or after since, oldest first.
func (r *Registry) Events(ctx context.Context, since time.Time) ([]record.Event, error) {
	return r.records().Events(ctx, since)
}

// FollowEvents yields the result of Events, and then each event when it is recorded, until ctx ends. Such
// an event can be older than the previous one. While the store is away, FollowEvents waits.
func (r *Registry) FollowEvents(ctx context.Context, since time.Time) iter.Seq[record.Event] {
	return r.records().FollowEvents(ctx, since)
}

// Join registers a machine for ttl, as an agent does. If the ID is registered, it fails with ErrMachineExists, unless both
// have the same non-empty Identity. The incarnation tells the processes of one machine apart: pass new random text.
func (r *Registry) Join(ctx context.Context, m Machine, incarnation string, ttl time.Duration) (*Registration, error) {
	reg, err := r.records().Join(ctx, m, incarnation, ttl)
	return (*Registration)(reg), err
}

// Registration keeps a machine in the cluster.
type Registration recordstore.Registration

// Heartbeat extends the registration by its TTL, or registers the machine again. It fails with ErrSuperseded.
func (reg *Registration) Heartbeat(ctx context.Context) error {
	return (*recordstore.Registration)(reg).Heartbeat(ctx)
}

// Leave removes the machine from the cluster. If a newer process has joined, it does nothing.
func (reg *Registration) Leave(ctx context.Context) error {
	return (*recordstore.Registration)(reg).Leave(ctx)
}

// Judge is [record.Judge].
func Judge(u Unit, s UnitState, trigger string) record.Verdict { return record.Judge(u, s, trigger) }
