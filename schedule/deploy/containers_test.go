package deploy_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func TestTheNextApplyTakesTheStoreFromAContainerOnTheHostsNetwork(t *testing.T) {
	simulate(t, func(w *world) {
		const agent = "[Container]\nImage=localhost/agent\nNetwork=host\n"
		w.storeAsBefore("agent.container", agent, record.Launched)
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

// ImageCheck finds a check in each image whose name ends with "checked".
func (w *world) ImageCheck(_ context.Context, _ string, u unit.Unit, _ []string) ([]string, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.inspection == nil:
		return nil, errors.ErrUnsupported
	case strings.HasSuffix(u.File.Value("Container", "Image"), "checked"):
		return []string{"HealthCmd=CMD /check", "HealthStartPeriod=1h0m0s"}, nil
	}
	return nil, nil
}

func TestAPlanAddsTheCheckOfAnImage(t *testing.T) {
	simulate(t, func(w *world) {
		const services = "\n  db: {image: db:checked}\n  web: {image: db:1}"
		startTimeout := func() string {
			u, err := w.reg.Unit(w.Context(), "shop-db.container")
			w.ok(err)
			return u.Profile.StartTimeout.String()
		}
		w.want(w.up(services), "<nil>") // the server cannot look yet
		w.locked(func() { w.inspection = &inspection{volumes: map[string][]string{"db:1": nil, "db:checked": nil}} })
		plan, err := deploy.NewPlan(w.Context(), w.client, w.project(services), deploy.PlanOptions{})
		w.ok(err)
		w.want(plan.Changes, `\[replace shop-db.container\]`)
		w.want(plan.Diff(plan.Changes[0]), `(?s).*\+Check="HealthCmd=CMD /check"\n.*`)
		w.want(w.up(services), "<nil>")
		w.want(startTimeout(), "1h1m0s")
		w.want(w.planned(services), `\[\] \[\]`)

		w.want(w.up("\n  db: {image: db:1}\n  web: {image: db:1}"), "<nil>")
		w.want(startTimeout(), "0s")
	})
}
