package recordstore

import (
	"context"
	"encoding/json"
	"maps"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
)

// SetSupply writes the Supply of a unit on a machine.
func (r *Registry) SetSupply(ctx context.Context, name, machine string, s stored.Supply) error {
	if err := checkKey(name, machine); err != nil {
		return err
	}
	return r.setBeside(ctx, name, encode(s), suppliesKey, machine)
}

// RemoveSupply releases a machine from keeping the images of a unit.
func (r *Registry) RemoveSupply(ctx context.Context, name, machine string) error {
	if err := checkKey(name, machine); err != nil {
		return err
	}
	return r.delete(ctx, r.keys.key(unitsDir, name, suppliesKey, machine), kv.DeleteOptions{})
}

// withSupply returns a changed copy of the supplies. Without a node, it removes one or all.
func withSupply(old map[string]stored.Supply, machine string, n *kv.Node) map[string]stored.Supply {
	next := maps.Collect(maps.All(old))
	maps.DeleteFunc(next, func(id string, _ stored.Supply) bool { return id == machine || machine == "" })
	if s := (stored.Supply{}); n != nil && machine != "" && json.Unmarshal([]byte(n.Value), &s) == nil {
		next[machine] = s
	}
	if len(next) == 0 {
		return nil
	}
	return next
}
