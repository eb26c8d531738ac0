package deploy_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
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
	simulateSites(t, func(w *fakecluster.World) {
		w.OK(applyProject(w, "shop", project(16, 2), deploy.PlanOptions{}))
		for _, name := range []string{"shop-web.container", "shop-web@2.container"} {
			w.OK(w.Client.SetDesiredState(w.Context(), name, record.Loaded))
		}
		planFor := func(only string) (*deploy.Plan, error) {
			folder := readProject(w, "shop", project(17, 1))
			folder.Only = []string{only}
			return deploy.NewPlan(w.Context(), w.Client, folder, deploy.PlanOptions{StartEmpty: true})
		}
		planned := func(only string) string {
			plan, err := planFor(only)
			if err != nil {
				return err.Error()
			}
			return fmt.Sprint(plan.Secrets, plan.Changes)
		}
		w.Want(planned("db"), `\[\] \[replace shop-db.container\]`)
		w.Want(planned("web"), `\[store the changed secret .*\] \[start shop-web.container replace shop-db.container destroy shop-web@2.container\]`)
		w.Want(planned("report"), `\[\] \[load shop-report.container\]`)
		w.Want(planned("dbb"), `the folder has no service "dbb"; it has db, report, web`)

		plan, err := planFor("db")
		w.OK(err)
		w.OK(plan.Apply(w.Limited(), w.Client, deploy.WaitOptions{}))
		w.Want(w.Where("shop-web.container")+w.Where("shop-web@2.container"), "")
		w.Want(w.StoredText("shop-db.container"), ".*db:17.*")
		w.OK(applyProject(w, "shop", project(17, 1), deploy.PlanOptions{}))
		w.Want(w.Where("shop-web.container"), "m.")
		w.Want(w.StartsOf("shop-db.container"), "2")
		w.Want(releasesOf(w, "shop"), "apply succeeded, apply succeeded, apply succeeded")

		back, err := deploy.NewRollbackPlan(w.Context(), w.Client, "shop", deploy.RollbackOptions{To: 1})
		w.OK(err)
		w.Want(back.Warnings, ".*shop-db.container goes back from the volume shop_rows17 to shop_rows16, which LACKS ALL WRITES.*")
		w.Want(errors.Is(back.Apply(w.Limited(), w.Client, deploy.WaitOptions{}), record.ErrDowngrade), "true")
	})
}
