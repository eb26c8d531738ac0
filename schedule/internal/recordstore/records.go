package recordstore

import (
	"encoding/json"
	"maps"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// records holds the keys of a registry in decoded form. A key with an invalid value is
// treated as missing, except the object of a unit: its error is in unitRecord.corrupt.
type records struct {
	units     map[string]*unitRecord                 // by name
	machines  map[string]*machineRecord              // by ID
	states    map[string]map[string]record.UnitState // by unit and machine
	rebalance *RebalanceRequest                      // nil if there is none
	volumes   map[string][]record.Volume             // by key; immutable values
	batches   batches
	moves     moves
	groups    groupRecords
	histories map[string]release.History // by the name of the key
}

func newRecords() records {
	return records{
		units:     make(map[string]*unitRecord),
		machines:  make(map[string]*machineRecord),
		states:    make(map[string]map[string]record.UnitState),
		volumes:   make(map[string][]record.Volume),
		groups:    groupRecords{byID: map[string]record.VolumeGroup{}, removals: map[string]record.Removal{}},
		batches:   make(batches),
		histories: map[string]release.History{},
		moves:     moves{map[string]*record.Move{}, map[string][]*record.Move{}},
	}
}

// unitRecord holds the keys of one unit. The unit exists if object is not nil.
type unitRecord struct {
	name      string
	object    *unitObject
	source    string            // the value from which object was decoded
	corrupt   error             // why object is invalid, or nil
	created   uint64            // CreatedIndex of object
	version   uint64            // index of the last change, except changes of launched
	desired   string            // desired state; may be invalid
	scheduled string            // machine ID
	launched  string            // machine ID
	pin       string            // machine ID
	ports     map[string]string // by machine ID; immutable
	rollout   *record.Rollout   // immutable; nil if there is none or its value is invalid
	start     uint64            // index of the start request, or 0
	runs      jobRuns
	secondRun *stored.SecondRun // immutable, and without Ports

	application string
	supplies    map[string]stored.Supply // immutable; nil if there are none

	options *unit.Options   // parsed from the unit file when first needed
	profile *unit.Profile   // valid if options is set
	standIn *stored.StandIn // nil until it is derived
}

// machineRecord holds the keys of one machine. The machine is registered if object is not
// nil.
type machineRecord struct {
	object   *record.Machine
	metadata map[string]string // set at run time; overrides object.Metadata
	state    string
	name     string   // outlives object
	units    unitList // immutable; nil if there is none
}

// addTree adds a node and all nodes below it.
func (r *records) addTree(keys keyLayout, n kv.Node) {
	if !n.Dir {
		r.set(keys.parse(n.Key), &n)
	}
	for _, child := range n.Nodes {
		r.addTree(keys, child)
	}
}

// set stores the value of one key. If n is nil, it removes the key and all keys below it.
func (r *records) set(p path, n *kv.Node) {
	if p.name == "" {
		return
	}
	switch p.dir {
	case movesDir:
		r.moves.set(p.name, n)
	case groupsDir:
		r.groups.set(p.name, n)
	case applicationsDir:
		if delete(r.histories, p.name); n != nil {
			r.histories[p.name] = decodeHistory(n)
		}
	case volumesDir:
		var v volumeValue
		if delete(r.volumes, p.name); n != nil && json.Unmarshal([]byte(n.Value), &v) == nil {
			r.volumes[p.name] = v.Copies
		}
	case unitsDir:
		r.batches.set(p, n)
		rec := r.units[p.name]
		if rec == nil {
			rec = &unitRecord{name: p.name}
			r.units[p.name] = rec
		}
		rec.set(p, n)
		if rec.object == nil && rec.desired+rec.scheduled+rec.launched+rec.pin+rec.application == "" && len(rec.ports)+len(rec.supplies) == 0 && rec.rollout == nil && rec.secondRun == nil {
			delete(r.units, p.name)
		}
	case machinesDir:
		rec := r.machines[p.name]
		if rec == nil {
			rec = &machineRecord{metadata: make(map[string]string)}
			r.machines[p.name] = rec
		}
		rec.set(p, n)
		if rec.object == nil && len(rec.metadata) == 0 && rec.state == "" && rec.name == "" && rec.units == nil {
			delete(r.machines, p.name)
		}
	case statesDir:
		r.setState(p, n)
	case engineDir:
		if p.name == rebalanceKey {
			r.rebalance = nil
			if n != nil {
				r.rebalance = decodeRebalance(*n)
			}
		}
	}
}

func (r *records) setState(p path, n *kv.Node) {
	if n != nil && p.field != "" && p.item == "" {
		if s, err := decodeState(p.name, p.field, n.Value); err == nil {
			if r.states[p.name] == nil {
				r.states[p.name] = make(map[string]record.UnitState)
			}
			r.states[p.name][p.field] = s
			return
		}
	}
	delete(r.states[p.name], p.field)
	if len(r.states[p.name]) == 0 || p.field == "" {
		delete(r.states, p.name)
	}
}

func (u *unitRecord) set(p path, n *kv.Node) {
	value := ""
	if n != nil {
		value = n.Value
		u.changedAt(p, n.ModifiedIndex)
	}
	switch {
	case p.field == "" && n == nil:
		*u = unitRecord{name: u.name}
	case p.field == portsKey && p.item == "" && n == nil:
		u.ports = nil
	case p.field == portsKey && p.item != "":
		ports := maps.Clone(u.ports)
		if ports == nil {
			ports = make(map[string]string)
		}
		if ports[p.item] = value; value == "" {
			delete(ports, p.item)
		}
		u.ports = ports
	case p.field == suppliesKey:
		u.supplies = withSupply(u.supplies, p.item, n)
	case p.item != "":
		// The layout has no such key.
	case p.field == objectKey:
		u.object, u.corrupt, u.created, u.options = nil, nil, 0, nil
		u.source = value
		if n != nil {
			o, err := decodeUnitObject(value)
			u.object, u.corrupt, u.created = &o, err, n.CreatedIndex
		}
	case p.field == desiredStateKey:
		u.desired = value
	case p.field == scheduledKey:
		u.scheduled = value
	case p.field == launchedKey:
		u.launched = value
	case p.field == startKey:
		if u.start = 0; n != nil {
			u.start = n.ModifiedIndex
		}
	case p.field == runsKey:
		u.runs = decodeRuns(n)
	case p.field == secondRunKey:
		u.secondRun, u.options = decodeSecondRun(n), nil
	case p.field == applicationKey:
		u.application = value
	case p.field == pinKey:
		u.pin = value
	case p.field == rolloutKey:
		u.rollout, u.options = nil, nil
		if n != nil {
			u.rollout = decodeRollout(u.name, *n)
		}
	}
}

// changedAt records that a key of the unit was written or removed at an index.
func (u *unitRecord) changedAt(p path, index uint64) {
	if p.field != launchedKey {
		u.version = max(u.version, index)
	}
}

// leaving returns the machine that still runs the unit, although it is scheduled to another one.
func (u *unitRecord) leaving() string {
	if u.scheduled == "" || u.launched == u.scheduled {
		return ""
	}
	return u.launched
}

// hash returns the hash of the unit file that a machine uses. During the rollout of a global
// unit, and with a second run, it depends on the machine. For the machine ID "", it returns the hash in
// the unit's object key.
func (u *unitRecord) hash(machine string) unit.Hash {
	if u.secondRun.IsOn(machine) {
		return u.secondRun.Hash
	}
	if u.rollout != nil {
		if h, ok := u.rollout.Machines[machine]; ok {
			return h
		}
	}
	return u.object.UnitHash
}

// neededFiles returns the files that a cache must have for the unit.
func (u *unitRecord) neededFiles(machine string) []unit.Hash {
	if u.secondRun != nil && u.secondRun.IsBeside {
		return []unit.Hash{u.hash(machine), u.secondRun.Hash}
	}
	return []unit.Hash{u.hash(machine)}
}

func (m *machineRecord) set(p path, n *kv.Node) {
	switch {
	case p.field == "" && n == nil:
		*m = machineRecord{}
	case p.field == metadataKey && p.item == "" && n == nil:
		clear(m.metadata)
	case p.field == metadataKey && p.item != "":
		if n == nil {
			delete(m.metadata, p.item)
		} else {
			m.metadata[p.item] = n.Value
		}
	case p.item != "":
		// The layout has no such key.
	case p.field == objectKey:
		m.object = nil
		if n != nil {
			if o, err := decodeMachine(p.name, n.Value); err == nil {
				m.object = &o
			}
		}
	case p.field == unitListKey:
		m.units = nil
		if n != nil && json.Unmarshal([]byte(n.Value), &m.units) != nil {
			m.units = nil
		}
	case p.field == machineNameKey:
		if m.name = ""; n != nil {
			m.name = n.Value
		}
	case p.field == machineStateKey:
		m.state = ""
		if n != nil {
			m.state = n.Value
		}
	}
}

// machine returns a registered machine with its metadata and state.
func (r *records) machine(id string) (record.Machine, bool) {
	rec := r.machines[id]
	if rec == nil || rec.object == nil {
		return record.Machine{}, false
	}
	m := *rec.object
	m.State, _ = record.ParseMachineState(rec.state) // an unknown state is Open
	m.Metadata = maps.Clone(m.Metadata)
	for key, value := range rec.metadata {
		if m.Metadata == nil {
			m.Metadata = make(map[string]string)
		}
		if m.Metadata[key] = value; value == "" {
			delete(m.Metadata, key)
		}
	}
	return m, true
}
