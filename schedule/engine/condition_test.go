package engine_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

// setReadOnly waits until the cluster knows.
func setReadOnly(w *fakecluster.World, on bool, machines ...string) {
	for _, id := range machines {
		w.Locked(func() { w.ReadOnly[id] = on })
	}
	time.Sleep(6 * time.Second)
}

func TestAnUnfitMachineKeepsItsUnitsAndGetsOnlyThoseOfNoOther(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(webOnM1)
		setReadOnly(w, true, "m1")
		w.Want(w.Problems(), `m1 cannot run containers: the disk is read-only \| On that machine.*`)
		for _, name := range threeWebs {
			launchUnit(w, name, preferM1)
		}
		w.Deploy(fakecluster.OnM1("only", "MachineID=m1"))
		w.Want(w.Where(threeWebs[0])+w.Where(threeWebs[1])+w.Where(threeWebs[2]), "(m[23]){3}")
		w.OK(w.Client.Drain(w.Limited(), "m2"))
		w.Want(w.Where(threeWebs[0])+w.Where(threeWebs[1])+w.Where(threeWebs[2]), "m3m3m3")
		w.Mark("m2", schedule.Open)

		setReadOnly(w, true, "m2", "m3")
		before := w.CountStarts()
		time.Sleep(10 * time.Minute)
		w.Want(w.CountStarts() == before, "true")
		w.PowerOff("m3")
		time.Sleep(3 * fakecluster.TTL)
		w.Want(w.Where(web)+w.Where(threeWebs[0]), "m1m[12]")
		setReadOnly(w, false, "m1", "m2")
		w.Want(w.Problems(), "")
	})
}

func TestAUnitThatFailsLeavesAnUnfitMachineSoonAndForAFitOne(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableHealing()
		w.Deploy(webOnM1 + "Prefer=hostname=m2\n")
		at := w.Where(web)
		setReadOnly(w, true, "m1", "m2")
		w.SetBroken(at, true)
		time.Sleep(12 * time.Second)
		w.Want(w.Where(web), "m3")
	})
}

func TestAMachineThatKeepsGettingLostGetsNoUnitsForAWhile(t *testing.T) {
	for _, fault := range []string{"power", "link"} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			warnings := func() (all []record.Finding) {
				machines, err := w.Registry.Machines(w.Context())
				w.OK(err)
				for _, m := range machines {
					all = append(all, m.Conditions.Findings(m.Name())...)
				}
				return all
			}
			for range 3 {
				w.Want(warnings(), `\[\]`)
				if w.SetCut("m1", true); fault == "power" {
					w.PowerOff("m1")
				}
				time.Sleep(3 * fakecluster.TTL)
				if w.SetCut("m1", false); fault == "power" {
					w.PowerOn("m1")
				}
				time.Sleep(2 * fakecluster.TTL)
			}
			w.Want(fmt.Sprintf("%+v", warnings()), `\[{Code:machine-unsteady Subject:m1 Machine:m1 Unit: Text:m1 keeps getting lost: [^{]* Problem:false [^{]*}\]`)
			w.Deploy(webOnM1)
			w.Want(w.Where(web), "m[23]")
			time.Sleep(30 * time.Minute)
			w.Want(warnings(), `\[\]`)
		})
	}
}

func TestAReasonNamesAVolumeAsTheCommandsDo(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy("-- db.container --\n[Container]\nImage=x\nVolume=data.volume:/data\n-- data.volume --\n[Volume]\nVolumeName=shop_data\n")
		machine := w.Where(fakecluster.DB)
		w.PowerOff(machine)
		time.Sleep(time.Minute)
		w.Want(w.Problems(), ".*the data of shop_data is only on "+machine+".*")
	})
}

func TestAUnitThatADrainHasKeptReturnsAfterABoot(t *testing.T) {
	for _, state := range []schedule.MachineState{schedule.Draining, schedule.Cordoned} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.Deploy(fakecluster.DbOnM1 + fakecluster.AppOfDB + fakecluster.OnM1("id", "MachineID=m1\nPorts=dynamic:1") + fakecluster.OnM1("free", "Movable=no"))
			w.Mark("m1", state)
			time.Sleep(fakecluster.TTL)
			w.PowerOff("m1")
			time.Sleep(time.Minute)
			w.Want(w.Problems(), ".*db.container: no machine can run it; the data of rows is only on m1, which is down.*")
			w.PowerOn("m1")
			w.Want(w.Problems()+w.Where(fakecluster.DB)+w.Where("app.service")+w.Where("id.service")+w.Where("free.service"), "m1m1m1m[23]")
		})
	}
}
