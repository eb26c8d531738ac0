//go:build linux

package node

import (
	"context"
	"fmt"
	"time"
)

// readClock implements recordstore.Config.ReadClock.
func (c *Client) readClock(ctx context.Context, machineID string) (time.Time, error) {
	for _, m := range c.id.Machines() {
		if m.ID == machineID {
			r, err := c.fetchReport(ctx, m, reportPath+"?"+briefQuery)
			return r.Time, err
		}
	}
	return time.Time{}, fmt.Errorf("no machine has the ID %s", machineID)
}
