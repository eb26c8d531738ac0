package api

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Unit is a unit of the cluster.
type Unit struct {
	// ActualState is the state on the unit's machine. Empty for a global unit.
	ActualState  record.State `json:"currentState,omitempty"`
	DesiredState record.State `json:"desiredState,omitempty"`
	// MachineID is the machine that the unit is scheduled to. It is empty if the unit
	// is not scheduled, and for a global unit.
	MachineID string   `json:"machineID,omitempty"`
	Name      string   `json:"name,omitempty"`
	Options   []Option `json:"options,omitempty"`
	// Application is the application that the unit belongs to. A Client sets it at each read, and never sends it.
	Application record.ApplicationName `json:"-"`
	// OwnApplication is the stored value, which an instance may leave to its template. A request without one keeps it.
	OwnApplication record.ApplicationName `json:"application,omitempty"`
	// HiddenHash is set if the server has hidden values in Options, see [RoleRead]. It is the hash of the real file.
	HiddenHash string `json:"hiddenHash,omitempty"`
}

// Option is one line of a unit file, such as ExecStart=/bin/true.
type Option struct {
	Name    string `json:"name,omitempty"`
	Section string `json:"section,omitempty"`
	Value   string `json:"value,omitempty"`
}

// File returns the unit file.
func (u Unit) File() (*unit.File, error) {
	return unit.NewFile(convert(u.Options, func(o Option) unit.Option { return unit.Option{Section: o.Section, Name: o.Name, Value: o.Value} }))
}

// IsGlobal reports whether the unit has a valid file with Global=true.
func (u Unit) IsGlobal() bool {
	f, err := u.File()
	if err != nil {
		return false
	}
	o, _, err := unit.ParseOptions(u.Name, f)
	return err == nil && o.Global
}

// NewUnit returns the unit for a request that stores a file.
func NewUnit(name string, f *unit.File, desired record.State) Unit {
	return Unit{Name: name, DesiredState: desired, Options: optionsOf(f)}
}

// Stored returns the unit as the registry has it, as far as the API tells.
func (u Unit) Stored() (record.Unit, error) {
	stored := record.Unit{Name: u.Name, DesiredState: u.DesiredState, ActualState: u.ActualState, Machine: u.MachineID}
	stored.Application = u.Application
	stored.OwnApplication = u.OwnApplication
	if u.ActualState == record.Launched {
		stored.LaunchedOn = u.MachineID
	}
	f, err := u.File()
	if err != nil {
		return stored, err
	}
	if stored, err = stored.WithFile(f); err == nil && u.HiddenHash != "" {
		stored.Hash, err = unit.ParseHash(u.HiddenHash)
	}
	return stored, err
}

func optionsOf(f *unit.File) []Option {
	return convert(f.Options(), func(o unit.Option) Option { return Option{Section: o.Section, Name: o.Name, Value: o.Value} })
}

// convert applies a function to each element of a list.
func convert[From, To any](list []From, to func(From) To) (all []To) {
	for _, e := range list {
		all = append(all, to(e))
	}
	return all
}

func unitOf(u record.Unit) Unit {
	return Unit{
		ActualState:    u.ActualState,
		DesiredState:   u.DesiredState,
		MachineID:      u.Machine,
		Name:           u.Name,
		Options:        optionsOf(u.File),
		OwnApplication: u.OwnApplication,
	}
}

// UnitState is the state of a unit on one machine, as systemd reports it.
type UnitState struct {
	// Error is the reason if SystemdLoadState is "error". Error, Health, MainPID, Result and
	// Since are additions to fleet 1.0. A server sends them if the query has detail=true.
	Error string `json:"error,omitempty"`
	Hash  string `json:"hash,omitempty"`
	// Health is "healthy", or the reason why the health check of an active unit fails.
	Health             string     `json:"health,omitempty"`
	MachineID          string     `json:"machineID,omitempty"`
	MainPID            int        `json:"mainPID,omitempty"`
	Name               string     `json:"name,omitempty"`
	Result             string     `json:"result,omitempty"`
	Since              *time.Time `json:"since,omitempty"`
	SystemdActiveState string     `json:"systemdActiveState,omitempty"`
	SystemdLoadState   string     `json:"systemdLoadState,omitempty"`
	SystemdSubState    string     `json:"systemdSubState,omitempty"`
	// Images has REPOSITORY@DIGEST for each image, separated by spaces. It comes with detail=true.
	Images string `json:"images,omitempty"`
}

// stateOf returns a state with the fields of fleet 1.0.
func stateOf(s record.UnitState) UnitState {
	s = confirmed(s)
	return UnitState{
		Hash:               s.State.Hash.String(),
		MachineID:          s.Machine,
		Name:               s.Unit,
		SystemdActiveState: s.State.Active,
		SystemdLoadState:   s.State.Load,
		SystemdSubState:    s.State.Sub,
	}
}

// detailOf returns a state with all fields.
func detailOf(s record.UnitState) UnitState {
	d := stateOf(s)
	s = confirmed(s)
	d.Error, d.Health, d.MainPID, d.Result = s.State.Error, s.Health, s.State.MainPID, s.State.Result
	if d.Images = s.Run.Images; !s.State.Since.IsZero() {
		d.Since = &s.State.Since
	}
	return d
}

// confirmed returns the part of a state that still holds. An outdated failure stays, as in [record.Judge].
func confirmed(s record.UnitState) record.UnitState {
	hasFailed := s.State.Active == "failed" || s.State.Load == "error"
	if s.Outdated == "" || hasFailed {
		return s
	}
	s.Health = ""
	s.State = unit.State{
		Hash:   s.State.Hash,
		Load:   s.State.Load,
		Active: string(record.Unknown),
		Sub:    string(record.Unknown),
		Error:  "it " + s.Outdated,
	}
	return s
}

// Rollout is the replacement of the file of a launched unit.
type Rollout struct {
	Unit  string              `json:"unit"`
	State record.RolloutState `json:"state"`
	// Hash and PreviousHash are the hashes of the new and the old file.
	Hash         string `json:"hash"`
	PreviousHash string `json:"previousHash"`
	// Message is the reason of a failure, or what a pending rollout waits for.
	Message string `json:"message,omitempty"`
	// MachineID is the machine on which the unit has failed, and Journal has its last log lines
	// there.
	MachineID string   `json:"machineID,omitempty"`
	Journal   []string `json:"journal,omitempty"`
	// Machines are the IDs of the machines on which a global unit has the new file, while it is
	// rolling out.
	Machines []string `json:"machines,omitempty"`
}

// Unfinished reports whether the rollout is in progress: the unit waits for its new file, or
// has not yet run long enough with it.
func (r Rollout) Unfinished() bool {
	return r.State == record.RolloutPending || r.State == record.RolloutUpdating
}

func rolloutOf(r record.Rollout) Rollout {
	out := Rollout{
		Unit: r.Unit, State: r.State, Hash: r.New.String(), PreviousHash: r.Old.String(),
		Message: r.Message, MachineID: r.Machine, Journal: r.Journal,
	}
	for _, id := range slices.Sorted(maps.Keys(r.Machines)) {
		if r.Machines[id] == r.New {
			out.Machines = append(out.Machines, id)
		}
	}
	return out
}

// Machine is a registered machine.
type Machine struct {
	ID        string            `json:"id,omitempty"`
	Metadata  map[string]string `json:"metadata,omitempty"`
	PrimaryIP string            `json:"primaryIP,omitempty"`
	// State is open, cordoned or draining. State and Capacity are additions to fleet 1.0. A
	// server sends them if the query has detail=true.
	State string `json:"state,omitempty"`
	// Capacity is nil if the machine does not report it.
	Capacity *Capacity `json:"capacity,omitempty"`
	// Facts are labels that the machine has found out by itself, such as arch. They come with
	// detail=true.
	Facts map[string]string `json:"facts,omitempty"`
}

// Capacity is the amount of resources that a machine has for units.
type Capacity struct {
	MilliCPU int64            `json:"milliCPU"`
	Memory   int64            `json:"memory"` // bytes
	Disk     int64            `json:"disk"`   // bytes
	Counters map[string]int64 `json:"counters,omitempty"`
}

// Stored returns the machine as the registry has it, as far as the API tells.
func (m Machine) Stored() record.Machine {
	stored := record.Machine{ID: m.ID, Metadata: m.Metadata, Facts: m.Facts}
	stored.State, _ = record.ParseMachineState(m.State) // an unknown state is Open
	stored.PublicIP, _ = netip.ParseAddr(m.PrimaryIP)   // an invalid address is unknown
	if c := m.Capacity; c != nil {
		stored.Capacity = &schedule.Resources{CPU: c.MilliCPU, Memory: c.Memory, Disk: c.Disk, Counters: c.Counters}
	}
	return stored
}

func machineDetailOf(m record.Machine) Machine {
	out := machineOf(m)
	out.State, out.Facts = record.FormatMachineState(m.State), m.Facts
	if c := m.Capacity; c != nil {
		out.Capacity = &Capacity{MilliCPU: c.CPU, Memory: c.Memory, Disk: c.Disk, Counters: c.Counters}
	}
	return out
}

// MachineStatus is the state of a machine with its units.
type MachineStatus struct {
	State string `json:"state"` // open, cordoned or draining
	// Units are the names of the units on the machine, except global units.
	Units []string `json:"units,omitempty"`
	// Blocked explains which units cannot leave a draining machine.
	Blocked []schedule.Explanation `json:"blocked,omitempty"`
	// Drain is set for a draining machine. Reason says what a running drain waits for, or why it has failed.
	Drain  DrainState `json:"drain,omitempty"`
	Reason string     `json:"reason,omitempty"`
}

// Step is one change of a plan: the engine places, moves or evicts a unit.
type Step struct {
	Unit  string        `json:"unit"`
	From  string        `json:"from,omitempty"` // machine ID, or empty
	To    string        `json:"to,omitempty"`   // machine ID, or empty
	Cause schedule.Code `json:"cause"`
}

// String returns one line, such as "web.service goes from m1 to m2 (rebalance)".
func (s Step) String() string {
	switch {
	case s.From == "":
		return fmt.Sprintf("%s is placed on %s (%s)", s.Unit, s.To, s.Cause)
	case s.To == "":
		return fmt.Sprintf("%s leaves %s (%s)", s.Unit, s.From, s.Cause)
	}
	return fmt.Sprintf("%s goes from %s to %s (%s)", s.Unit, s.From, s.To, s.Cause)
}

func stepsOf(p schedule.Plan) []Step {
	return convert(p.Steps, func(s schedule.Step) Step { return Step{Unit: s.Unit, From: s.From, To: s.To, Cause: s.Cause} })
}

// rebalanceRequest is the body of POST /rebalance.
type rebalanceRequest struct {
	Goal    string `json:"goal"`
	Budget  int    `json:"budget"`
	MinGain int    `json:"minGain,omitempty"`
}

// rebalanceStatus is the response to GET and POST /rebalance.
type rebalanceStatus struct {
	Pending bool   `json:"waiting,omitempty"` // a request waits for the engine
	Steps   []Step `json:"steps,omitempty"`   // expected moves
}

func machineOf(m record.Machine) Machine {
	out := Machine{ID: m.ID, Metadata: m.Metadata}
	if m.PublicIP.IsValid() {
		out.PrimaryIP = m.PublicIP.String()
	}
	return out
}

// The responses to requests for lists. Each response has one page of the list.
type unitPage struct {
	NextPageToken string `json:"nextPageToken,omitempty"`
	Units         []Unit `json:"units,omitempty"`
}

type statePage struct {
	NextPageToken string      `json:"nextPageToken,omitempty"`
	States        []UnitState `json:"states,omitempty"`
}

type machinePage struct {
	Machines      []Machine `json:"machines,omitempty"`
	NextPageToken string    `json:"nextPageToken,omitempty"`
}

// metadataOp is one operation of PATCH /machines.
type metadataOp struct {
	Op    string        `json:"op"`
	Path  string        `json:"path"`
	Value metadataValue `json:"value"`
}

// metadataValue is a string in JSON, or an object with the field "value". fleet 1.0 accepts
// only the object, although its documentation describes the string.
type metadataValue string

// UnmarshalJSON accepts both forms.
func (v *metadataValue) UnmarshalJSON(data []byte) error {
	if len(data) > 0 && data[0] == '"' {
		return json.Unmarshal(data, (*string)(v))
	}
	var o struct {
		Value string `json:"value"`
	}
	if err := json.Unmarshal(data, &o); err != nil {
		return err
	}
	*v = metadataValue(o.Value)
	return nil
}

// journalLine is one log line of a unit.
type journalLine struct {
	Time       time.Time `json:"time"`
	Unit       string    `json:"unit"`
	Identifier string    `json:"identifier"`
	PID        int       `json:"pid"`
	Message    string    `json:"message"`
	// Error is set in the last line if reading the journal has failed. The other fields
	// are then empty.
	Error string `json:"error,omitempty"`
	// NotLoaded is true if the error is unit.ErrNotLoaded.
	NotLoaded bool `json:"notLoaded,omitempty"`
}
