package agent_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/releases/planned"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
)

// onNFS returns a served container with a network volume. The world fails the test if two copies of it overlap.
func onNFS(name, more string) string {
	return "-- files.volume --\n[Volume]\nType=nfs\nDevice=:/export\n-- " + name + " --\n[Container]\nImage=x\nVolume=files.volume:/files\n" +
		"[X-Fleet]\nPorts=8080\nExpose=192.0.2.10:80\nPrefer=hostname=m1\n" + more + "\n"
}

func missingLeases(w *fakecluster.World) (subjects []string) {
	o, err := w.Registry.Overview(w.Context())
	w.OK(err)
	for _, f := range planned.SoleWriterFindings(o.Units) {
		subjects = append(subjects, f.Subject)
	}
	return subjects
}

func TestTheOnlyWriterOfANetworkVolumeNeverRunsTwice(t *testing.T) {
	const name = "web.container"
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Heals = true
		w.EnableServices(nil)
		w.Deploy(onNFS(name, "")) // under fleetd, so the unit has no lease yet
		w.Want(missingLeases(w), `\[web.container\]`)

		w.Deploy(onNFS(name, "[Container]\nEnvironment=V=2"))
		w.OK(w.Client.Restart(w.Context(), []string{name}, nil))
		w.Want(w.EmptyAndReopen("m1", name), "m[23]")
		w.Want(w.Where(name), "m1")
		w.SetBroken("m1", true)
		time.Sleep(5 * time.Minute)
		w.Want(w.Where(name), "m[23]")
		w.SetBroken("m1", false)

		w.GuardData()
		plan, err := w.PlanFor(onNFS(name, "[Container]\nEnvironment=V=2"))
		w.OK(err)
		w.Want(plan.Warnings, `.*line 3: it writes the network volume systemd-files, so it gets AtMostOnce=yes.*`)
		w.Want(plan.Diff(plan.Changes[0]), `.*\+ ?AtMostOnce=yes.*`)
		_, err = w.CarryOut(w.Context(), plan, nil)
		w.OK(err)
		w.Want(missingLeases(w), `\[\]`)

		before := w.Where(name)
		w.SetCut(before, true)
		time.Sleep(2 * time.Minute)
		w.Want(w.Where(name), "m[^"+before[1:]+"]")
	})
}

func TestReplicasAndAtMostOnceNoStartFirst(t *testing.T) {
	const stateless = "\n[X-Model]\nStateless=yes"
	for name, folder := range map[string]string{
		"web.container":   onNFS("web.container", "AtMostOnce=no"+stateless),
		"web@1.container": onNFS("web@1.container", stateless) + onNFS("web@2.container", stateless),
	} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.GuardData()
			w.EnableServices(nil)
			w.Deploy(folder)
			w.Want(missingLeases(w), `\[\]`)
			w.OK(w.Client.Drain(w.Context(), w.Where(name)))
			moves, err := w.Registry.Moves(w.Context())
			w.OK(err)
			w.Want(moves[0].StartFirst, "true")
		})
	}
}

func TestOnlyASoleWriterGetsALease(t *testing.T) {
	const volumes = "\nvolumes: {files: {driver_opts: {type: nfs, o: 'addr=nas', device: ':/export'}}}"
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableServices(nil)
		leased := func(f deploy.Folder) string {
			plan, err := deploy.NewPlan(w.Context(), w.Client, f, deploy.PlanOptions{})
			w.OK(err)
			var names []string
			for _, c := range plan.Changes {
				if strings.Contains(plan.Diff(c), "AtMostOnce=yes") {
					names = append(names, c.Unit)
				}
			}
			return strings.Join(names, " ")
		}
		read := func(text string) deploy.Folder {
			f, err := deploy.Read(fakecluster.Files(text))
			w.OK(err)
			return f
		}
		w.Want(leased(read(onNFS("web.container", ""))), "") // the store of fleetd may have no leases

		w.GuardData()
		for service, want := range map[string]string{
			"volumes: ['files:/f']":                            "shop-web.container",
			"volumes: ['files:/f:ro']":                         "",
			"volumes: ['files:/f'], deploy: {replicas: 2}":     "",
			"volumes: ['files:/f'], deploy: {mode: global}":    "",
			"volumes: ['files:/f'], x-fleet: {AtMostOnce: no}": "",
		} {
			if got := leased(w.Project("\n  web: {image: web, " + service + "}" + volumes)); got != want {
				t.Errorf("%s: got a lease for %q, want %q", service, got, want)
			}
		}
		const pod = "-- a.kube --\n[Kube]\nYaml=a.yaml\n-- a.yaml --\nkind: PersistentVolumeClaim\nmetadata: {name: c, annotations: {volume.podman.io/type: nfs}}\n---\n" +
			"kind: Pod\nspec: {containers: [{image: x, volumeMounts: [{name: v}]}], volumes: [{name: v, persistentVolumeClaim: {claimName: c}}]}"
		w.Want(leased(read(pod)), "a.kube")
		w.Want(leased(read(onNFS("web@.container", ""))), "")

		w.OK(w.Start(filepath.Join(w.OnDisk("web", onNFS("web.container", "")), "web.container"), false))
		w.Want(w.StoredText("web.container"), ".*AtMostOnce=yes.*")
	})
}

func TestARenamedWriterOfANetworkVolumeWaitsForTheOldOne(t *testing.T) {
	folder := func(name string) string {
		return "-- files.volume --\n[Volume]\nType=nfs\n-- " + name + " --\n[Container]\nImage=x\nVolume=files.volume:/files\n"
	}
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.GuardData()
		w.EnableServices(nil)
		w.FolderName = "shop"
		w.Deploy(folder("db.container"))
		_, err := w.Apply(fakecluster.Files(folder("rows.container")), deploy.PlanOptions{})
		w.Want(err, ".*rows.container and db.container, which the folder no longer has, would both write systemd-files.*")
		out, err := w.Apply(fakecluster.Files(folder("rows.container")), deploy.PlanOptions{Prune: true})
		w.Want(fmt.Sprint(out, err), ".*destroy db.container\nstart rows.container\n<nil>")
	})
}
