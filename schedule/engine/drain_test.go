package engine_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/data/leaving"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

func TestADrainWaitsForAUnitThatIsOnlyLoaded(t *testing.T) {
	for _, hasMoves := range []bool{true, false} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			addIdleMachine(w, "other", hasMoves)
			w.OK(w.Registry.CreateUnit(w.Context(), web, w.Parse(preferM1), record.Loaded))
			time.Sleep(5 * time.Second)
			w.OK(w.Client.Drain(w.Limited(), "m1"))
			states, err := w.Client.States(w.Context(), web)
			if err != nil || len(states) != 1 || states[0].MachineID == "m1" {
				w.Errorf("moves %v: got the states %+v and %v, want one on another machine", hasMoves, states, err)
			}
		})
	}
}

func TestADrainWaitsForAPlacementThatIsUnderWay(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		time.Sleep(fakecluster.TTL)
		w.OK(w.Registry.CreateUnit(w.Context(), web, w.Parse(preferM1), record.Loaded))
		time.Sleep(30 * time.Millisecond) // the engine has chosen m1, and its write is slow
		w.OK(w.Client.Drain(w.Limited(), "m1"))
		u, err := w.Registry.Unit(w.Context(), web)
		w.OK(err)
		w.Want(u.Machine, "m[23]")
	})
}

func TestADrainBesideAnOldMachineFailsIfItBreaksAUnit(t *testing.T) {
	for _, isBroken := range []bool{false, true} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			addIdleMachine(w, "old", false)
			w.Deploy(webOnM1 + "[X-Model]\nStopTime=8s")
			w.SetBroken("m2", isBroken)
			w.SetBroken("m3", isBroken)
			err := w.Client.Drain(w.Limited(), "m1")
			if isBroken {
				w.Want(err, "unit web.service has failed .exit-code. on m[23]")
				w.Want(errors.Is(err, api.ErrMoveFailed), "true")
			} else {
				w.OK(err)
				w.Want(w.Where(web), "m[23]")
			}
		})
	}
}

func TestABlockedDrainEndsWhenTheOtherUnitsWork(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(webOnM1 + "-- stay.service --\n" + preferM1 + "Movable=no")
		w.OK(w.Client.SetMachineState(w.Context(), "m1", schedule.Draining))
		last, err := w.Client.WaitForDrain(w.Limited(), "m1", api.Status{})
		w.Want(errors.Is(err, api.ErrDrainBlocked), "true")
		w.Want(last.Drain == api.DrainBlocked, "true")
		w.Want(last.Units, ".stay.service.")
		w.Want(w.Where(web), "m[23]")
		w.OK(w.Client.Drain(w.Limited(), "m1")) // a reboot goes on
	})
}

func TestInstancesReturnsTheNumberOfTheLastScalePlan(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.ScaleSlowTemplate("web=2")
		n, err := deploy.Instances(w.Context(), w.Client, "web")
		w.OK(err)
		w.Want(n, "2")
		_, err = deploy.Instances(w.Context(), w.Client, "db")
		w.Want(err, "the cluster has no template db@: .*")
	})
}

func TestThePlanOfALeaveNamesWhatWouldStay(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(webOnM1 + fakecluster.OnM1("bound", "Require=hostname=m1"))
		starts := w.CountStarts()
		plan, err := leaving.NewPlan(w.Context(), w.Registry, "m1")
		w.OK(err)
		w.Want(fmt.Sprint(len(plan.Blocked), plan.Blocked[0].Unit), "1bound.service")
		time.Sleep(time.Minute)
		w.Want(w.CountStarts() == starts, "true")
	})
}
