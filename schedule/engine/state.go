package engine

import (
	"context"
	"errors"
	"slices"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// bindState binds the services that were stored below the level of recordstore.Config.GuardData to their state. It comes
// before each plan, so that no plan moves them without it.
func (l *leader) bindState(ctx context.Context) error {
	if !l.hasLooseState || !l.reg.GuardsData(kv.MaxLevel) {
		l.hasLooseState = false
		return nil
	}
	loose := slices.DeleteFunc(l.cache.Units(), func(u record.Unit) bool { return u.Profile.State == nil })
	if len(loose) > 0 {
		level, err := l.reg.Level(ctx)
		if err != nil || !l.reg.GuardsData(level) {
			return err
		}
	}
	for _, u := range loose {
		if err := l.reg.BindState(ctx, u.Name); err != nil && !errors.Is(err, recordstore.ErrUnitNotFound) {
			return err
		}
		l.linked = true
	}
	l.hasLooseState = false
	return nil
}
