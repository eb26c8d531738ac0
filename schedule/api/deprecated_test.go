package api_test

import (
	"errors"
	"testing"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/registry"
)

func TestOldClientMethodsReachTheRegistry(t *testing.T) {
	ctx, reg := t.Context(), registry.New(openStore(t), registry.Config{})
	c := connect(t, reg, api.ServerConfig{})
	err := errors.Join(c.PutUnit(ctx, hello("a.service")), c.SetTarget(ctx, "a.service", registry.Loaded),
		reg.RequestRebalance(ctx, schedule.Rebalance{Budget: 1}))
	if err != nil {
		t.Fatal(err)
	}
	if u, err := reg.Unit(ctx, "a.service"); u.DesiredState != registry.Loaded {
		t.Errorf("SetTarget: got %q, %v, want loaded", u.DesiredState, err)
	}
	if pending, err := c.Rebalancing(ctx); !pending {
		t.Errorf("Rebalancing: got false, %v, want true", err)
	}
}
