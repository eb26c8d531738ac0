package recordstore

import (
	"context"
	"encoding/json"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/releases/standin"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// secondRunValue is the value of a second run's key.
type secondRunValue struct {
	Machine  string `json:"machineID"`
	Hash     string `json:"hash"`
	IsBeside bool   `json:"beside,omitempty"`
}

// decodeSecondRun returns nil if the value is missing or invalid.
func decodeSecondRun(n *kv.Node) *stored.SecondRun {
	var v secondRunValue
	if n == nil || json.Unmarshal([]byte(n.Value), &v) != nil || v.Machine == "" {
		return nil
	}
	h, err := unit.ParseHash(v.Hash)
	if err != nil {
		return nil
	}
	return &stored.SecondRun{Machine: v.Machine, Hash: h, IsBeside: v.IsBeside}
}

// SetSecondRun starts the second copy of a unit. The file must already be in the registry.
func (r *Registry) SetSecondRun(ctx context.Context, name string, g stored.SecondRun) error {
	if err := checkKey(name, g.Machine); err != nil {
		return err
	}
	return r.setBeside(ctx, name, encode(secondRunValue{g.Machine, g.Hash.String(), g.IsBeside}), secondRunKey)
}

// ClearSecondRun removes the second copy of a unit. It keeps running if the unit is now scheduled to its machine.
func (r *Registry) ClearSecondRun(ctx context.Context, name string) error {
	if err := checkSegment("unit name", name); err != nil {
		return err
	}
	return r.delete(ctx, r.keys.key(unitsDir, name, secondRunKey), kv.DeleteOptions{})
}

// fileBeside returns the new file of a unit with a stand-in, if the cache has it. The caller must hold mu.
func (c *Cache) fileBeside(rec *unitRecord) *unit.File {
	if rec.secondRun == nil || !rec.secondRun.IsBeside {
		return nil
	}
	return c.files[rec.secondRun.Hash]
}

// standInOf returns stored.SecondRun.Beside, which it derives once. The caller must hold mu.
func (c *Cache) standInOf(u record.Unit, rec *unitRecord) *stored.StandIn {
	f := c.fileBeside(rec)
	if f == nil {
		return nil
	}
	if rec.standIn == nil || rec.standIn.Hash != rec.secondRun.Hash {
		rec.standIn = standin.Derive(u, f)
	}
	return rec.standIn
}
