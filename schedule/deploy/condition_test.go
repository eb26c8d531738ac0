package deploy_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/record"
)

func (m *model) conditions(context.Context) record.Conditions {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.readOnly[m.id] {
		return record.Conditions{record.CannotContain: "the disk is read-only"}
	}
	return nil
}

// setReadOnly waits until the cluster knows.
func (w *world) setReadOnly(on bool, machines ...string) {
	for _, id := range machines {
		w.locked(func() { w.readOnly[id] = on })
	}
	time.Sleep(6 * time.Second)
}

func TestAnUnfitMachineKeepsItsUnitsAndGetsOnlyThoseOfNoOther(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(webOnM1)
		w.setReadOnly(true, "m1")
		w.want(w.problems(), `m1 cannot run containers: the disk is read-only \| On that machine.*`)
		for _, name := range threeWebs {
			w.launch(name, preferM1)
		}
		w.deploy(onM1("only", "MachineID=m1"))
		w.want(w.where(threeWebs[0])+w.where(threeWebs[1])+w.where(threeWebs[2]), "(m[23]){3}")
		w.ok(w.client.Drain(w.limited(), "m2"))
		w.want(w.where(threeWebs[0])+w.where(threeWebs[1])+w.where(threeWebs[2]), "m3m3m3")
		w.mark("m2", schedule.Open)

		w.setReadOnly(true, "m2", "m3")
		before := w.countStarts()
		time.Sleep(10 * time.Minute)
		w.want(w.countStarts() == before, "true")
		w.powerOff("m3")
		time.Sleep(3 * ttl)
		w.want(w.where(web)+w.where(threeWebs[0]), "m1m[12]")
		w.setReadOnly(false, "m1", "m2")
		w.want(w.problems(), "")
	})
}

func TestAUnitThatFailsLeavesAnUnfitMachineSoonAndForAFitOne(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableHealing()
		w.deploy(webOnM1 + "Prefer=hostname=m2\n")
		at := w.where(web)
		w.setReadOnly(true, "m1", "m2")
		w.setBroken(at, true)
		time.Sleep(12 * time.Second)
		w.want(w.where(web), "m3")
	})
}

func TestAMachineThatKeepsGettingLostGetsNoUnitsForAWhile(t *testing.T) {
	for _, fault := range []string{"power", "link"} {
		simulate(t, func(w *world) {
			warnings := func() (all []record.Finding) {
				machines, err := w.reg.Machines(w.Context())
				w.ok(err)
				for _, m := range machines {
					all = append(all, m.Conditions.Findings(m.Name())...)
				}
				return all
			}
			for range 3 {
				w.want(warnings(), `\[\]`)
				if w.setCut("m1", true); fault == "power" {
					w.powerOff("m1")
				}
				time.Sleep(3 * ttl)
				if w.setCut("m1", false); fault == "power" {
					w.powerOn("m1")
				}
				time.Sleep(2 * ttl)
			}
			w.want(fmt.Sprintf("%+v", warnings()), `\[{Code:machine-unsteady Subject:m1 Machine:m1 Unit: Text:m1 keeps getting lost: [^{]* Problem:false [^{]*}\]`)
			w.deploy(webOnM1)
			w.want(w.where(web), "m[23]")
			time.Sleep(30 * time.Minute)
			w.want(warnings(), `\[\]`)
		})
	}
}

func TestAReasonNamesAVolumeAsTheCommandsDo(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy("-- db.container --\n[Container]\nImage=x\nVolume=data.volume:/data\n-- data.volume --\n[Volume]\nVolumeName=shop_data\n")
		machine := w.where(db)
		w.powerOff(machine)
		time.Sleep(time.Minute)
		w.want(w.problems(), ".*the data of shop_data is only on "+machine+".*")
	})
}

func TestAUnitThatADrainHasKeptReturnsAfterABoot(t *testing.T) {
	for _, state := range []schedule.MachineState{schedule.Draining, schedule.Cordoned} {
		simulate(t, func(w *world) {
			w.deploy(dbOnM1 + appOfDB + onM1("id", "MachineID=m1\nPorts=dynamic:1") + onM1("free", "Movable=no"))
			w.mark("m1", state)
			time.Sleep(ttl)
			w.powerOff("m1")
			time.Sleep(time.Minute)
			w.want(w.problems(), ".*db.container: no machine can run it; the data of rows is only on m1, which is down.*")
			w.powerOn("m1")
			w.want(w.problems()+w.where(db)+w.where("app.service")+w.where("id.service")+w.where("free.service"), "m1m1m1m[23]")
		})
	}
}
