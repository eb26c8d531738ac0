package recordstore

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// stateValue is the value of a unit state's key. The fields after UnitHash are additions to
// fleet 1.0.
type stateValue struct {
	LoadState    string        `json:"loadState"`
	ActiveState  string        `json:"activeState"`
	SubState     string        `json:"subState"`
	MachineState *machineValue `json:"machineState"` // with the ID only
	UnitHash     string        `json:"unitHash"`
	Error        string        `json:"error,omitempty"`
	Health       string        `json:"health,omitempty"`
	Result       string        `json:"result,omitempty"`
	MainPID      int           `json:"mainPID,omitempty"`
	ExitCode     int           `json:"exitCode,omitempty"`
	Since        *time.Time    `json:"since,omitempty"`
	NextRun      time.Time     `json:"nextRun,omitzero"`
	Pending      bool          `json:"pending,omitempty"`
	Restarts     int           `json:"restarts,omitempty"`
	Warning      string        `json:"warning,omitempty"`
	WarningCode  string        `json:"warningCode,omitempty"`
	Address      netip.Addr    `json:"address,omitzero"`
	Private      netip.Addr    `json:"private,omitzero"`
	Run          stored.Run    `json:"run,omitzero"`

	KeepsPortsPrivate bool `json:"keepsPortsPrivate,omitempty"`
}

func encodeState(s record.UnitState) string {
	v := stateValue{
		LoadState:    s.State.Load,
		ActiveState:  s.State.Active,
		SubState:     s.State.Sub,
		MachineState: &machineValue{ID: s.Machine},
		UnitHash:     s.State.Hash.String(),
		Error:        s.State.Error,
		Health:       s.Health,
		Result:       s.State.Result,
		MainPID:      s.State.MainPID,
		ExitCode:     s.State.ExitCode,
		NextRun:      s.State.NextRun.UTC(),
		Pending:      s.State.Pending,
		Restarts:     s.State.Restarts,
		Warning:      s.State.Warning,
		WarningCode:  s.State.WarningCode,
		Address:      s.State.Address,
		Private:      s.State.Private,
		Run:          s.Run,

		KeepsPortsPrivate: s.State.KeepsPortsPrivate,
	}
	if !s.State.Since.IsZero() {
		since := s.State.Since.UTC()
		v.Since = &since
	}
	return encode(v)
}

func decodeState(name, machine, value string) (record.UnitState, error) {
	var v stateValue
	if err := json.Unmarshal([]byte(value), &v); err != nil {
		return record.UnitState{}, fmt.Errorf("unit state: %w", err)
	}
	h, err := unit.ParseHash(v.UnitHash)
	if err != nil {
		return record.UnitState{}, fmt.Errorf("unit state: %w", err)
	}
	s := record.UnitState{Unit: name, Machine: machine, Health: v.Health, Run: v.Run, State: unit.State{
		Name:        name,
		Hash:        h,
		Load:        v.LoadState,
		Error:       v.Error,
		Active:      v.ActiveState,
		Sub:         v.SubState,
		Result:      v.Result,
		MainPID:     v.MainPID,
		ExitCode:    v.ExitCode,
		NextRun:     v.NextRun,
		Pending:     v.Pending,
		Restarts:    v.Restarts,
		Warning:     v.Warning,
		WarningCode: v.WarningCode,
		Address:     v.Address,
		Private:     v.Private,

		KeepsPortsPrivate: v.KeepsPortsPrivate,
	}}
	if v.Since != nil {
		s.State.Since = *v.Since
	}
	return s, nil
}

// PublishState stores the state of a unit on a machine. The state expires after ttl unless
// it is published or refreshed again. A state without a hash is invalid.
func (r *Registry) PublishState(ctx context.Context, s record.UnitState, ttl time.Duration) error {
	return r.publishState(ctx, s, lifetime{ttl: ttl})
}

func (r *Registry) publishState(ctx context.Context, s record.UnitState, life lifetime) error {
	if err := checkKey(s.Unit, s.Machine); err != nil {
		return err
	}
	if s.State.Hash.IsZero() {
		return invalid.Errorf("state of unit %s has no unit hash", s.Unit)
	}
	_, err := r.setFor(ctx, r.keys.state(s.Unit, s.Machine), encodeState(s), life)
	return about("state of unit "+s.Unit, err)
}

// RemoveState removes the published state of a unit on a machine, if there is one.
func (r *Registry) RemoveState(ctx context.Context, unit, machine string) error {
	if err := r.delete(ctx, r.keys.state(unit, machine), kv.DeleteOptions{}); err != nil {
		return err
	}
	return r.deleteIfEmpty(ctx, r.keys.unitStates(unit))
}

func (r *Registry) setLaunched(ctx context.Context, unit, machine string, life lifetime) error {
	if err := checkKey(unit, machine); err != nil {
		return err
	}
	_, err := r.setFor(ctx, r.keys.launched(unit), machine, life)
	return about("unit "+unit, err)
}

// ClearLaunched removes the report of [Registration.SetLaunched]. If another machine has launched the unit
// since, it does nothing.
func (r *Registry) ClearLaunched(ctx context.Context, unit, machine string) error {
	err := r.compareAndDelete(ctx, r.keys.launched(unit), kv.Condition{PrevValue: machine})
	if conditionFailed(err) {
		return nil
	}
	if err != nil {
		return err
	}
	// If SetLaunched ran just after the unit was destroyed, it created the unit's
	// directory again. Remove it.
	return r.deleteIfEmpty(ctx, r.keys.unit(unit))
}

// States reads the states of a unit, or of all units if the name is empty, sorted by unit
// and machine.
func (r *Registry) States(ctx context.Context, unit string) ([]record.UnitState, error) {
	key := r.keys.states()
	if unit != "" {
		if err := checkSegment("unit name", unit); err != nil {
			return nil, err
		}
		key = r.keys.unitStates(unit)
	}
	return readPart(ctx, r, (*Cache).allStates, key)
}
