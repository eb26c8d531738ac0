package recordstore

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Assignment has all that one machine needs to run its units without the store, by unit name.
type Assignment map[string]AssignedUnit

// AssignedUnit is a unit that its agent has prepared: the records of its volumes name the machine.
type AssignedUnit struct {
	Unit    record.Unit
	Secrets map[string][]byte
	Images  unit.Images
	// Bound is true if no other machine can take the unit while its machine is away.
	Bound bool
	// Epochs has Volume.Epoch by the name of each volume that has one.
	Epochs map[string]string
}

// Bind sets the field Bound of all units.
func (a Assignment) Bind(machine record.Machine) {
	var units []record.Unit
	var volumes []record.Volume
	for _, name := range slices.Sorted(maps.Keys(a)) {
		u := a[name].Unit
		if m := u.Move; m != nil && m.From != machine.ID && !u.Global() { // the engine ends a trial without this machine
			continue
		}
		units = append(units, u)
		for _, v := range u.Profile.Volumes {
			if !v.ReadOnly {
				user := record.VolumeUser{Unit: name, Source: v.Source, Free: u.Global() || u.Profile.Unpinned}
				volumes = append(volumes, record.Volume{Name: v.Name, Machine: machine.ID, Users: []record.VolumeUser{user}})
			}
		}
	}
	layout, bound := layout.New(units, []record.Machine{machine}, volumes), map[string]bool{}
	for before := -1; len(bound) > before; {
		before = len(bound)
		for _, u := range units {
			follows := slices.ContainsFunc(u.Options.MachineOf, func(name string) bool { return bound[name] })
			if follows || u.Global() || u.Options.MachineID != "" || layout.Home(u.Name).Reason != "" {
				bound[u.Name] = true
			}
		}
	}
	for name, u := range a {
		u.Bound = bound[name]
		a[name] = u
	}
}

// assignedValue is the stored form of an AssignedUnit.
type assignedValue struct {
	File         []byte            `json:"file"`
	DesiredState record.State      `json:"desiredState"`
	Created      uint64            `json:"created"`
	Ports        []uint16          `json:"ports,omitempty"`
	Secrets      map[string][]byte `json:"secrets,omitempty"`
	Images       unit.Images       `json:"images,omitempty"`
	Bound        bool              `json:"bound,omitempty"`
	Epochs       map[string]string `json:"epochs,omitempty"`
	Services     bool              `json:"services,omitempty"` // see unitObject
	Copies       bool              `json:"copies,omitempty"`   // likewise
	State        bool              `json:"state,omitempty"`    // see stored.Provenance
	Run          record.JobRun     `json:"run,omitzero"`       // the success of a job with Once=yes, or of a Compose service
}

// An encoded Assignment is assignmentHeader and a JSON object. With a Config.SecretKey the object is
// encrypted like a secret with the name assignmentSecret, and with the header as additional data.
const (
	assignmentHeader = "fleet assignment 1\n"
	assignmentSecret = "assignment"
)

// EncodeAssignment returns an assignment for the disk, encrypted with Config.SecretKey if there is one. If
// the previous encoding has the same content, it returns that one. It does not use the store.
func (r *Registry) EncodeAssignment(a Assignment, previous []byte) ([]byte, error) {
	values := map[string]assignedValue{}
	for name, e := range a {
		u := e.Unit
		v := assignedValue{File: []byte(u.File.String()), DesiredState: u.DesiredState, Created: u.Created, Ports: u.Ports, Images: e.Images, Bound: e.Bound, Epochs: e.Epochs}
		v.Copies = u.Options.Copies > 0
		v.State = u.Stored.Provenance.State
		if v.Services = u.Options.Routes != nil || u.Options.AtMostOnce > 0; e.Bound && r.hasSecretKey() {
			v.Secrets = e.Secrets
		}
		if run := u.RunOf(u.Hash); (u.Options.Once || u.Profile.Compose.MayEnd) && run.Result == record.JobSucceeded {
			v.Run = run
		}
		values[name] = v
	}
	text := []byte(encode(values))
	if old, err := r.decryptAssignment(previous); err == nil && bytes.Equal(old, text) {
		return previous, nil
	}
	if !r.hasSecretKey() {
		return append([]byte(assignmentHeader), text...), nil
	}
	aead, err := r.secretCipher(assignmentSecret)
	if err != nil {
		return nil, err
	}
	return aead.Seal([]byte(assignmentHeader), nil, text, []byte(assignmentHeader)), nil
}

// DecodeAssignment reverses EncodeAssignment. The units have no machine, rollout or move.
func (r *Registry) DecodeAssignment(data []byte) (Assignment, error) {
	var values map[string]assignedValue
	text, err := r.decryptAssignment(data)
	if err == nil {
		err = json.Unmarshal(text, &values)
	}
	if err != nil {
		return nil, fmt.Errorf("assignment is damaged, or was encrypted with another key: %w", err)
	}
	a := Assignment{}
	for name, v := range values {
		u := record.Unit{Name: name, DesiredState: v.DesiredState, Created: v.Created, Ports: v.Ports, Runs: []record.JobRun{v.Run}}
		u.Stored.Derive = r.derive
		u.Stored.Provenance.State = v.State
		f, err := unit.Parse(v.File)
		if err == nil {
			u, err = u.WithFile(unitObject{Services: v.Services, Copies: v.Copies}.effective(f))
			u.File, u.Hash = f, f.Hash()
		}
		if err != nil {
			return nil, fmt.Errorf("unit %s: %w", name, err)
		}
		a[name] = AssignedUnit{u, v.Secrets, v.Images, v.Bound, v.Epochs}
	}
	return a, nil
}

func (r *Registry) decryptAssignment(data []byte) ([]byte, error) {
	body, ok := bytes.CutPrefix(data, []byte(assignmentHeader))
	if !ok {
		return nil, errors.New("unknown format")
	}
	if !r.hasSecretKey() {
		return body, nil
	}
	aead, err := r.secretCipher(assignmentSecret)
	if err != nil {
		return nil, err
	}
	return aead.Open(nil, nil, body, []byte(assignmentHeader))
}

func (r *Registry) hasSecretKey() bool { return len(r.secretKey) >= minSecretKey }
