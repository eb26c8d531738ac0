package recordstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/unitfile"
	"github.com/strakeproject/strake/unit"
)

// unitObject is the value of a unit's object key.
type unitObject struct {
	Name     string
	UnitHash [len(unit.Hash{})]byte // 20 numbers in JSON
	// Global saves agents from reading every unit file to find the global units. It is nil if
	// fleet 1.0 wrote the key; in that case the agent must read the file.
	Global *bool `json:",omitempty"`
	// Services is true if the options of services in the file count. Earlier versions took a line such as
	// Host= with a warning, and an upgrade must not change or break such a unit.
	Services bool `json:",omitempty"`
	// Copies is like Services, for Copies= and Failover=.
	Copies bool `json:",omitempty"`
	stored.Provenance
}

func decodeUnitObject(value string) (unitObject, error) {
	var o unitObject
	if err := json.Unmarshal([]byte(value), &o); err != nil {
		return o, fmt.Errorf("unit object: %w", err)
	}
	return o, nil
}

// CreateUnit stores a new unit; a file from a user needs [Registry.Admit] first. If the name, the file or the state is invalid, it fails
// with an [*InvalidError]. The desired state of a template must be Inactive. If the name
// is taken, it fails with ErrUnitExists.
func (r *Registry) CreateUnit(ctx context.Context, name string, f *unit.File, desired record.State) error {
	if err := unit.CheckNewName(name); err != nil {
		return &record.InvalidError{Err: err}
	}
	// If two callers create the same unit, only one of them succeeds in creating the
	// object key. The other one must not write the desired state.
	err := r.writeUnit(ctx, "create", name, f, desired, func(ctx context.Context, key, value string) (kv.Event, error) {
		return r.store.Create(ctx, key, value, kv.CreateOptions{})
	})
	if errors.Is(err, kv.ErrKeyExists) {
		return fmt.Errorf("unit %s: %w", name, ErrUnitExists)
	}
	return err
}

// ReplaceUnit changes the file and the desired state of an existing unit, without a rollout.
// The rules of CreateUnit apply. The unit stays on its machine. To replace the file of a
// launched unit, use RollOut: it restores the old file if the new one fails.
func (r *Registry) ReplaceUnit(ctx context.Context, name string, f *unit.File, desired record.State) error {
	return r.replaceUnit(ctx, name, f, desired, false)
}

func (r *Registry) replaceUnit(ctx context.Context, name string, f *unit.File, desired record.State, isUndo bool) error {
	// Update fails if the unit has been destroyed. It does not change the key's
	// CreatedIndex.
	err := r.writeUnit(ctx, "update", name, f, desired, func(ctx context.Context, key, value string) (kv.Event, error) {
		old, err := r.read(ctx, key, false)
		if err == nil && unit.Name(name).IsQuadlet() {
			if u, unreadable := r.Unit(ctx, name); unreadable == nil {
				err = r.inheritImages(ctx, u, f, isUndo)
			} else if !errors.Is(unreadable, errCorrupt) {
				err = unreadable
			}
		}
		if err == nil { // only now: a refused file must not end a rollout
			err = r.delete(ctx, r.keys.rollout(name), kv.DeleteOptions{})
		}
		if err != nil {
			return old, err
		}
		if o, err := decodeUnitObject(old.Node.Value); err == nil {
			value = level.KeepUnknownFields(old.Node.Value, encode(o), value)
		}
		return r.store.Update(ctx, key, value, kv.UpdateOptions{})
	})
	if errors.Is(err, kv.ErrKeyNotFound) {
		return fmt.Errorf("unit %s: %w", name, ErrUnitNotFound)
	}
	return err
}

// writeUnit writes three keys in order: the unit file, the object key (through the callback),
// and the desired state. Until the last write, readers see a new unit as inactive.
func (r *Registry) writeUnit(ctx context.Context, verb, name string, f *unit.File, desired record.State, put func(ctx context.Context, key, value string) (kv.Event, error)) error {
	object, err := r.writeFile(ctx, name, f, desired)
	if err != nil {
		return err
	}
	key := r.keys.object(name)
	_, err = r.write(ctx, verb, key, f, func(ctx context.Context) (kv.Event, error) { return put(ctx, key, object) })
	if err != nil {
		return fmt.Errorf("unit %s: %w", name, err)
	}
	return r.writeDesiredState(ctx, name, desired)
}

// writeFile checks and writes a unit file. It returns the value for the object key of the unit.
func (r *Registry) writeFile(ctx context.Context, name string, f *unit.File, desired record.State) (object string, err error) {
	if err := checkDesiredState(name, desired); err != nil {
		return "", err
	}
	p := stored.Provenance{State: r.mustBindState(name, f)}
	if object, err = objectOf(name, f, true, true, p.After(unit.Links{}, p.ProfileOf(name, f).Links)); err != nil {
		return "", err
	}
	return object, r.storeFile(ctx, name, f)
}

// storeFile writes a file that exists, too: the new index keeps Collect away.
func (r *Registry) storeFile(ctx context.Context, name string, f *unit.File) error {
	_, err := r.set(ctx, r.keys.file(f.Hash()), encode(fileValue{Raw: f.String()}), 0)
	if err == nil {
		err = r.pinOwnImages(ctx, f)
	}
	return about("unit "+name, err)
}

// objectOf returns the value for the object key of a unit with this file. If the options of the
// file are invalid, it returns an [*InvalidError].
func objectOf(name string, f *unit.File, services, copies bool, p stored.Provenance) (string, error) {
	o := unitObject{Name: name, UnitHash: f.Hash(), Services: services && withoutServices(f) != f, Provenance: p}
	o.Copies = copies && withoutCopies(f) != f
	u, _, err := unitfile.Read(name, o.effective(f), unitfile.Estimate)
	if err != nil {
		return "", &record.InvalidError{Err: err}
	}
	o.Global = &u.Global
	return encode(o), nil
}

// effective returns the part of a unit's file from which its options come.
func (o unitObject) effective(f *unit.File) *unit.File {
	if !o.Copies {
		f = withoutCopies(f)
	}
	if o.Services {
		return f
	}
	return withoutServices(f)
}

// SetDesiredState changes the desired state of a unit. For a template only Inactive is
// valid; any other state is an [*InvalidError].
func (r *Registry) SetDesiredState(ctx context.Context, name string, desired record.State) error {
	if err := checkDesiredState(name, desired); err != nil {
		return err
	}
	if err := r.checkExists(ctx, name); err != nil {
		return err
	}
	if desired == record.Launched {
		if err := r.requestRetry(ctx, name); err != nil {
			return err
		}
	}
	return r.writeDesiredState(ctx, name, desired)
}

func (r *Registry) writeDesiredState(ctx context.Context, name string, desired record.State) error {
	_, err := r.set(ctx, r.keys.desiredState(name), string(desired), 0)
	return about("unit "+name, err)
}

func checkDesiredState(name string, desired record.State) error {
	if err := unit.CheckName(name); err != nil {
		return &record.InvalidError{Err: err}
	}
	if strings.HasPrefix(name, "_") {
		return invalid.Errorf("unit name cannot start in %q", "_")
	}
	if _, err := record.ParseState(string(desired)); err != nil {
		return err
	}
	if desired != record.Inactive && unit.Name(name).IsTemplate() {
		return invalid.Errorf("cannot activate template %q", name)
	}
	return nil
}

// checkExists returns ErrUnitNotFound if there is no unit of that name.
func (r *Registry) checkExists(ctx context.Context, name string) error {
	_, err := r.read(ctx, r.keys.object(name), false)
	if errors.Is(err, kv.ErrKeyNotFound) {
		err = ErrUnitNotFound
	}
	return about("unit "+name, err)
}

// DestroyUnit removes a unit in any state, even if its file is unreadable. The agent of its
// machine then stops it.
func (r *Registry) DestroyUnit(ctx context.Context, name string) error {
	if err := unit.CheckName(name); err != nil {
		return &record.InvalidError{Err: err}
	}
	if err := r.checkExists(ctx, name); err != nil {
		return err
	}
	isRun, err := r.isRun(ctx, name)
	if err == nil {
		err = r.delete(ctx, r.keys.unit(name), kv.DeleteOptions{Dir: true, Recursive: true})
	}
	if err == nil && isRun {
		err = r.dropRun(ctx, name)
	}
	return about("unit "+name, err)
}

// SetApplication records the application that a unit belongs to, until the unit is destroyed.
func (r *Registry) SetApplication(ctx context.Context, name, application string) error {
	if err := checkSegment("unit name", name); err != nil {
		return err
	}
	return r.setBeside(ctx, name, application, applicationKey)
}

// setBeside writes a key in the directory of a unit, unless the unit is gone: a later unit with that name
// must not inherit it.
func (r *Registry) setBeside(ctx context.Context, name, value string, path ...string) error {
	if _, err := r.set(ctx, r.keys.key(append([]string{unitsDir, name}, path...)...), value, 0); err != nil {
		return about("unit "+name, err)
	}
	err := r.checkExists(ctx, name)
	if errors.Is(err, ErrUnitNotFound) {
		return errors.Join(err, r.delete(ctx, r.keys.key(unitsDir, name, path[0]), kv.DeleteOptions{Recursive: true}), r.deleteIfEmpty(ctx, r.keys.unit(name)))
	}
	return err
}

// Unit reads one unit.
func (r *Registry) Unit(ctx context.Context, name string) (record.Unit, error) {
	if err := unit.CheckName(name); err != nil {
		return record.Unit{}, &record.InvalidError{Err: err}
	}
	c := r.newSnapshot()
	err := c.load(ctx, r.keys.unit(name))
	if rec := c.records.units[name]; err == nil && rec != nil && rec.scheduled != "" {
		err = c.load(ctx, r.keys.state(name, rec.scheduled))
	}
	var u record.Unit
	if err == nil {
		u, err = c.unit(name)
	}
	if err == nil {
		u.Application = record.ApplicationOf(name, func(other string) record.ApplicationName {
			if other != name { // the template
				err = c.load(ctx, r.keys.unit(other))
			}
			return c.ownApplication(other)
		})
	}
	if err != nil {
		return record.Unit{}, fmt.Errorf("unit %s: %w", name, err)
	}
	return u, nil
}

// Units reads all units, sorted by name. It logs a warning for each unreadable unit and
// leaves it out.
func (r *Registry) Units(ctx context.Context) ([]record.Unit, error) {
	skip := func(name string, err error) { r.log.Warn("cannot read unit, skipping it", "unit", name, "err", err) }
	return readPart(ctx, r, func(c *Cache) []record.Unit { return c.allUnits(skip) }, r.keys.units(), r.keys.states())
}

// Schedule assigns a unit to a machine. If the unit is already assigned to a machine, even
// to the same one, it fails with ErrScheduled.
func (r *Registry) Schedule(ctx context.Context, unit, machine string) error {
	if err := checkKey(unit, machine); err != nil {
		return err
	}
	_, err := r.create(ctx, r.keys.scheduled(unit), machine, 0)
	if errors.Is(err, kv.ErrKeyExists) {
		err = ErrScheduled
	}
	return about("unit "+unit, err)
}

// Unschedule removes a unit from a machine. If the unit is not assigned to that machine, it
// fails with ErrNotScheduled.
func (r *Registry) Unschedule(ctx context.Context, unit, machine string) error {
	if err := checkSegment("unit name", unit); err != nil {
		return err
	}
	err := r.compareAndDelete(ctx, r.keys.scheduled(unit), kv.Condition{PrevValue: machine})
	if conditionFailed(err) {
		err = ErrNotScheduled
	}
	return about("unit "+unit, err)
}

// Reschedule moves a unit from one machine to another in one write. If the unit is not
// assigned to from, it fails with ErrNotScheduled.
func (r *Registry) Reschedule(ctx context.Context, unit, from, to string) error {
	if err := checkKey(unit, to); err != nil {
		return err
	}
	_, err := r.compareAndSwap(ctx, r.keys.scheduled(unit), to, kv.Condition{PrevValue: from}, 0)
	if conditionFailed(err) {
		err = ErrNotScheduled
	}
	return about("unit "+unit, err)
}

// Pin binds a unit to a machine until the unit is destroyed. If the unit is pinned to
// another machine, it fails with ErrPinned.
func (r *Registry) Pin(ctx context.Context, unit, machine string) error {
	if err := checkKey(unit, machine); err != nil {
		return err
	}
	_, err := r.create(ctx, r.keys.pin(unit), machine, 0)
	if errors.Is(err, kv.ErrKeyExists) {
		var ev kv.Event
		if ev, err = r.read(ctx, r.keys.pin(unit), false); err == nil && ev.Node.Value != machine {
			err = ErrPinned
		}
	}
	return about("unit "+unit, err)
}

// SetPorts stores the dynamic ports of a unit on a machine. Call it before the unit is
// scheduled there, because the agent starts the unit with these ports.
func (r *Registry) SetPorts(ctx context.Context, unit, machine string, ports []uint16) error {
	if err := checkKey(unit, machine); err != nil {
		return err
	}
	numbers := strings.Trim(fmt.Sprint(ports), "[]")
	_, err := r.set(ctx, r.keys.ports(unit, machine), numbers, 0)
	return about("unit "+unit, err)
}

// RemovePorts removes the dynamic ports of a unit on a machine, if it has any.
func (r *Registry) RemovePorts(ctx context.Context, unit, machine string) error {
	return about("unit "+unit, r.delete(ctx, r.keys.ports(unit, machine), kv.DeleteOptions{}))
}

// parsePorts parses a value written by SetPorts. It skips invalid numbers.
func parsePorts(value string) []uint16 {
	var ports []uint16
	for _, number := range strings.Fields(value) {
		if n, err := strconv.ParseUint(number, 10, 16); err == nil && n > 0 {
			ports = append(ports, uint16(n))
		}
	}
	return ports
}
