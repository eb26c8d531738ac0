package recordstore

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/record"
)

func equalMachines(m record.Machine, o record.Machine) bool {
	return m.ID == o.ID && m.PublicIP == o.PublicIP && m.Version == o.Version && m.Endpoint == o.Endpoint && m.Identity == o.Identity &&
		m.Dedicated == o.Dedicated && m.PortRange == o.PortRange && m.State == o.State && m.TTL == o.TTL && m.Moves == o.Moves && m.Supplies == o.Supplies &&
		maps.Equal(m.Conditions, o.Conditions) && maps.Equal(m.Metadata, o.Metadata) && maps.Equal(m.Facts, o.Facts) && maps.Equal(m.Capabilities, o.Capabilities) && sameCapacity(m.Capacity, o.Capacity)
}

func sameCapacity(a, b *schedule.Resources) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.CPU == b.CPU && a.Memory == b.Memory && a.Disk == b.Disk && maps.Equal(a.Counters, b.Counters)
}

// machineValue is the value of a machine's object key. The fields after Version are
// additions to fleet 1.0.
type machineValue struct {
	ID           string
	PublicIP     string
	Metadata     map[string]string
	Capabilities map[string]bool
	Version      string
	Endpoint     string         `json:",omitempty"`
	Identity     string         `json:",omitempty"`
	Incarnation  string         `json:",omitempty"` // different for each Join
	Capacity     *capacityValue `json:",omitempty"`
	Dedicated    string         `json:",omitempty"`
	PortRange    *[2]uint16     `json:",omitempty"`
	TTL          int64          `json:",omitempty"` // milliseconds
	Level        int            `json:",omitempty"` // the highest level that the machine supports
	Moves        bool           `json:",omitempty"`
	Supplies     bool           `json:",omitempty"`

	Facts      map[string]string `json:",omitempty"`
	Conditions record.Conditions `json:",omitempty"`
}

type capacityValue struct {
	MilliCPU int64
	Memory   int64            // bytes
	Disk     int64            // bytes
	Counters map[string]int64 `json:",omitempty"`
}

func encodeMachine(m record.Machine, incarnation string, ttl time.Duration) string {
	v := machineValue{
		ID:           m.ID,
		Metadata:     m.Metadata,
		Facts:        m.Facts,
		Capabilities: m.Capabilities,
		Version:      m.Version,
		Endpoint:     m.Endpoint,
		Identity:     m.Identity,
		Incarnation:  incarnation,
		Dedicated:    m.Dedicated,
		TTL:          ttl.Milliseconds(),
		Level:        kv.MaxLevel,
		Moves:        m.Moves,
		Supplies:     m.Supplies,
		Conditions:   m.Conditions,
	}
	if c := m.Capacity; c != nil {
		v.Capacity = &capacityValue{MilliCPU: c.CPU, Memory: c.Memory, Disk: c.Disk, Counters: c.Counters}
	}
	if m.PortRange != [2]uint16{} {
		v.PortRange = &m.PortRange
	}
	if m.PublicIP.IsValid() {
		v.PublicIP = m.PublicIP.String()
	}
	return encode(v)
}

func decodeMachine(id, value string) (record.Machine, error) {
	var v machineValue
	if err := json.Unmarshal([]byte(value), &v); err != nil {
		return record.Machine{}, fmt.Errorf("machine %s: %w", id, err)
	}
	m := record.Machine{
		ID:           id,
		Metadata:     v.Metadata,
		Facts:        v.Facts,
		Capabilities: v.Capabilities,
		Version:      v.Version,
		Endpoint:     v.Endpoint,
		Identity:     v.Identity,
		Dedicated:    v.Dedicated,
		Moves:        v.Moves,
		Supplies:     v.Supplies,
		Conditions:   v.Conditions,
		TTL:          time.Duration(v.TTL) * time.Millisecond,
	}
	if c := v.Capacity; c != nil {
		m.Capacity = &schedule.Resources{CPU: c.MilliCPU, Memory: c.Memory, Disk: c.Disk, Counters: c.Counters}
	}
	if v.PortRange != nil {
		m.PortRange = *v.PortRange
	}
	if err := checkMachine(m); err != nil {
		return record.Machine{}, err
	}
	// Treat an invalid address as unknown: the machine can still run units.
	m.PublicIP, _ = netip.ParseAddr(v.PublicIP)
	return m, nil
}

// checkMachine returns an error if the scheduler would refuse the machine, for example
// because of a negative capacity.
func checkMachine(m record.Machine) error {
	return schedule.New(schedule.Options{}).SetMachine(m.Schedulable())
}

// Registration is the membership of a machine in the cluster. It expires if Heartbeat is
// not called within the TTL. If the store is a [kv.Leaser], it hangs on a lease, and a heartbeat writes
// nothing.
type Registration struct {
	r           *Registry
	id          string
	incarnation string
	presence    atomic.Pointer[presence] // stored under mu, when the machine's key hangs on it

	mu    wait.Mutex
	value string // guarded by mu
	index uint64 // ModifiedIndex of the last successful write; guarded by mu
	// inDoubt is true after a failed write, which may have changed the key; guarded by mu
	inDoubt bool
	// name is the fact "hostname", and storedName its last known value in the store; guarded by mu
	name, storedName string
}

// Join registers a machine for ttl. If the ID is already registered, it fails with
// ErrMachineExists, unless both registrations have the same non-empty Identity. This lets a
// restarted agent replace its old registration immediately. The incarnation tells the processes
// of one machine apart: pass new random text to each call.
func (r *Registry) Join(ctx context.Context, m record.Machine, incarnation string, ttl time.Duration) (*Registration, error) {
	if err := checkSegment("machine ID", m.ID); err != nil {
		return nil, err
	}
	if err := checkMachine(m); err != nil {
		return nil, &record.InvalidError{Err: err}
	}
	reg := &Registration{r: r, id: m.ID, value: encodeMachine(m, incarnation, ttl), incarnation: incarnation, name: m.Facts[label.NameFact]}
	var ev kv.Event
	p, err := reg.renewLease(ctx, 0, ttl)
	if err == nil {
		ev, err = r.createFor(ctx, r.keys.machineObject(m.ID), reg.value, p.lifetime())
	}
	if errors.Is(err, kv.ErrKeyExists) {
		ev, err = reg.replace(ctx, m, p.lifetime())
	}
	if err != nil {
		return nil, fmt.Errorf("machine %s: %w", m.ID, err)
	}
	reg.index = ev.Node.ModifiedIndex
	reg.presence.Store(&p)
	reg.storeName(ctx)
	return reg, nil
}

// replace replaces the registration of an earlier process of the same machine.
func (reg *Registration) replace(ctx context.Context, m record.Machine, life lifetime) (kv.Event, error) {
	key := reg.r.keys.machineObject(m.ID)
	old, err := reg.r.read(ctx, key, false)
	if errors.Is(err, kv.ErrKeyNotFound) {
		return reg.r.createFor(ctx, key, reg.value, life)
	}
	if err != nil {
		return kv.Event{}, err
	}
	registered, err := decodeMachine(m.ID, old.Node.Value)
	if err != nil || m.Identity == "" || registered.Identity != m.Identity {
		return kv.Event{}, ErrMachineExists
	}
	ev, err := reg.r.swapFor(ctx, key, reg.value, kv.Condition{PrevIndex: old.Node.ModifiedIndex}, life)
	if conditionFailed(err) {
		return kv.Event{}, ErrMachineExists
	}
	return ev, err
}

// Heartbeat extends the registration by its TTL. If the registration has expired, Heartbeat
// registers the machine again. If a newer process of the machine or another machine with the
// same ID has joined since, it fails with ErrSuperseded.
func (reg *Registration) Heartbeat(ctx context.Context) error {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	last := reg.presence.Load()
	p, err := reg.renewLease(ctx, last.ID, last.ttl)
	if err == nil && (p.ID == 0 || p.Lease != last.Lease || reg.inDoubt) {
		err = reg.keep(ctx, p.lifetime())
		reg.inDoubt = err != nil
	}
	if err != nil {
		return fmt.Errorf("machine %s: %w", reg.id, err)
	}
	p.lapsed = reg.Lapsed()
	reg.presence.Store(&p)
	reg.storeName(ctx)
	return nil
}

// keep gives the machine's key a new lifetime, and creates the key if it is gone.
func (reg *Registration) keep(ctx context.Context, life lifetime) error {
	key := reg.r.keys.machineObject(reg.id)
	err := reg.refresh(ctx, key, life)
	if errors.Is(err, kv.ErrCompareFailed) {
		// Either another process wrote the key, or an earlier heartbeat succeeded
		// and its response was lost. The value tells which.
		var ev kv.Event
		ev, err = reg.r.read(ctx, key, false)
		switch {
		case err == nil && !reg.owns(ev.Node.Value):
			err = ErrSuperseded
		case err == nil:
			reg.index, reg.value = ev.Node.ModifiedIndex, ev.Node.Value
			err = reg.refresh(ctx, key, life)
		}
	}
	if errors.Is(err, kv.ErrKeyNotFound) {
		var ev kv.Event
		if ev, err = reg.r.createFor(ctx, key, reg.value, life); err == nil {
			reg.index = ev.Node.ModifiedIndex
		}
	}
	if errors.Is(err, kv.ErrKeyExists) {
		return ErrSuperseded
	}
	return err
}

// owns reports whether a value comes from this registration. The response to Update may have been lost.
func (reg *Registration) owns(value string) bool {
	var v machineValue
	return value == reg.value || json.Unmarshal([]byte(value), &v) == nil && v.Incarnation != "" && v.Incarnation == reg.incarnation
}

// Update publishes a new description of the machine. It writes nothing if the description is unchanged.
// An m.TTL other than 0 replaces the TTL, and with it the [Registration.Lease]. After an error, retry after the
// next Heartbeat.
func (reg *Registration) Update(ctx context.Context, m record.Machine) error {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	p := *reg.presence.Load()
	ttl := cmp.Or(m.TTL, p.ttl)
	value := encodeMachine(m, reg.incarnation, ttl)
	if value == reg.value && ttl == p.ttl {
		return nil
	}
	if err := checkMachine(m); err != nil {
		return &record.InvalidError{Err: err}
	}
	if ttl != p.ttl {
		var err error
		if p, err = reg.replaceLease(ctx, ttl); err != nil {
			return fmt.Errorf("machine %s: %w", reg.id, err)
		}
	}
	ev, err := reg.r.swapFor(ctx, reg.r.keys.machineObject(reg.id), value, kv.Condition{PrevIndex: reg.index}, p.lifetime())
	if reg.inDoubt = reg.inDoubt || err != nil; err != nil {
		return fmt.Errorf("machine %s: %w", reg.id, err)
	}
	reg.value, reg.index, reg.name = value, ev.Node.ModifiedIndex, m.Facts[label.NameFact]
	reg.presence.Store(&p)
	reg.storeName(ctx)
	return nil
}

// refresh renews the lifetime if no other process has written the key.
func (reg *Registration) refresh(ctx context.Context, key string, life lifetime) error {
	ctx, cancel := context.WithTimeout(ctx, reg.r.timeout)
	defer cancel()
	value, opts := "", kv.UpdateOptions{TTL: life.ttl, Refresh: true}
	if life.lease != 0 {
		value, opts = reg.value, kv.UpdateOptions{Lease: life.lease}
	}
	ev, err := reg.r.store.CompareAndSwap(ctx, key, value, kv.Condition{PrevIndex: reg.index}, opts)
	if err != nil {
		return fmt.Errorf("refresh %s: %w", key, err)
	}
	reg.index = ev.Node.ModifiedIndex
	return nil
}

// Leave removes the machine from the cluster. If a newer process has joined, it does
// nothing.
func (reg *Registration) Leave(ctx context.Context) error {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	reg.presence.Store(&presence{Lease: reg.Lease(), ttl: reg.presence.Load().ttl}) // the engine no longer relies on it
	record, err := reg.r.deregister(ctx, reg.id, kv.Condition{PrevValue: reg.value}, record.EventMachineDown, "has shut down cleanly")
	if err != nil {
		return fmt.Errorf("machine %s: %w", reg.id, err)
	}
	record()
	return nil
}

// Deregister is like [Registration.Leave], for a machine that cannot do it itself. If its agent still
// reaches the store, it registers again.
func (r *Registry) Deregister(ctx context.Context, machine string) error {
	record, err := r.deregister(ctx, machine, kv.Condition{}, record.EventMachineDown, "was removed from the cluster")
	record()
	return err
}

// SetMachineState opens, cordons or drains a machine. The state remains when the machine
// leaves and joins again. Engines of fleet 1.0 ignore it.
func (r *Registry) SetMachineState(ctx context.Context, machine string, s schedule.MachineState) error {
	if err := checkSegment("machine ID", machine); err != nil {
		return err
	}
	key := r.keys.machineState(machine)
	var err error
	if s == schedule.Draining {
		err = r.forgetDrain(ctx, machine)
	}
	if s == schedule.Open {
		err = r.delete(ctx, key, kv.DeleteOptions{})
	} else if err == nil {
		_, err = r.set(ctx, key, record.FormatMachineState(s), 0)
	}
	if err == nil && s != schedule.Draining {
		err = r.editDrain(ctx, machine, func(m *record.Move) { m.Dismissed = m.HoldsBack() })
	}
	return about("state of machine "+machine, err)
}

// Machines reads the registered machines, sorted by ID.
func (r *Registry) Machines(ctx context.Context) ([]record.Machine, error) {
	return readPart(ctx, r, (*Cache).Machines, r.keys.machines())
}

// metadataName matches the metadata keys that fleet 1.0 accepts.
var metadataName = regexp.MustCompile(`^[A-Za-z0-9_.-]+$`)

// CheckMetadata returns an [*InvalidError] if SetMetadata would refuse the machine ID or the
// metadata key.
func CheckMetadata(machine, key string) error {
	if checkSegment("machine ID", machine) != nil || checkSegment("metadata key", key) != nil || !metadataName.MatchString(key) {
		return invalid.Errorf("machine metadata path invalid")
	}
	return nil
}

// SetMetadata sets a metadata value of a machine. It overrides the value that the machine
// publishes. An empty value hides the published one. The value remains when the machine
// leaves and joins again.
func (r *Registry) SetMetadata(ctx context.Context, machine, key, value string) error {
	if err := CheckMetadata(machine, key); err != nil {
		return err
	}
	_, err := r.set(ctx, r.keys.metadata(machine, key), value, 0)
	return about("metadata of machine "+machine, err)
}
