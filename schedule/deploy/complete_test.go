package deploy_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// inspection is what the machines of a world tell a plan. It is guarded by world.mu.
type inspection struct {
	volumes  map[string][]string            // by image
	found    map[string]unit.VolumePresence // by "MACHINE NAME"
	silent   string                         // a machine
	prepared int
}

func (w *world) ImageVolumes(_ context.Context, _ string, u unit.Unit, prepare bool) ([]string, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.inspection == nil {
		return nil, errors.ErrUnsupported
	}
	if prepare {
		w.inspection.prepared++
	}
	image := strings.TrimPrefix(u.File.Value("Container", "Image"), "docker.io/library/")
	targets, exists := w.inspection.volumes[image]
	if !exists {
		return nil, errors.New("the registry lacks " + image)
	}
	return targets, nil
}

func (w *world) FindVolumes(_ context.Context, machine string, names []string) (map[string]unit.VolumePresence, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.inspection == nil:
		return nil, errors.ErrUnsupported
	case w.inspection.silent == machine:
		return nil, errors.New("timeout")
	}
	found := map[string]unit.VolumePresence{}
	for _, name := range names {
		found[name] = w.inspection.found[machine+" "+name]
	}
	return found, nil
}

// planned returns the warnings and changes of a project, or the error.
func (w *world) planned(services string) string {
	plan, err := deploy.NewPlan(w.Context(), w.client, w.project(services), deploy.PlanOptions{})
	if err != nil {
		return err.Error()
	}
	return fmt.Sprint(plan.Warnings, plan.Changes)
}

func (w *world) wantVolumesOf(name, want string) {
	w.Helper()
	u, err := w.reg.Unit(w.Context(), name)
	w.ok(err)
	records, err := w.reg.Volumes(w.Context())
	w.ok(err)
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
	simulate(t, func(w *world) {
		const first, second = "\n  db: {image: db:1}", "\n  db: {image: db:2}"
		w.want(w.up(first), "<nil>") // the server cannot look yet
		w.locked(func() {
			w.inspection = &inspection{volumes: map[string][]string{"db:1": {"/var/lib/db"}, "db:2": {"/logs", "/var/lib/db"}}}
		})
		w.want(w.planned(first), `\[\] \[replace shop-db.container\]`)
		w.want(w.planned(second), `\[\] \[replace shop-db.container\]`)
		w.locked(func() { w.want(fmt.Sprint(w.inspection.prepared), "0") })

		w.want(w.up(first), "<nil>")
		w.wantVolumesOf("shop-db.container", "shop_db_var_lib_db")
		w.want(w.planned(first), `\[\] \[\]`)

		w.want(w.up(second), "<nil>")
		w.wantVolumesOf("shop-db.container", "shop_db_logs shop_db_var_lib_db")
		w.want(w.up("\n  db: {image: db:typo}\n  web: {image: db:1}"), "shop.quadlets: line .*: the registry lacks db:typo\nno unit was changed")
		w.want(w.planned(second), `\[\] \[\]`)

		w.want(w.up("\n  db: {image: db:1, volumes: [/logs]}"), "<nil>")
		w.wantVolumesOf("shop-db.container", "shop_db_logs shop_db_var_lib_db")
	})
}

func TestAVolumeWithoutANameIsNoDeclaredOne(t *testing.T) {
	simulate(t, func(w *world) {
		w.locked(func() { w.inspection = &inspection{volumes: map[string][]string{"db:1": {"/data"}, "web:1": nil}} })
		const web = "\n  web: {image: web:1, volumes: ['db_data:/a', 'db_logs:/b']}\nvolumes: {db_data: , db_logs: }"
		w.want(w.up("\n  db: {image: db:1, volumes: [/logs]}"+web), "<nil>")
		w.wantVolumesOf("shop-db.container", "shop_db_logs.own shop_db_data.own")

		const cache = "\n  cache: {image: db:1}"
		w.want(w.up(cache), "<nil>")
		w.want(w.planned(cache+"\n  app: {image: web:1, volumes: ['cache_data:/a']}\nvolumes: {cache_data: }"), ".*the service has data in shop_cache_data, .*")
		w.want(w.up("\n  cache: {image: db:1, volumes: ['cache_data:/data']}\nvolumes: {cache_data: }"), "<nil>")
		w.wantVolumesOf("shop-cache.container", "shop_cache_data")
	})
}

func TestAPlanNamesAServiceThatItsProjectHasLost(t *testing.T) {
	simulate(t, func(w *world) {
		w.want(w.up("\n  web: {image: web}"), "<nil>")
		w.want(w.planned("\n  nginx: {image: web}"), `\[shop-web.container: .* add --prune\] \[start shop-nginx.container\]`)
	})
}

func TestAPlanCreatesOnlyAFolderThatNoMachineMayHave(t *testing.T) {
	simulate(t, func(w *world) {
		for _, c := range []struct {
			mount  string
			answer inspection
			want   string
		}{
			{"/srv/a:/a", inspection{}, "/srv/a exists on no machine, so it is created"},
			{"/srv/a:/a", inspection{found: map[string]unit.VolumePresence{"m2 /srv/a": {Exists: true}}, silent: "m3"}, `\[\] `},
			{"/srv/a:/a", inspection{found: map[string]unit.VolumePresence{"m2 /srv/a": {IsUnmounted: true}}}, "not created, because its disk is not mounted on m2"},
			{"/srv/a:/a", inspection{silent: "m3"}, `not created, because m3 may have it \(timeout\)`},
			{"/srv/a:/a:ro", inspection{}, "no service may create it"},
			{"shared:/a", inspection{}, "the external volume shared exists on no machine"},
			{"shared:/a", inspection{silent: "m3"}, "the service waits for the external volume shared"},
		} {
			w.locked(func() { w.inspection = &c.answer })
			w.want(w.planned("\n  db: {image: db:1, volumes: ['"+c.mount+"']}\nvolumes: {shared: {external: true}}"), ".*"+c.want+".*")
		}
	})
}

// keeper is a Runner with a container of shop-db.container.
type keeper struct {
	*model
	removed map[string]bool // by machine; guarded by world.mu
	world   *world
}

var _ unit.Containers = keeper{}

func (k keeper) RemoveContainers(_ context.Context, hasLeft func(string) bool) error {
	isGone := hasLeft("shop-db.container")
	k.world.locked(func() { k.removed[k.id] = k.removed[k.id] || isGone })
	return nil
}

func TestAKeptContainerGoesOnlyWhenItsUnitLeaves(t *testing.T) {
	simulate(t, func(w *world) {
		const project = "\n  db: {image: db:1, restart: always, x-fleet: {MachineID: m2}}"
		w.want(w.up(project), "<nil>")
		removed := map[string]bool{}
		w.configure = func(c *agent.Config) { c.Runner = keeper{w.machines[c.Machine.ID], removed, w} }
		wantRemoved := func(after string, want bool) {
			w.Helper()
			time.Sleep(3 * time.Minute)
			w.locked(func() {
				if removed["m2"] != want {
					w.Errorf("after %s, the container is removed: got %t, want %t", after, removed["m2"], want)
				}
				clear(removed)
			})
		}
		w.powerOff("m2")
		time.Sleep(5 * ttl)
		w.powerOn("m2")
		wantRemoved("a long reboot", false)

		w.ok(w.client.DestroyUnit(w.Context(), "shop-db.container"))
		wantRemoved("destroy", true)

		w.want(w.up(project), "<nil>")
		w.powerOff("m2")
		w.want(w.up(strings.Replace(project, "m2", "m3", 1)), "<nil>")
		w.powerOn("m2")
		wantRemoved("a move during a power cut", true)
	})
}

// oldCluster has the level of version 0.3.0.
type oldCluster struct{}

func (oldCluster) Level() int { return 5 }

func TestAPlanRefusesAClusterBeforeTheLastRelease(t *testing.T) {
	simulate(t, func(w *world) {
		const next = "\n  db: {image: db:2, restart: always}"
		w.want(w.up("\n  db: {image: db:1, restart: always}"), "<nil>")
		server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(recordstore.New(w.store, recordstore.Config{Level: oldCluster{}}))})
		w.ok(err)
		ctx := w.Context()
		listener := newPipes(ctx)
		go server.Serve(ctx, listener)
		w.client, err = api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.dial})
		w.ok(err)
		defer w.client.Close()
		w.want(w.planned(next), ".*the cluster has level 5, .* upgrade all machines to version 0.5.0 first")
	})
}
