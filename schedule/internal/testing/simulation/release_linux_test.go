package simulation

import (
	"fmt"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/sweep"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

func TestTheLossOfItsMachineLeavesOneWholeRelease(t *testing.T) {
	t.Parallel()
	project := func(version int) string {
		return fmt.Sprintf(`
  db: {image: db, restart: always, volumes: ['rows:/rows'], x-fleet: {Copies: 2, Failover: 1min}}
  web: {image: web, restart: always, labels: {v: %[1]d, model.WarmUp: 3s, model.Check: "yes"}, depends_on: [db]}
  worker: {image: web, restart: always, labels: {v: %[1]d}, depends_on: [web]}
  nightly: {image: job, labels: {v: %[1]d}, depends_on: [db], x-fleet: {Schedule: '0 3 * * *'}}
volumes: {rows: {name: rows}}
`, version)
	}
	delays := []time.Duration{6 * time.Second, 100 * time.Millisecond, 2 * time.Second, 12 * time.Second}
	for _, delay := range sweep.Pick(delays[:1], delays) {
		t.Run(delay.String(), func(t *testing.T) {
			fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
				p.Want(p.Up(project(1)), "<nil>")
				time.Sleep(2 * time.Minute)
				home := p.Where("shop-db.container")
				go p.Up(project(2))
				time.Sleep(delay)
				p.PowerOff(home)
				time.Sleep(50 * time.Second)
				p.Want(p.Where("shop-nightly.timer"), "")
				time.Sleep(5 * time.Minute)

				all, err := p.Client.Releases(p.Context(), "shop")
				p.OK(err)
				present := all.Present()
				p.Want(fmt.Sprint(present.State, present.Kept), `succeeded\[\]`)
				version := 2
				if present.Cause == record.ByFailure {
					version = 1
				}
				plan, err := deploy.NewPlan(p.Context(), p.Client, p.Project(project(version)), deploy.PlanOptions{})
				p.OK(err)
				p.Want(plan.Changes, `\[\]`)
				for _, name := range []string{"shop-web.container", "shop-worker.container", "shop-nightly.timer"} {
					p.Want(p.Where(name), p.Where("shop-db.container"))
				}
			})
		})
	}
}
