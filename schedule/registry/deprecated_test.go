package registry_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

func TestOldMethodsLaunchAndWithdrawAUnit(t *testing.T) {
	const name = "a.service"
	ctx, r := t.Context(), registry.New(openStore(t), registry.Options{})
	f, err := unit.Parse([]byte("[Service]\nExecStart=/bin/true\n[X-Fleet]\nPorts=dynamic:1\n"))
	if err != nil {
		t.Fatal(err)
	}
	err = errors.Join(r.CreateUnit(ctx, name, f, registry.Inactive), r.SetTarget(ctx, name, registry.Launched),
		r.GivePorts(ctx, name, "m", []uint16{80}), r.Schedule(ctx, name, "m"),
		r.Launch(ctx, name, "m", time.Hour), r.RefreshLaunch(ctx, name, time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	if u, err := r.Unit(ctx, name); u.DesiredState != registry.Launched || u.LaunchedOn != "m" || !slices.Equal(u.Ports, []uint16{80}) {
		t.Errorf("got %+v, %v, want launched on m with port 80", u, err)
	}
	err = errors.Join(r.TakePorts(ctx, name, "m"), r.Unlaunch(ctx, name, "m"))
	if err != nil {
		t.Fatal(err)
	}
	if u, err := r.Unit(ctx, name); err != nil || u.LaunchedOn != "" || len(u.Ports) > 0 {
		t.Errorf("got %+v, %v, want no report and no ports", u, err)
	}
	for name, valid := range map[string]bool{name: true, "": false} {
		if _, err := r.UnitStates(ctx, name); (err == nil) != valid {
			t.Errorf("UnitStates(%q): got %v, want success: %v", name, err, valid)
		}
	}
}

func TestOldMethodsFollowMachinesAndOrderARebalance(t *testing.T) {
	ctx, r := t.Context(), registry.New(openStore(t), registry.Options{})
	view, err := r.Follow(ctx, registry.Scope{})
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close()
	view.Take()
	presence, err := r.Join(ctx, registry.Machine{ID: "m"}, "first", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	<-view.Changed()
	if got := view.Take().Machines; !slices.Equal(got, []string{"m"}) {
		t.Errorf("Take: got %v, want m", got)
	}
	order := schedule.Rebalance{Budget: 1}
	err = errors.Join(presence.Beat(ctx), r.AwaitVacancy(ctx), r.OrderRebalance(ctx, order))
	if err != nil {
		t.Fatal(err)
	}
	if pending, err := r.Rebalancing(ctx); !pending {
		t.Errorf("Rebalancing: got false, %v, want true", err)
	}
	if err := r.OrderRebalance(ctx, order); !errors.Is(err, registry.ErrRebalancing) {
		t.Errorf("second order: got %v, want ErrRebalancing", err)
	}
}
