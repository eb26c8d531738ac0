package deploy_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

func TestScaleWaitsForInstancesThatAnEarlierCallHasDestroyed(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.ScaleSlowTemplate("web=2")
		w.OK(w.Client.DestroyUnit(w.Context(), "web@2.service"))
		out, err := w.Scale([]string{"web=1"})
		w.OK(err)
		w.Mu.Lock()
		defer w.Mu.Unlock()
		for id, m := range w.Machines {
			if u := m.Units["web@2.service"]; u != nil {
				w.Errorf("scale has returned %q, but web@2.service is %s on %s", out, u.Active, id)
			}
		}
	})
}

func TestScaleFailsIfAnInstanceMayStillRun(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.ScaleSlowTemplate("web=3")
		machine := w.Where("web@3.service")
		w.Mu.Lock()
		w.Cut[machine] = true
		w.Mu.Unlock()
		_, err := w.Scale([]string{"web=0"})
		if want := "web@3.service is destroyed, but may run on " + machine; err == nil || !strings.Contains(err.Error(), want) {
			w.Errorf("got the error %v, want %q", err, want)
		}
	})
}

func TestScalesOfTwoTemplatesDoNotDisturbEachOther(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		const template = "[Service]\nExecStart=/bin/true\n"
		_, err := w.Apply(fakecluster.Files("-- web@.service --\n"+template+"-- worker@.service --\n"+template), deploy.PlanOptions{Application: "shop"})
		w.OK(err)
		plan := func(template string, instances int) *deploy.Plan {
			p, err := deploy.NewScalePlan(w.Context(), w.Client, deploy.Scale{Template: template, Instances: instances})
			w.OK(err)
			return p
		}
		webs, workers, otherWebs := plan("web", 2), plan("worker", 1), plan("web", 3)
		first := make(chan error, 1)
		go func() { first <- webs.Apply(w.Limited(), w.Client, deploy.WaitOptions{}) }()
		time.Sleep(2 * time.Second)
		w.OK(workers.Apply(w.Limited(), w.Client, deploy.WaitOptions{}))
		w.OK(<-first)
		if err := otherWebs.Apply(w.Limited(), w.Client, deploy.WaitOptions{}); !errors.Is(err, record.ErrStaleRelease) {
			t.Errorf("got %v for the same template, want ErrStaleRelease", err)
		}
		w.Want(w.Where("web@2.service")+w.Where("worker@1.service")+w.Where("web@3.service"), "m.m.")
	})
}
