package deploy_test

import (
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
)

// updateWeb leaves two instances that a rollout has changed from /good to /bad.
func updateWeb(w *fakecluster.World) {
	w.Helper()
	w.Deploy(fakecluster.WebRunning("/good"))
	w.ScaleTo("web=2")
	w.Deploy(fakecluster.WebRunning("/bad"))
}

func TestAnUndoOfAllInstancesTakesBackTheirTemplate(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		updateWeb(w)
		w.ScaleTo("web=3")
		time.Sleep(time.Hour) // unused files go meanwhile
		w.OK(w.UndoRollouts("web@3.service", "web@1.service"))
		w.Want(w.Programs("web@.service"), "/bad")
		w.OK(w.UndoRollouts("web@2.service"))
		w.Want(w.Programs("web@.service"), "/good")
		w.Want(w.Notices(), `\[\]`)

		count, err := deploy.Instances(w.Context(), w.Client, "web")
		w.OK(err)
		w.Want(count, "3")
		changes, err := w.Apply(fakecluster.Files(fakecluster.WebRunning("/good")), deploy.PlanOptions{})
		w.OK(err)
		w.Want(changes, "")

		w.OK(w.UndoRollouts("web@1.service", "web@2.service", "web@3.service"))
		w.Want(w.Programs("web@.service", "web@1.service"), "/good /good") // a repeat changes nothing
		w.ScaleTo("web=4")
		w.Want(w.Programs("web@4.service"), "/good")
	})
}

func TestAnUndoLeavesNoPulledImageInTheTemplate(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		pull := func(version string) {
			w.Push("x", version)
			_, err := w.Apply(fakecluster.Files(fakecluster.WebTemplate), deploy.PlanOptions{Pull: true})
			w.OK(err)
		}
		w.Deploy(fakecluster.WebTemplate)
		w.ScaleTo("web=1")
		pull("v2")
		pull("v3")
		w.OK(w.UndoRollouts("web@1.container"))
		pull("v4")
		w.ScaleTo("web=2")
		w.Want(w.ImagesOf("web"), "x-v4 x-v4")
	})
}

func TestAnUndoKeepsATemplateThatHasAnotherFile(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		updateWeb(w)
		folder, err := deploy.Read(fakecluster.Files(fakecluster.WebRunning("/third")))
		w.OK(err)
		w.OK(w.Registry.ReplaceUnit(w.Context(), "web@.service", folder.Units[0].File, folder.Units[0].DesiredState))
		w.OK(w.UndoRollouts("web@1.service", "web@2.service"))
		w.Want(w.Programs("web@.service", "web@1.service"), "/third /good")
	})
}

func TestAPlanSaysHowToStartATemplateWithoutInstances(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		warningsOf := func(text string) []deploy.Warning {
			plan, err := w.PlanFor(text)
			w.OK(err)
			return plan.Warnings
		}
		w.Want(warningsOf(fakecluster.WebRunning("/good")), `\[web@.service: the template has no instance: .* fleetctl scale web=1\]`)
		for _, user := range []string{
			"-- web@1.service --\n[Service]\nExecStart=/good\n",
			"-- db.service --\n[Unit]\nOnFailure=web@%n.service\n[Service]\nExecStart=/db\n",
		} {
			w.Want(warningsOf(fakecluster.WebRunning("/good")+user), `\[\]`)
		}
		w.Deploy(fakecluster.WebRunning("/good"))
		w.ScaleTo("web=1")
		w.Want(warningsOf(fakecluster.WebRunning("/better")), `\[\]`)
	})
}
