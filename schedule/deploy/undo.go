package deploy

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/strakeproject/strake/internal/distinct"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
)

// UndoRollouts rolls out the previous files of units, and returns the names for [WaitForRollouts]. It skips a unit
// whose last rollout has failed, with a [*RolloutError], and a unit without a previous file, with an [*api.Error].
// A retry is not safe: a second undo takes back the first one.
func UndoRollouts(ctx context.Context, c *api.Client, names []string) (begun []string, skipped []error, _ error) {
	all, err := c.Rollouts(ctx)
	if err != nil {
		return nil, nil, fmt.Errorf("list rollouts: %w", err)
	}
	last := map[string]api.Rollout{}
	for _, r := range all {
		last[r.Unit] = r
	}
	hasRollout := func(name string) bool { return last[name].Unit != "" }
	// New instances come first, because they take the previous file from the rollouts of the others.
	first := slices.DeleteFunc(slices.Clone(names), hasRollout)
	for _, name := range distinct.Append([]string{}, slices.Concat(first, names)...) {
		if last[name].State == record.RolloutFailed {
			skipped = append(skipped, &RolloutError{last[name]})
			continue
		}
		err := c.UndoRollout(ctx, name)
		refusal, ok := errors.AsType[*api.Error](err)
		switch {
		case ok && refusal.Code == http.StatusBadRequest && !hasRollout(name):
			skipped = append(skipped, refusal)
		case err != nil:
			return begun, skipped, fmt.Errorf("rollout of unit %s: %w", name, err)
		default:
			begun = append(begun, name)
		}
	}
	return begun, skipped, nil
}
