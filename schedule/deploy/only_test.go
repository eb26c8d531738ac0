package deploy_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
)

func TestAPlanForOneServiceLeavesTheOthersAlone(t *testing.T) {
	project := func(version, replicas int) string {
		return fmt.Sprintf(`services:
  db: {image: "db:%[1]d", restart: always, volumes: ["rows%[1]d:/rows"]}
  web: {image: "web:%[1]d", restart: always, depends_on: [db], secrets: [key], deploy: {replicas: %[2]d}}
  report: {image: "web:%[1]d", x-fleet: {Schedule: "0 3 * * *"}}
volumes: {rows%[1]d: {}}
secrets: {key: {file: key.txt}}
-- key.txt --
%[1]d`, version, replicas)
	}
	simulateSites(t, func(w *world) {
		w.ok(w.applyProject("shop", project(16, 2), deploy.PlanOptions{}))
		for _, name := range []string{"shop-web.container", "shop-web@2.container"} {
			w.ok(w.client.SetDesiredState(w.Context(), name, record.Loaded))
		}
		planFor := func(only string) (*deploy.Plan, error) {
			folder := w.readProject("shop", project(17, 1))
			folder.Only = []string{only}
			return deploy.NewPlan(w.Context(), w.client, folder, deploy.PlanOptions{StartEmpty: true})
		}
		planned := func(only string) string {
			plan, err := planFor(only)
			if err != nil {
				return err.Error()
			}
			return fmt.Sprint(plan.Secrets, plan.Changes)
		}
		w.want(planned("db"), `\[\] \[replace shop-db.container\]`)
		w.want(planned("web"), `\[store the changed secret .*\] \[start shop-web.container replace shop-db.container destroy shop-web@2.container\]`)
		w.want(planned("report"), `\[\] \[load shop-report.container\]`)
		w.want(planned("dbb"), `the folder has no service "dbb"; it has db, report, web`)

		plan, err := planFor("db")
		w.ok(err)
		w.ok(plan.Apply(w.limited(), w.client, deploy.WaitOptions{}))
		w.want(w.where("shop-web.container")+w.where("shop-web@2.container"), "")
		w.want(w.storedText("shop-db.container"), ".*db:17.*")
		w.ok(w.applyProject("shop", project(17, 1), deploy.PlanOptions{}))
		w.want(w.where("shop-web.container"), "m.")
		w.want(w.startsOf("shop-db.container"), "2")
		w.want(w.releasesOf("shop"), "apply succeeded, apply succeeded, apply succeeded")

		back, err := deploy.NewRollbackPlan(w.Context(), w.client, "shop", deploy.RollbackOptions{To: 1})
		w.ok(err)
		w.want(back.Warnings, ".*shop-db.container goes back from the volume shop_rows17 to shop_rows16, which LACKS ALL WRITES.*")
		w.want(errors.Is(back.Apply(w.limited(), w.client, deploy.WaitOptions{}), record.ErrDowngrade), "true")
	})
}
