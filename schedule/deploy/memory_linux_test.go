package deploy_test

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/compose"
	unitmemory "github.com/strakeproject/strake/unit/memory"
)

const shopOfVersion = `-- compose.yaml --
name: shop
services:
  db:
    image: postgres
    volumes: [rows:/rows]
    secrets: [password]
    healthcheck: {test: pg_isready}
  migrate:
    image: migrate
    depends_on: {db: {condition: service_healthy}}
  web:
    image: example.com/web:%d
    ports: ["8080:80"]
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {rows: {}}
secrets: {password: {external: true}}
`

func TestAFleetInMemoryRunsUnitsAndComposeProjects(t *testing.T) {
	withFleet(t, func(w *fakecluster.World, runner *unitmemory.Runner) {
		w.OK(w.Client.SetSecret(w.Context(), "password", []byte("x")))

		applyShop := func(version int) error {
			dir := w.TempDir()
			w.OK(os.CopyFS(dir, fakecluster.Files(fmt.Sprintf(shopOfVersion, version))))
			project, err := compose.Load(w.Context(), dir, compose.Options{})
			w.OK(err)
			_, err = w.Apply(project.FS(), deploy.PlanOptions{})
			return err
		}
		w.OK(applyShop(1))
		w.Deploy(`-- cache.container --
[Container]
Image=cache
Volume=/srv/cache:/cache
-- job.service --
[Service]
Type=oneshot
ExecStart=/job
-- plain.service --
[Service]
ExecStart=/plain
[X-Fleet]
Secrets=password`)
		const all = `\[cache.container plain.service shop-db.container shop-web.container\]`
		w.Want(runner.Running(), all)

		runner.FailIf(func(u unit.Unit) bool { return u.File.Value("Container", "Image") == "example.com/web:2" })
		w.Want(applyShop(2), "(?s).*shop-web.container.*exit-code.*")
		time.Sleep(time.Minute)
		w.Want(runner.Running(), all) // after the rollback
	})
}
