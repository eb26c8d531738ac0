package registry

import (
	"context"
	"encoding/json"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/unit"
)

// Guest is the second copy of a unit during a move that starts first. The machine runs it as if the unit
// were scheduled there, but does not report it as launched.
type Guest struct {
	Machine string
	// Hash is the file of the copy. In a rollout it differs from the file of the unit.
	Hash unit.Hash
	// Ports are its dynamic ports. SetGuest does not store them: call SetPorts first.
	Ports []uint16
}

// guestValue is the value of a guest's key.
type guestValue struct {
	Machine string `json:"machineID"`
	Hash    string `json:"hash"`
}

// decodeGuest returns nil if the value is missing or invalid.
func decodeGuest(n *kv.Node) *Guest {
	var v guestValue
	if n == nil || json.Unmarshal([]byte(n.Value), &v) != nil || v.Machine == "" {
		return nil
	}
	h, err := unit.ParseHash(v.Hash)
	if err != nil {
		return nil
	}
	return &Guest{Machine: v.Machine, Hash: h}
}

// isOn reports whether there is a guest, and it is on the machine.
func (g *Guest) isOn(machine string) bool { return g != nil && g.Machine == machine }

// RunsOn reports whether the unit is scheduled to a machine, or has its Guest there.
func (u Unit) RunsOn(machine string) bool { return u.Machine == machine || u.Guest.isOn(machine) }

// SetGuest starts the second copy of a unit. The file must already be in the registry.
func (r *Registry) SetGuest(ctx context.Context, name string, g Guest) error {
	if err := checkKey(name, g.Machine); err != nil {
		return err
	}
	return r.setBeside(ctx, name, encode(guestValue{g.Machine, g.Hash.String()}), guestKey)
}

// ClearGuest removes the second copy of a unit. It keeps running if the unit is now scheduled to its machine.
func (r *Registry) ClearGuest(ctx context.Context, name string) error {
	if err := checkSegment("unit name", name); err != nil {
		return err
	}
	return r.delete(ctx, r.keys.key(unitsDir, name, guestKey), kv.DeleteOptions{})
}
