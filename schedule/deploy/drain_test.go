package deploy_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/data/leaving"
	"github.com/strakeproject/strake/schedule/record"
)

func TestADrainWaitsForAUnitThatIsOnlyLoaded(t *testing.T) {
	for _, hasMoves := range []bool{true, false} {
		simulate(t, func(w *world) {
			w.addIdleMachine("other", hasMoves)
			w.ok(w.reg.CreateUnit(w.Context(), web, w.parse(preferM1), record.Loaded))
			time.Sleep(5 * time.Second)
			w.ok(w.client.Drain(w.limited(), "m1"))
			states, err := w.client.States(w.Context(), web)
			if err != nil || len(states) != 1 || states[0].MachineID == "m1" {
				w.Errorf("moves %v: got the states %+v and %v, want one on another machine", hasMoves, states, err)
			}
		})
	}
}

func TestADrainWaitsForAPlacementThatIsUnderWay(t *testing.T) {
	simulate(t, func(w *world) {
		time.Sleep(ttl)
		w.ok(w.reg.CreateUnit(w.Context(), web, w.parse(preferM1), record.Loaded))
		time.Sleep(30 * time.Millisecond) // the engine has chosen m1, and its write is slow
		w.ok(w.client.Drain(w.limited(), "m1"))
		u, err := w.reg.Unit(w.Context(), web)
		w.ok(err)
		w.want(u.Machine, "m[23]")
	})
}

func TestADrainBesideAnOldMachineFailsIfItBreaksAUnit(t *testing.T) {
	for _, isBroken := range []bool{false, true} {
		simulate(t, func(w *world) {
			w.addIdleMachine("old", false)
			w.deploy(webOnM1 + "[X-Model]\nStopTime=8s")
			w.setBroken("m2", isBroken)
			w.setBroken("m3", isBroken)
			err := w.client.Drain(w.limited(), "m1")
			if isBroken {
				w.want(err, "unit web.service has failed .exit-code. on m[23]")
				w.want(errors.Is(err, api.ErrMoveFailed), "true")
			} else {
				w.ok(err)
				w.want(w.where(web), "m[23]")
			}
		})
	}
}

func TestABlockedDrainEndsWhenTheOtherUnitsWork(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(webOnM1 + "-- stay.service --\n" + preferM1 + "Movable=no")
		w.ok(w.client.SetMachineState(w.Context(), "m1", schedule.Draining))
		last, err := w.client.WaitForDrain(w.limited(), "m1", api.Status{})
		w.want(errors.Is(err, api.ErrDrainBlocked), "true")
		w.want(last.Drain == api.DrainBlocked, "true")
		w.want(last.Units, ".stay.service.")
		w.want(w.where(web), "m[23]")
		w.ok(w.client.Drain(w.limited(), "m1")) // a reboot goes on
	})
}

func TestInstancesReturnsTheNumberOfTheLastScalePlan(t *testing.T) {
	simulate(t, func(w *world) {
		w.scaleSlowTemplate("web=2")
		n, err := deploy.Instances(w.Context(), w.client, "web")
		w.ok(err)
		w.want(n, "2")
		_, err = deploy.Instances(w.Context(), w.client, "db")
		w.want(err, "the cluster has no template db@: .*")
	})
}

func TestThePlanOfALeaveNamesWhatWouldStay(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(webOnM1 + onM1("bound", "Require=hostname=m1"))
		starts := w.countStarts()
		plan, err := leaving.NewPlan(w.Context(), w.reg, "m1")
		w.ok(err)
		w.want(fmt.Sprint(len(plan.Blocked), plan.Blocked[0].Unit), "1bound.service")
		time.Sleep(time.Minute)
		w.want(w.countStarts() == starts, "true")
	})
}
