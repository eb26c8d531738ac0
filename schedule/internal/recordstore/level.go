package recordstore

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/record"
)

// Leveler knows the level of a cluster, see [kv.MaxLevel]. A trust.Identity is one.
type Leveler interface{ Level() int }

// Level returns the level of the cluster, see Config.Level.
func (r *Registry) Level(ctx context.Context) (int, error) {
	if r.level != nil {
		return r.level.Level(), nil
	}
	dir, err := r.read(ctx, r.keys.machines(), true)
	if err != nil && !errors.Is(err, kv.ErrKeyNotFound) {
		return 0, err
	}
	lowest := kv.MaxLevel
	for _, machine := range dir.Node.Nodes {
		for _, n := range machine.Nodes {
			var v machineValue
			if kv.Base(n.Key) == objectKey && json.Unmarshal([]byte(n.Value), &v) == nil {
				lowest = min(lowest, v.Level)
			}
		}
	}
	return lowest, nil
}

// checkBaseLevel returns an [*InvalidError] beside fleet 1.0.
func (r *Registry) checkBaseLevel(ctx context.Context) error {
	clusterLevel, err := r.Level(ctx)
	if err != nil {
		return err
	}
	if err := level.CheckBase(clusterLevel); err != nil {
		return &record.InvalidError{Err: err}
	}
	return nil
}
