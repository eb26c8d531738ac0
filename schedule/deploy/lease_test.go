package deploy_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/releases/planned"
)

// onNFS returns a served container with a network volume. The world fails the test if two copies of it overlap.
func onNFS(name, more string) string {
	return "-- files.volume --\n[Volume]\nType=nfs\nDevice=:/export\n-- " + name + " --\n[Container]\nImage=x\nVolume=files.volume:/files\n" +
		"[X-Fleet]\nPorts=8080\nExpose=192.0.2.10:80\nPrefer=hostname=m1\n" + more + "\n"
}

func (w *world) missingLeases() (subjects []string) {
	o, err := w.reg.Overview(w.Context())
	w.ok(err)
	for _, f := range planned.SoleWriterFindings(o.Units) {
		subjects = append(subjects, f.Subject)
	}
	return subjects
}

func TestTheOnlyWriterOfANetworkVolumeNeverRunsTwice(t *testing.T) {
	const name = "web.container"
	simulate(t, func(w *world) {
		w.heals = true
		w.enableServices(nil)
		w.deploy(onNFS(name, "")) // under fleetd, so the unit has no lease yet
		w.want(w.missingLeases(), `\[web.container\]`)

		w.deploy(onNFS(name, "[Container]\nEnvironment=V=2"))
		w.ok(w.client.Restart(w.Context(), []string{name}, nil))
		w.want(w.emptyAndReopen("m1", name), "m[23]")
		w.want(w.where(name), "m1")
		w.setBroken("m1", true)
		time.Sleep(5 * time.Minute)
		w.want(w.where(name), "m[23]")
		w.setBroken("m1", false)

		w.guardData()
		plan, err := w.planFor(onNFS(name, "[Container]\nEnvironment=V=2"))
		w.ok(err)
		w.want(plan.Warnings, `.*line 3: it writes the network volume systemd-files, so it gets AtMostOnce=yes.*`)
		w.want(plan.Diff(plan.Changes[0]), `.*\+ ?AtMostOnce=yes.*`)
		_, err = w.carryOut(w.Context(), plan, nil)
		w.ok(err)
		w.want(w.missingLeases(), `\[\]`)

		before := w.where(name)
		w.setCut(before, true)
		time.Sleep(2 * time.Minute)
		w.want(w.where(name), "m[^"+before[1:]+"]")
	})
}

func TestReplicasAndAtMostOnceNoStartFirst(t *testing.T) {
	const stateless = "\n[X-Model]\nStateless=yes"
	for name, folder := range map[string]string{
		"web.container":   onNFS("web.container", "AtMostOnce=no"+stateless),
		"web@1.container": onNFS("web@1.container", stateless) + onNFS("web@2.container", stateless),
	} {
		simulate(t, func(w *world) {
			w.guardData()
			w.enableServices(nil)
			w.deploy(folder)
			w.want(w.missingLeases(), `\[\]`)
			w.ok(w.client.Drain(w.Context(), w.where(name)))
			moves, err := w.reg.Moves(w.Context())
			w.ok(err)
			w.want(moves[0].StartFirst, "true")
		})
	}
}

func TestOnlyASoleWriterGetsALease(t *testing.T) {
	const volumes = "\nvolumes: {files: {driver_opts: {type: nfs, o: 'addr=nas', device: ':/export'}}}"
	simulate(t, func(w *world) {
		w.enableServices(nil)
		leased := func(f deploy.Folder) string {
			plan, err := deploy.NewPlan(w.Context(), w.client, f, deploy.PlanOptions{})
			w.ok(err)
			var names []string
			for _, c := range plan.Changes {
				if strings.Contains(plan.Diff(c), "AtMostOnce=yes") {
					names = append(names, c.Unit)
				}
			}
			return strings.Join(names, " ")
		}
		read := func(text string) deploy.Folder {
			f, err := deploy.Read(files(text))
			w.ok(err)
			return f
		}
		w.want(leased(read(onNFS("web.container", ""))), "") // the store of fleetd may have no leases

		w.guardData()
		for service, want := range map[string]string{
			"volumes: ['files:/f']":                            "shop-web.container",
			"volumes: ['files:/f:ro']":                         "",
			"volumes: ['files:/f'], deploy: {replicas: 2}":     "",
			"volumes: ['files:/f'], deploy: {mode: global}":    "",
			"volumes: ['files:/f'], x-fleet: {AtMostOnce: no}": "",
		} {
			if got := leased(w.project("\n  web: {image: web, " + service + "}" + volumes)); got != want {
				t.Errorf("%s: got a lease for %q, want %q", service, got, want)
			}
		}
		const pod = "-- a.kube --\n[Kube]\nYaml=a.yaml\n-- a.yaml --\nkind: PersistentVolumeClaim\nmetadata: {name: c, annotations: {volume.podman.io/type: nfs}}\n---\n" +
			"kind: Pod\nspec: {containers: [{image: x, volumeMounts: [{name: v}]}], volumes: [{name: v, persistentVolumeClaim: {claimName: c}}]}"
		w.want(leased(read(pod)), "a.kube")
		w.want(leased(read(onNFS("web@.container", ""))), "")

		w.ok(w.start(filepath.Join(w.onDisk("web", onNFS("web.container", "")), "web.container"), false))
		w.want(w.storedText("web.container"), ".*AtMostOnce=yes.*")
	})
}

func TestARenamedWriterOfANetworkVolumeWaitsForTheOldOne(t *testing.T) {
	folder := func(name string) string {
		return "-- files.volume --\n[Volume]\nType=nfs\n-- " + name + " --\n[Container]\nImage=x\nVolume=files.volume:/files\n"
	}
	simulate(t, func(w *world) {
		w.guardData()
		w.enableServices(nil)
		w.folderName = "shop"
		w.deploy(folder("db.container"))
		_, err := w.apply(files(folder("rows.container")), deploy.PlanOptions{})
		w.want(err, ".*rows.container and db.container, which the folder no longer has, would both write systemd-files.*")
		out, err := w.apply(files(folder("rows.container")), deploy.PlanOptions{Prune: true})
		w.want(fmt.Sprint(out, err), ".*destroy db.container\nstart rows.container\n<nil>")
	})
}
