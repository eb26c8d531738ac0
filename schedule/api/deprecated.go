package api

import (
	"context"

	"github.com/strakeproject/strake/schedule/registry"
)

// SetTarget is an old name.
//
// Deprecated: Use [Client.SetDesiredState].
func (c *Client) SetTarget(ctx context.Context, name string, target registry.State) error {
	return c.SetDesiredState(ctx, name, target)
}

// Rebalancing is an old name.
//
// Deprecated: Use [Client.RebalancePending].
func (c *Client) Rebalancing(ctx context.Context) (bool, error) {
	return c.RebalancePending(ctx)
}
