package clustertest_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/fstest"
	"testing/synctest"

	"github.com/strakeproject/strake/schedule/clustertest"
	"github.com/strakeproject/strake/schedule/deploy"
)

func database(t *testing.T) deploy.Folder {
	t.Helper()
	folder, err := deploy.Read(fstest.MapFS{"db.container": {Data: []byte("[Container]\nImage=example.com/db:1\nVolume=rows:/rows\n")}})
	ok(t, err)
	folder.SetName("shop")
	return folder
}

func withDatabase(t *testing.T) *clustertest.Cluster {
	t.Helper()
	c := clustertest.New(t)
	plan, err := deploy.NewPlan(t.Context(), c.Client, database(t), deploy.PlanOptions{})
	ok(t, err)
	ok(t, plan.Apply(t.Context(), c.Client, deploy.WaitOptions{}))
	return c
}

func TestADeployedUnitRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		folder := database(t)
		cluster := clustertest.New(t)
		plan, err := deploy.NewPlan(t.Context(), cluster.Client, folder, deploy.PlanOptions{})
		ok(t, err)
		err = plan.Apply(t.Context(), cluster.Client, deploy.WaitOptions{})
		ok(t, err)
		running := cluster.Runner.Running()
		if got, want := fmt.Sprint(running), "[db.container]"; got != want {
			t.Errorf("got the units %s, want %s", got, want)
		}
	})
}

func TestBackupsSucceedOrFailOnRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := withDatabase(t)
		ok(t, cluster.Client.BackupNow(t.Context(), nil))

		cluster.FailBackups(errors.New("disk full"))
		err := cluster.Client.BackupChanges(t.Context(), nil)
		if got, want := fmt.Sprint(err), "volume rows: disk full\nthe store: disk full"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}

		cluster.FailBackups(nil)
		ok(t, cluster.Client.BackupChanges(t.Context(), nil))
	})
}

func TestAnApplicationCanBeRemovedWithItsData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := withDatabase(t)
		plan, err := deploy.NewRemovalPlan(t.Context(), cluster.Client, "shop")
		ok(t, err)
		_, err = plan.Apply(t.Context(), cluster.Client, deploy.WaitOptions{})
		ok(t, err)
		volumes, err := cluster.Client.Volumes(t.Context())
		ok(t, err)
		if running := cluster.Runner.Running(); len(running)+len(volumes) > 0 {
			t.Errorf("got the units %v and the volumes %v, want none", running, volumes)
		}
	})
}

func TestTheClusterAlsoRunsOnTheRealClock(t *testing.T) {
	cluster := clustertest.New(t)
	ok(t, cluster.Client.BackupNow(t.Context(), nil))
}

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
