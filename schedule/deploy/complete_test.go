package deploy_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// planned returns the warnings and changes of a project, or the error.
func planned(w *fakecluster.World, services string) string {
	plan, err := deploy.NewPlan(w.Context(), w.Client, w.Project(services), deploy.PlanOptions{})
	if err != nil {
		return err.Error()
	}
	return fmt.Sprint(plan.Warnings, plan.Changes)
}

func wantVolumesOf(w *fakecluster.World, name, want string) {
	w.Helper()
	u, err := w.Registry.Unit(w.Context(), name)
	w.OK(err)
	records, err := w.Registry.Volumes(w.Context())
	w.OK(err)
	var got []string
	for _, v := range u.Profile.Volumes {
		got = append(got, v.Name)
		if !slices.ContainsFunc(records, func(r record.Volume) bool { return r.Name == v.Name && r.Machine == u.Machine }) {
			w.Errorf("%s has no record on %s", v.Name, u.Machine)
		}
	}
	if strings.Join(got, " ") != want {
		w.Errorf("%s has the volumes %q, want %q", name, got, want)
	}
}

func TestAPlanAddsTheVolumesOfAnImage(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		const first, second = "\n  db: {image: db:1}", "\n  db: {image: db:2}"
		w.Want(w.Up(first), "<nil>") // the server cannot look yet
		w.Locked(func() {
			w.Inspection = &fakecluster.Inspection{Volumes: map[string][]string{"db:1": {"/var/lib/db"}, "db:2": {"/logs", "/var/lib/db"}}}
		})
		w.Want(planned(w, first), `\[\] \[replace shop-db.container\]`)
		w.Want(planned(w, second), `\[\] \[replace shop-db.container\]`)
		w.Locked(func() { w.Want(fmt.Sprint(w.Inspection.Prepared), "0") })

		w.Want(w.Up(first), "<nil>")
		wantVolumesOf(w, "shop-db.container", "shop_db_var_lib_db")
		w.Want(planned(w, first), `\[\] \[\]`)

		w.Want(w.Up(second), "<nil>")
		wantVolumesOf(w, "shop-db.container", "shop_db_logs shop_db_var_lib_db")
		w.Want(w.Up("\n  db: {image: db:typo}\n  web: {image: db:1}"), "shop.quadlets: line .*: the registry lacks db:typo\nno unit was changed")
		w.Want(planned(w, second), `\[\] \[\]`)

		w.Want(w.Up("\n  db: {image: db:1, volumes: [/logs]}"), "<nil>")
		wantVolumesOf(w, "shop-db.container", "shop_db_logs shop_db_var_lib_db")
	})
}

func TestAVolumeWithoutANameIsNoDeclaredOne(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Locked(func() {
			w.Inspection = &fakecluster.Inspection{Volumes: map[string][]string{"db:1": {"/data"}, "web:1": nil}}
		})
		const web = "\n  web: {image: web:1, volumes: ['db_data:/a', 'db_logs:/b']}\nvolumes: {db_data: , db_logs: }"
		w.Want(w.Up("\n  db: {image: db:1, volumes: [/logs]}"+web), "<nil>")
		wantVolumesOf(w, "shop-db.container", "shop_db_logs.own shop_db_data.own")

		const cache = "\n  cache: {image: db:1}"
		w.Want(w.Up(cache), "<nil>")
		w.Want(planned(w, cache+"\n  app: {image: web:1, volumes: ['cache_data:/a']}\nvolumes: {cache_data: }"), ".*the service has data in shop_cache_data, .*")
		w.Want(w.Up("\n  cache: {image: db:1, volumes: ['cache_data:/data']}\nvolumes: {cache_data: }"), "<nil>")
		wantVolumesOf(w, "shop-cache.container", "shop_cache_data")
	})
}

func TestAPlanNamesAServiceThatItsProjectHasLost(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Want(w.Up("\n  web: {image: web}"), "<nil>")
		w.Want(planned(w, "\n  nginx: {image: web}"), `\[shop-web.container: .* add --prune\] \[start shop-nginx.container\]`)
	})
}

func TestAPlanCreatesOnlyAFolderThatNoMachineMayHave(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		for _, c := range []struct {
			mount  string
			answer fakecluster.Inspection
			want   string
		}{
			{"/srv/a:/a", fakecluster.Inspection{}, "/srv/a exists on no machine, so it is created"},
			{"/srv/a:/a", fakecluster.Inspection{Found: map[string]unit.VolumePresence{"m2 /srv/a": {Exists: true}}, Silent: "m3"}, `\[\] `},
			{"/srv/a:/a", fakecluster.Inspection{Found: map[string]unit.VolumePresence{"m2 /srv/a": {IsUnmounted: true}}}, "not created, because its disk is not mounted on m2"},
			{"/srv/a:/a", fakecluster.Inspection{Silent: "m3"}, `not created, because m3 may have it \(timeout\)`},
			{"/srv/a:/a:ro", fakecluster.Inspection{}, "no service may create it"},
			{"shared:/a", fakecluster.Inspection{}, "the external volume shared exists on no machine"},
			{"shared:/a", fakecluster.Inspection{Silent: "m3"}, "the service waits for the external volume shared"},
		} {
			w.Locked(func() { w.Inspection = &c.answer })
			w.Want(planned(w, "\n  db: {image: db:1, volumes: ['"+c.mount+"']}\nvolumes: {shared: {external: true}}"), ".*"+c.want+".*")
		}
	})
}

// keeper is a Runner with a container of shop-db.container.
type keeper struct {
	*fakecluster.Model
	removed map[string]bool // by machine; guarded by world.mu
	world   *fakecluster.World
}

var _ unit.Containers = keeper{}

func (k keeper) RemoveContainers(_ context.Context, hasLeft func(string) bool) error {
	isGone := hasLeft("shop-db.container")
	k.world.Locked(func() { k.removed[k.ID] = k.removed[k.ID] || isGone })
	return nil
}

func TestAKeptContainerGoesOnlyWhenItsUnitLeaves(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		const project = "\n  db: {image: db:1, restart: always, x-fleet: {MachineID: m2}}"
		w.Want(w.Up(project), "<nil>")
		removed := map[string]bool{}
		w.Configure = func(c *agent.Config) { c.Runner = keeper{w.Machines[c.Machine.ID], removed, w} }
		wantRemoved := func(after string, want bool) {
			w.Helper()
			time.Sleep(3 * time.Minute)
			w.Locked(func() {
				if removed["m2"] != want {
					w.Errorf("after %s, the container is removed: got %t, want %t", after, removed["m2"], want)
				}
				clear(removed)
			})
		}
		w.PowerOff("m2")
		time.Sleep(5 * fakecluster.TTL)
		w.PowerOn("m2")
		wantRemoved("a long reboot", false)

		w.OK(w.Client.DestroyUnit(w.Context(), "shop-db.container"))
		wantRemoved("destroy", true)

		w.Want(w.Up(project), "<nil>")
		w.PowerOff("m2")
		w.Want(w.Up(strings.Replace(project, "m2", "m3", 1)), "<nil>")
		w.PowerOn("m2")
		wantRemoved("a move during a power cut", true)
	})
}

// oldCluster has the level of version 0.3.0.
type oldCluster struct{}

func (oldCluster) Level() int { return 5 }

func TestAPlanRefusesAClusterBeforeTheLastRelease(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		const next = "\n  db: {image: db:2, restart: always}"
		w.Want(w.Up("\n  db: {image: db:1, restart: always}"), "<nil>")
		server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(recordstore.New(w.Store, recordstore.Config{Level: oldCluster{}}))})
		w.OK(err)
		ctx := w.Context()
		listener := fakecluster.NewPipes(ctx)
		go server.Serve(ctx, listener)
		w.Client, err = api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.Dial})
		w.OK(err)
		defer w.Client.Close()
		w.Want(planned(w, next), ".*the cluster has level 5, .* upgrade all machines to version 0.5.0 first")
	})
}
