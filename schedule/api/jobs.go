package api

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/registry"
)

// awaitJobs waits until no job is running on a machine, or until the deadline. It covers the jobs that
// have no move, such as the backup of a volume.
func (c *Client) awaitJobs(ctx context.Context, id string, deadline time.Time) error {
	return wait.Until(ctx, func() error {
		status, err := c.Status(ctx)
		for name, u := range status.Units {
			isRunning := slices.ContainsFunc(u.Verdicts, func(v registry.Verdict) bool { return v.Machine == id && v.Cause == registry.CauseJob })
			if isRunning && time.Now().Before(deadline) {
				return fmt.Errorf("waiting for the job %s", name)
			}
		}
		return err
	})
}
