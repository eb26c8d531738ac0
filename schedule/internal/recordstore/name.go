package recordstore

import (
	"cmp"
	"context"
	"errors"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/record"
)

// Names reads the names of all machines. The store remembers the name of a machine that is down.
func (r *Registry) Names(ctx context.Context) (record.Names, error) {
	return readPart(ctx, r, (*Cache).Names, r.keys.machines())
}

// Names is like [Registry.Names]. If Scope.Machine is set, it returns only that machine.
func (c *Cache) Names() record.Names {
	c.mu.Lock()
	defer c.mu.Unlock()
	names := make(record.Names, len(c.records.machines))
	for id, rec := range c.records.machines {
		if m := rec.named(); !m.Down || m.Name != "" {
			names[id] = m
		}
	}
	return names
}

// MachineName is like [record.Names.Of], without a copy of all names.
func (c *Cache) MachineName(id string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return label.MachineName(c.records.machines[id].named().Name, id)
}

func (m *machineRecord) named() record.NamedMachine {
	switch {
	case m == nil:
		return record.NamedMachine{Down: true}
	case m.object == nil:
		return record.NamedMachine{Name: m.name, Down: true}
	}
	return record.NamedMachine{Name: cmp.Or(m.object.Facts[label.NameFact], m.name)}
}

// CheckMachine returns ErrMachineNotFound unless a machine with this ID is or was registered.
func (r *Registry) CheckMachine(ctx context.Context, id string) error {
	isKnown, err := r.exists(ctx, r.keys.machine(id))
	if err == nil && !isKnown || checkSegment("machine ID", id) != nil {
		return record.ErrMachineNotFound
	}
	return err
}

// ForgetName removes the name of a machine that has left the cluster for good.
func (r *Registry) ForgetName(ctx context.Context, machine string) error {
	if err := checkSegment("machine ID", machine); err != nil {
		return err
	}
	return r.delete(ctx, r.keys.machineName(machine), kv.DeleteOptions{})
}

// storeName writes the name of the machine if the store has another one. A failure must not end the
// registration, so the next heartbeat tries again. The caller must hold mu.
func (reg *Registration) storeName(ctx context.Context) {
	if reg.name == "" || reg.name == reg.storedName {
		return
	}
	key := reg.r.keys.machineName(reg.id)
	ev, err := reg.r.read(ctx, key, false)
	if errors.Is(err, kv.ErrKeyNotFound) || err == nil && ev.Node.Value != reg.name {
		_, err = reg.r.set(ctx, key, reg.name, 0)
	}
	if err != nil {
		reg.r.log.Warn("storing the name of the machine failed, retrying", "err", err)
		return
	}
	reg.storedName = reg.name
}
