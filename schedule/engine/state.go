package engine

import (
	"context"
	"errors"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// bindState binds the services that were stored without recordstore.Config.GuardData to their state. It comes
// before each plan, so that no plan moves them without it.
func (l *leader) bindState(ctx context.Context) error {
	if !l.hasLooseState || !l.reg.GuardsData() {
		l.hasLooseState = false
		return nil
	}
	for _, u := range slices.DeleteFunc(l.cache.Units(), func(u record.Unit) bool { return u.Profile.State == nil }) {
		if err := l.reg.BindState(ctx, u.Name); err != nil && !errors.Is(err, recordstore.ErrUnitNotFound) {
			return err
		}
		l.linked = true
	}
	l.hasLooseState = false
	return nil
}
