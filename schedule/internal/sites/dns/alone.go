package dns

import (
	"bytes"
	"context"
	"encoding/json"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Fallback is the source of the answers until the first read of the registry succeeds. A name with an
// active unit on this machine then gives only this machine. Other names give their last known machines.
type Fallback struct {
	// File keeps the healthy units of the other machines. Serve writes it when they change.
	File string
	// Machine has the ID and the PublicIP of this machine, and the label.OverlayFact if its tunnel is up.
	Machine record.Machine
	// Units returns the units that are active on this machine. Required.
	Units func(context.Context) ([]record.Unit, error)
	// States returns the states of the units on this machine. Default: its containers have no names.
	States func(context.Context) ([]unit.State, error)
}

// saveDelay joins the changes of a rollout into few writes.
const saveDelay = time.Second

// endpoint is a healthy unit on one machine. Fallback.File is a list of them.
type endpoint struct {
	Unit    unit.Name   `json:"unit"`
	Machine string      `json:"machineID"`
	Addr    netip.Addr  `json:"address"`
	Ports   []unit.Port `json:"ports,omitempty"`
	// Private replaces Addr for the clients on the machines.
	Private *private `json:"private,omitempty"`
	// Container makes this the endpoint of a container, healthy or not. Addr is then not valid.
	Container *container `json:"container,omitempty"`

	isSpare bool // only the name of the instance gives it
}

func endpointOf(u record.Unit, m record.Machine) endpoint {
	e := endpoint{Unit: unit.Name(u.Name), Machine: m.ID, Addr: m.PublicIP, Ports: slices.Clone(u.Options.Ports)}
	for _, dynamic := range u.Ports { // reserved for both protocols
		e.Ports = append(e.Ports, unit.Port{Number: dynamic}, unit.Port{Number: dynamic, UDP: true})
	}
	return e
}

// endpoints skips a source that fails: some names are better than none.
func (f *Fallback) endpoints(ctx context.Context) (all []endpoint) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	units, _ := f.Units(ctx)
	states := f.states(ctx)
	for _, u := range units {
		e := endpointOf(u, f.Machine)
		e.Private = privateOf(u, f.Machine, states[u.Name])
		all = append(all, e)
	}
	local := all
	var saved []endpoint
	if text, err := os.ReadFile(f.File); err != nil || json.Unmarshal(text, &saved) != nil {
		saved = nil
	}
	for _, e := range saved {
		e.isSpare = slices.ContainsFunc(local, func(l endpoint) bool { return l.Unit.Prefix() == e.Unit.Prefix() })
		if e.Private != nil && e.Private.IsPublished && !hasTunnel(f.Machine) {
			e.Private = nil
		}
		if e.Addr.IsValid() && !slices.ContainsFunc(local, func(l endpoint) bool { return l.Unit == e.Unit }) {
			all = append(all, e)
		}
	}
	return append(all, f.containers(units, states, saved)...)
}

// states returns the states of this machine by unit.
func (f *Fallback) states(ctx context.Context) map[string]unit.State {
	byUnit := map[string]unit.State{}
	if f.States != nil {
		states, _ := f.States(ctx) // some names are better than none
		for _, s := range states {
			byUnit[s.Name] = s
		}
	}
	return byUnit
}

func (f *Fallback) save(all []endpoint) error {
	all = slices.DeleteFunc(append([]endpoint{}, all...), func(e endpoint) bool { return e.Machine == f.Machine.ID })
	text, err := json.Marshal(all)
	if old, _ := os.ReadFile(f.File); err != nil || bytes.Equal(old, text) {
		return err
	}
	return atomicfile.Write(f.File, bytes.NewReader(text), atomicfile.Options{Mode: 0o600, Sync: true})
}
