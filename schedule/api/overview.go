package api

import (
	"context"
	"errors"
	"slices"

	"github.com/strakeproject/strake/schedule/record"
)

// Overview returns the machines and units with the verdicts of [Client.Status], for a [RebootGuard].
// It has no Notices, Services, Groups and Repository, and no texts in Problem. Moved has only moves to the current machine of a unit.
// Its states are those of fleet 1.0, which are too poor for [record.Judge]: use the verdicts.
func (c *Client) Overview(ctx context.Context) (record.Overview, error) {
	volumes, err := c.Volumes(ctx)
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		return record.Overview{}, err
	}
	o, err := c.judgeStates(ctx, volumes)
	if err != nil {
		return record.Overview{}, err
	}
	moves, err := c.Moves(ctx)
	if err != nil {
		return record.Overview{}, err
	}
	st, err := c.Status(ctx)
	all := record.Overview{Machines: o.Machines, Names: o.Names, States: o.States, Moves: moves}
	for _, u := range o.Units {
		if s, ok := st.Units[u.Name]; ok {
			for i := range u.States {
				u.States[i].Run.Known = true // the verdict of the server covers the run
			}
			for _, m := range moves {
				if m.Finished() && m.To == u.Machine && slices.Contains(m.Units, u.Name) {
					u.Moved = append(u.Moved, m)
				}
			}
			all.Units = append(all.Units, record.UnitSummary{Unit: u.Unit, States: u.States, Verdict: s.Verdict, Verdicts: s.Verdicts})
		}
	}
	return all, err
}
