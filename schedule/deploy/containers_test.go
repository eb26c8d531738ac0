package deploy_test

import (
	"testing"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/registry"
)

func TestTheNextApplyTakesTheStoreFromAContainerOnTheHostsNetwork(t *testing.T) {
	simulate(t, func(w *world) {
		const agent = "[Container]\nImage=localhost/agent\nNetwork=host\n"
		w.storeAsBefore("agent.container", agent, registry.Launched)
		plan, err := w.planFor("-- agent.container --\n" + agent)
		w.ok(err)
		w.want(plan.Warnings, `\[agent.container: line 3: its containers can no longer use the store .* add Store=yes to \[X-Fleet\]\]`)
		w.want(plan.Diff(plan.Changes[0]), `(?s).*\+ ?Store=no.*`)

		_, err = w.apply(files("-- agent.container --\n"+agent+"[X-Fleet]\nStore=yes\n"), deploy.PlanOptions{})
		w.ok(err)
		w.want(w.storedText("agent.container"), `(?s).*\[X-Fleet\]\nStore=yes\n`)
	})
}

func TestOnlyAContainerThatCouldLoseTheCheckOfItsImageGetsALine(t *testing.T) {
	simulate(t, func(w *world) {
		const container = "[X-Fleet]\nAdmit=all\n[Container]\n"
		_, err := w.apply(files("-- pulled.container --\n"+container+"Image=registry.example/a\n"+
			"-- own.container --\n"+container+"Image=registry.example/a\nHealthCmd=true\n"+
			"-- local.container --\n"+container+"Image=localhost/a\n"), deploy.PlanOptions{})
		w.ok(err)
		w.want(w.storedText("pulled.container"), `(?s).*\nImageCheck=yes\n.*`)
		w.want(w.storedText("own.container"), `\[X-Fleet\]\nAdmit=all\n\n(?s).*`)
		w.want(w.storedText("local.container"), `\[X-Fleet\]\nAdmit=all\n\n(?s).*`)
	})
}
