package deploy_test

import (
	"testing"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

func TestTheNextApplyTakesTheStoreFromAContainerOnTheHostsNetwork(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		const agent = "[Container]\nImage=localhost/agent\nNetwork=host\n"
		w.StoreAsBefore("agent.container", agent, record.Launched)
		plan, err := w.PlanFor("-- agent.container --\n" + agent)
		w.OK(err)
		w.Want(plan.Warnings, `\[agent.container: line 3: its containers can no longer use the store .* add Store=yes to \[X-Fleet\]\]`)
		w.Want(plan.Diff(plan.Changes[0]), `(?s).*\+ ?Store=no.*`)

		_, err = w.Apply(fakecluster.Files("-- agent.container --\n"+agent+"[X-Fleet]\nStore=yes\n"), deploy.PlanOptions{})
		w.OK(err)
		w.Want(w.StoredText("agent.container"), `(?s).*\[X-Fleet\]\nStore=yes\n`)
	})
}

func TestOnlyAContainerThatCouldLoseTheCheckOfItsImageGetsALine(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		const container = "[X-Fleet]\nAdmit=all\n[Container]\n"
		_, err := w.Apply(fakecluster.Files("-- pulled.container --\n"+container+"Image=registry.example/a\n"+
			"-- own.container --\n"+container+"Image=registry.example/a\nHealthCmd=true\n"+
			"-- local.container --\n"+container+"Image=localhost/a\n"), deploy.PlanOptions{})
		w.OK(err)
		w.Want(w.StoredText("pulled.container"), `(?s).*\nImageCheck=yes\n.*`)
		w.Want(w.StoredText("own.container"), `\[X-Fleet\]\nAdmit=all\n\n(?s).*`)
		w.Want(w.StoredText("local.container"), `\[X-Fleet\]\nAdmit=all\n\n(?s).*`)
	})
}

func TestAPlanAddsTheCheckOfAnImage(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		const services = "\n  db: {image: db:checked}\n  web: {image: db:1}"
		startTimeout := func() string {
			u, err := w.Registry.Unit(w.Context(), "shop-db.container")
			w.OK(err)
			return u.Profile.StartTimeout.String()
		}
		w.Want(w.Up(services), "<nil>") // the server cannot look yet
		w.Locked(func() {
			w.Inspection = &fakecluster.Inspection{Volumes: map[string][]string{"db:1": nil, "db:checked": nil}}
		})
		plan, err := deploy.NewPlan(w.Context(), w.Client, w.Project(services), deploy.PlanOptions{})
		w.OK(err)
		w.Want(plan.Changes, `\[replace shop-db.container\]`)
		w.Want(plan.Diff(plan.Changes[0]), `(?s).*\+Check="HealthCmd=CMD /check"\n.*`)
		w.Want(w.Up(services), "<nil>")
		w.Want(startTimeout(), "1h1m0s")
		w.Want(planned(w, services), `\[\] \[\]`)

		w.Want(w.Up("\n  db: {image: db:1}\n  web: {image: db:1}"), "<nil>")
		w.Want(startTimeout(), "0s")
	})
}
