package deploy_test

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/deploy/appdir"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

var seeds = flag.Int("deploy.seeds", 4, "number of clusters with random owners")

// proxyUnit stands for the unit of "strake https --all-machines".
const proxyUnit = "-- ingress.service --\n[Service]\nExecStart=/proxy\n[X-Strake]\nCommand=https\n[X-Fleet]\nGlobal=true\nPorts=49180 49443\nExpose=80:49180 443:49443\n"

// simulateSites runs a test in a cluster that serves sites, and keeps secrets.
func simulateSites(t *testing.T, test func(w *fakecluster.World)) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableServices(nil)
		configure := w.Configure
		w.Configure = func(cfg *agent.Config) {
			configure(cfg)
			cfg.SecretsDir = t.TempDir()
		}
		for _, id := range []string{"m1", "m2", "m3"} {
			w.PowerOn(id)
		}
		w.Deploy(proxyUnit)
		test(w)
	})
}

func readProject(w *fakecluster.World, name, text string) deploy.Folder {
	w.Helper()
	dir, err := appdir.Read(w.Context(), w.OnDisk(name, "-- compose.yaml --\n"+text+"\n"), appdir.Options{})
	w.OK(err)
	return dir.Folder
}

// applyProject applies a Compose file from a folder with a name.
func applyProject(w *fakecluster.World, name, text string, o deploy.PlanOptions) error {
	w.Helper()
	plan, err := deploy.NewPlan(w.Context(), w.Client, readProject(w, name, text), o)
	if err != nil {
		return err
	}
	return plan.Apply(w.Limited(), w.Client, deploy.WaitOptions{})
}

// commitRaw commits the units of a Compose file without a plan.
func commitRaw(w *fakecluster.World, name, text string, secrets map[string][]byte) error {
	w.Helper()
	all, err := w.Client.Releases(w.Context(), record.ApplicationName(name))
	w.OK(err)
	q := api.ReleaseRequest{Application: record.ApplicationName(name), Seen: all.Present().Number, Cause: record.ByApply, Files: map[string][]api.Option{}, Secrets: secrets}
	for _, u := range readProject(w, name, text).Units {
		hash := u.File.Hash().String()
		q.Put = append(q.Put, api.ReleaseUnit{Name: u.Name, Hash: hash, DesiredState: u.DesiredState})
		q.Files[hash] = api.NewUnit(u.Name, u.File, u.DesiredState).Options
	}
	_, err = w.Client.Commit(w.Context(), q)
	return err
}

// putRaw stores the first unit of a Compose file without a plan.
func putRaw(w *fakecluster.World, name, text string) error {
	w.Helper()
	u := readProject(w, name, text).Units[0]
	next := api.NewUnit(u.Name, u.File, u.DesiredState)
	next.OwnApplication = record.ApplicationName(name)
	return w.Client.PutUnit(w.Context(), next)
}

// wantRefusal sends a project through a plan, a raw release and a raw unit. The plan also names the file and the line.
func wantRefusal(w *fakecluster.World, name, text, line, reason string) {
	w.Helper()
	before := everything(w)
	err := applyProject(w, name, text, deploy.PlanOptions{})
	w.Want(err, ".*"+reason+".*")
	if faults := unit.FileErrors(err); len(faults) == 0 || fmt.Sprint(faults[0].File, ":", faults[0].Line) != line {
		w.Errorf("got the faults %+v, want the first one at %s", faults, line)
	}
	for way, err := range map[string]error{"plan": err, "release": commitRaw(w, name, text, nil), "unit": putRaw(w, name, text)} {
		w.Want(err, ".*"+reason+".*")
		if !errors.Is(err, api.ErrConflict) {
			w.Errorf("as a %s, got %v, want a conflict", way, err)
		}
	}
	time.Sleep(fakecluster.TTL)
	if after := everything(w); after != before {
		w.Errorf("a refusal has changed the cluster from\n%s\nto\n%s", before, after)
	}
}

// everything describes all units, and counts their starts.
func everything(w *fakecluster.World) (text string) {
	w.Helper()
	units, err := w.Registry.Units(w.Context())
	w.OK(err)
	for _, u := range units {
		text += fmt.Sprintln(u.Name, u.Hash.Short(), u.DesiredState, u.Application)
	}
	return text + w.CountStarts()
}

func site(w *fakecluster.World, host string) string {
	w.Helper()
	o, err := w.Registry.Overview(w.Context())
	w.OK(err)
	return w.SiteIn(o.Services, host)
}

func releasesOf(w *fakecluster.World, application record.ApplicationName) string {
	w.Helper()
	all, err := w.Client.Releases(w.Context(), application)
	w.OK(err)
	var parts []string
	for _, r := range all {
		parts = append(parts, fmt.Sprint(r.Cause, " ", r.State))
	}
	return strings.Join(parts, ", ")
}

const blog = `services:
  web:
    image: blog
    restart: always
    ports: ["8080:80"]
    x-fleet: {Host: blog.example}`

func TestAProjectCannotTakeThePortsOfHTTPS(t *testing.T) {
	simulateSites(t, func(w *fakecluster.World) {
		w.OK(applyProject(w, "blog", blog, deploy.PlanOptions{}))
		const n8n = "services:\n  traefik:\n    image: traefik\n    ports: [\"80:80\", \"443:443\"]"
		wantRefusal(w, "n8n", n8n, "compose.yaml:4", "port 443 belongs to the proxy that serves HTTPS for all sites: remove this port, and give the option Host")

		single := w.OnDisk("single", "-- proxy.container --\n[Container]\nImage=traefik\nPublishPort=443:443\n")
		_, err := deploy.Upload(w.Context(), w.Client, filepath.Join(single, "proxy.container"), deploy.UploadOptions{})
		w.Want(err, "proxy.container: line 3: port 443 belongs to the proxy.*")

		// An earlier release has stored such a unit, and its user has unloaded it.
		u := readProject(w, "n8n", n8n).Units[0]
		w.OK(w.Registry.CreateUnit(w.Context(), u.Name, u.File, record.Inactive))
		w.Want(w.Client.SetDesiredState(w.Context(), u.Name, record.Launched), ".*port 80 belongs to the proxy.*")
		w.Want((*registry.Registry)(w.Registry).SetDesiredState(w.Context(), u.Name, record.Loaded), ".*port 80 belongs to the proxy.*")
		w.Want(site(w, "blog.example"), "blog-web")
	})
}

func TestAConflictThatRunsDoesNotBlockTheOlderOwner(t *testing.T) {
	simulateSites(t, func(w *fakecluster.World) {
		w.OK(applyProject(w, "blog", blog, deploy.PlanOptions{}))
		u := readProject(w, "copy", blog).Units[0]
		w.OK(w.Registry.CreateUnit(w.Context(), u.Name, u.File, record.Launched))
		changed := strings.NewReplacer("image: blog", "image: blog:2", "{Host", "{UpdateOrder: stop-first, Host").Replace(blog)
		w.Want(applyProject(w, "copy", changed, deploy.PlanOptions{}), ".*https://blog.example belongs to blog-web.container of the application blog.*")
		w.OK(applyProject(w, "blog", changed, deploy.PlanOptions{}))
		w.Want(site(w, "blog.example"), "blog-web")
	})
}

func TestStagingCannotWriteTheDataOfProduction(t *testing.T) {
	for volume, c := range map[string]struct{ more, declared, advice string }{
		"rows":         {"volumes: {rows: {name: blog-rows}}", "volumes: {rows: {name: blog-rows, external: true}}", "mark it as external"},
		"/srv/blog/up": {"", "    x-fleet: {External: /srv/blog/up}", "add External: /srv/blog/up to x-fleet"},
	} {
		simulateSites(t, func(w *fakecluster.World) {
			db := "services:\n  db:\n    image: db\n    restart: always\n    volumes: [" + volume + ":/rows]\n"
			w.OK(applyProject(w, "blog", db+c.more, deploy.PlanOptions{}))
			wantRefusal(w, "staging", db+c.more, "compose.yaml:5", "that the application blog has written on m., and blog-db.container still writes it: .*"+c.advice)
			w.Want(applyProject(w, "staging", db+c.more, deploy.PlanOptions{TakeOver: true}), ".*still writes it.*")

			reader := strings.Replace(db, ":/rows", ":/rows:ro", 1)
			w.OK(applyProject(w, "backup", reader+c.more, deploy.PlanOptions{}))
			w.OK(applyProject(w, "tool", db+c.declared, deploy.PlanOptions{}))
			w.OK(applyProject(w, "blog", strings.Replace(db, "image: db", "image: db:2", 1)+c.more, deploy.PlanOptions{}))

			plan, err := deploy.NewDestroyPlan(w.Context(), w.Client, "blog")
			w.OK(err)
			w.OK(plan.Apply(w.Context(), w.Client, deploy.WaitOptions{}))
			wantRefusal(w, "staging", db+c.more, "compose.yaml:5", "has written on m., and this is the application staging: .* to continue with that data")
			w.OK(applyProject(w, "staging", db+c.more, deploy.PlanOptions{TakeOver: true}))
		})
	}
}

func TestAVolumeThatTwoApplicationsWriteAlreadyIsAFinding(t *testing.T) {
	const db = "services: {db: {image: db, restart: always, volumes: [/srv/rows:/rows]}}"
	simulateSites(t, func(w *fakecluster.World) {
		w.OK(applyProject(w, "blog", db, deploy.PlanOptions{}))
		u := readProject(w, "staging", db).Units[0]
		w.OK(errors.Join(w.Registry.CreateUnit(w.Context(), u.Name, u.File, record.Launched), w.Registry.SetApplication(w.Context(), u.Name, "staging")))
		time.Sleep(time.Minute)
		w.OK(applyProject(w, "staging", strings.Replace(db, "image: db", "image: db:2", 1), deploy.PlanOptions{}))
		w.Want(w.Notices(), ".*the applications blog and staging write the same volume /srv/rows.*")
		w.OK(applyProject(w, "staging", strings.Replace(db, "restart:", "x-fleet: {External: /srv/rows}, restart:", 1), deploy.PlanOptions{}))
		w.Want(strings.Contains(fmt.Sprint(w.Notices()), "same volume"), "false")
	})
}

func TestOnlyOneOfTwoSimultaneousApplicationsGetsAVolume(t *testing.T) {
	const db = "services: {db: {image: db, restart: always, volumes: [/srv/rows:/rows]}}"
	simulateSites(t, func(w *fakecluster.World) {
		results := make([]error, 4)
		var applies sync.WaitGroup
		for i := range results {
			plan, err := deploy.NewPlan(w.Context(), w.Client, readProject(w, fmt.Sprint("app", i), db), deploy.PlanOptions{})
			w.OK(err)
			applies.Go(func() {
				time.Sleep(time.Minute) // until all have their plans
				results[i] = plan.Apply(w.Limited(), w.Client, deploy.WaitOptions{})
			})
		}
		applies.Wait()
		if refused := slices.DeleteFunc(slices.Clone(results), func(err error) bool { return !errors.Is(err, api.ErrConflict) }); len(refused) != 3 {
			w.Errorf("got %v, want three conflicts", results)
		}
	})
}

func TestASecretHasOneOwner(t *testing.T) {
	project := func(secret, value string) string {
		return "services:\n  db:\n    image: db\n    restart: always\n    secrets: [key]\nsecrets: {key: {name: key, " + secret + "}}\n-- key.txt --\n" + value
	}
	simulateSites(t, func(w *fakecluster.World) {
		w.OK(applyProject(w, "shop", project("file: key.txt", "one"), deploy.PlanOptions{}))
		for _, value := range []string{"one", "two"} {
			err := applyProject(w, "staging", project("file: key.txt", value), deploy.PlanOptions{})
			w.Want(err, ".*the secret key belongs to shop-db.container of the application shop: give the secret another name.*")
		}
		w.Want(commitRaw(w, "staging", project("external: true", ""), map[string][]byte{"key": []byte("two")}), ".*the secret key belongs to shop-db.container.*")

		w.OK(applyProject(w, "tool", project("external: true", ""), deploy.PlanOptions{}))
		w.OK(applyProject(w, "shop", project("file: key.txt", "three"), deploy.PlanOptions{}))
		value, err := w.Registry.Secret(w.Context(), "key")
		w.OK(err)
		w.Want(strings.TrimSpace(string(value)), "three")
	})
}

// served returns a unit that can serve a site.
func served(name, more string) string {
	return "-- " + name + ".service --\n[Service]\nExecStart=/" + name + "\n[X-Fleet]\nPorts=dynamic:1\n" + more + "\n"
}

func TestASitePassesToAnotherServiceInOneRelease(t *testing.T) {
	const host = "Host=shop.example"
	simulateSites(t, func(w *fakecluster.World) {
		w.FolderName = "shop"
		w.Deploy(served("web", host))
		stop := w.FollowSite("shop.example")
		_, err := w.Apply(fakecluster.Files(served("gate", host+"\n[X-Model]\nFault=exit")+served("web", "")), deploy.PlanOptions{})
		w.Want(err, ".*gate.service.*")
		w.Want(stop(), "web")

		stop = w.FollowSite("shop.example")
		w.Deploy(served("gate", host) + served("web", ""))
		w.Deploy(served("gate", "") + served("web", host)) // the older unit gets it back
		w.OK(w.RollBack(deploy.RollbackOptions{}))
		w.Want(stop(), "web gate web gate")
		w.Want(w.StartsOf("web.service"), "1")
		w.Want(releasesOf(w, "shop"), "apply succeeded, apply failed, failure succeeded, apply succeeded, apply succeeded, rollback succeeded")
	})
}

func TestASitePassesToAnotherApplication(t *testing.T) {
	simulateSites(t, func(w *fakecluster.World) {
		old := strings.Replace(blog, "{Host: blog.example}", "{Host: blog.example old.example}", 1)
		w.OK(applyProject(w, "old", old, deploy.PlanOptions{}))
		wantRefusal(w, "new", blog, "compose.yaml:6", "https://blog.example belongs to old-web.container of the application old")
		w.Want(applyProject(w, "new", blog, deploy.PlanOptions{}), ".*: use another name, or add --take-over to move the site here")

		stop := w.FollowSite("blog.example")
		w.OK(applyProject(w, "new", blog, deploy.PlanOptions{TakeOver: true}))
		status, err := w.Client.Status(w.Context())
		w.OK(err)
		w.Want(string(status.Units["old-web.container"].Verdict.Kind), "working")
		w.Want(stop(), "old-web new-web")
		w.Want(site(w, "old.example"), "old-web")
		w.Want(w.StartsOf("old-web.container"), "1")
		w.Want(releasesOf(w, "old"), "apply succeeded, take-over succeeded")

		const lost = ".*https://blog.example belongs to new-web.container of the application new.*"
		w.Want(applyProject(w, "old", old, deploy.PlanOptions{}), lost)
		_, err = deploy.NewRollbackPlan(w.Context(), w.Client, "old", deploy.RollbackOptions{})
		w.Want(err, lost)

		stop = w.FollowSite("blog.example")
		w.OK(applyProject(w, "old", old, deploy.PlanOptions{TakeOver: true}))
		w.Want(stop(), "new-web old-web")
	})
}

func TestAFailedTakeOverLeavesTheSiteToItsOwner(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableServices(nil)
		w.FolderName = "old"
		w.Deploy(served("old", "Host=shop.example\nMachineID=m1"))
		w.FolderName = "new"
		next := fakecluster.Files(served("new", "Host=shop.example\nMachineID=m2"))
		w.PowerOff("m2")
		time.Sleep(time.Minute)
		_, err := w.Apply(next, deploy.PlanOptions{TakeOver: true})
		w.Want(err, ".*new.service.*")
		w.PowerOn("m2")
		time.Sleep(time.Minute)
		w.Want(w.Where("new.service"), "m2")

		w.OK(w.Client.SetDesiredState(w.Context(), "old.service", record.Loaded))
		time.Sleep(time.Minute)
		w.Want(site(w, "shop.example"), "503")
		_, err = w.Apply(next, deploy.PlanOptions{})
		w.Want(err, ".*belongs to old.service of the application old.*")
		_, err = w.Apply(next, deploy.PlanOptions{TakeOver: true})
		w.OK(err)
		w.Want(site(w, "shop.example"), "new")
	})
}

func TestASiteCanBeTakenFromAnApplicationThatIsDown(t *testing.T) {
	for _, fault := range []func(w *fakecluster.World){
		func(w *fakecluster.World) { w.PowerOff("m1") },
		func(w *fakecluster.World) {
			w.SetBroken("m1", true)
			w.Reboot("m1")
		},
		func(w *fakecluster.World) { w.OK(w.Client.SetDesiredState(w.Context(), "old.service", record.Loaded)) },
	} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.EnableServices(nil)
			w.FolderName = "old"
			w.Deploy(served("old", "Host=shop.example\nMachineID=m1"))
			fault(w)
			time.Sleep(time.Minute)
			w.FolderName = "new"
			_, err := w.Apply(fakecluster.Files(served("new", "Host=shop.example\nMachineID=m2")), deploy.PlanOptions{TakeOver: true})
			w.OK(err)
			w.Want(site(w, "shop.example"), "new")
			w.Want(releasesOf(w, "old"), "apply succeeded, take-over succeeded")
		})
	}
}

func TestThePortOfAFormerSiteDoesNotOpenUnasked(t *testing.T) {
	simulateSites(t, func(w *fakecluster.World) {
		addFact(w, traffic.PublicFact, "198.51.100.1")
		w.OK(applyProject(w, "blog", blog, deploy.PlanOptions{}))
		gated := strings.Replace(blog, "    x-fleet:", "  gate:\n    image: gate\n    restart: always\n    ports: ['8081:80']\n    x-fleet:", 1)
		w.Want(applyProject(w, "blog", gated, deploy.PlanOptions{}), ".*port 8080 has been private because of Host, and would open to the Internet: .*")
		_, err := deploy.NewPlan(w.Context(), w.Client, readProject(w, "blog", strings.Replace(gated, "8080:80", "0.0.0.0:8080:80", 1)), deploy.PlanOptions{})
		w.OK(err)
	})
}

func TestAStoppedSiteKeepsItsName(t *testing.T) {
	simulateSites(t, func(w *fakecluster.World) {
		w.OK(applyProject(w, "blog", blog, deploy.PlanOptions{}))
		for _, state := range []record.State{record.Loaded, record.Inactive} {
			w.OK(w.Client.SetDesiredState(w.Context(), "blog-web.container", state))
			time.Sleep(time.Minute)
			w.Want(site(w, "blog.example"), "503")
			w.Want(applyProject(w, "other", blog, deploy.PlanOptions{}), ".*belongs to blog-web.container.*")
		}
		w.OK(w.Client.DestroyUnit(w.Context(), "blog-web.container"))
		w.Want(site(w, "blog.example"), "404")
	})
}

func TestAPortBesideASiteGetsAWarning(t *testing.T) {
	simulateSites(t, func(w *fakecluster.World) {
		git := strings.Replace(blog, `["8080:80"]`, `["8080:80", "222:22", "127.0.0.1:9000:9000"]`, 1)
		plan, err := deploy.NewPlan(w.Context(), w.Client, readProject(w, "git", git), deploy.PlanOptions{})
		w.OK(err)
		w.Want(plan.Warnings, `\[[^\]]*port 222 answers on only one machine, and blog.example may lead to the others: [^:]*Expose with 222:22\]`)
	})
}

// randomProject returns a project whose site, port, data and secret come from small sets.
func randomProject(random *rand.Rand, name string) (text, host string) {
	pick := func(all ...string) string { return all[random.IntN(len(all))] }
	host = pick("a.example", name+".example", name+".example")
	return fmt.Sprintf(`services:
  web: {image: %[1]s, restart: always, ports: ["%[2]s:80"], secrets: [key], x-fleet: {Host: %[3]s}}
  db: {image: db, restart: always, volumes: [%[4]s:/rows], ports: ["%[5]s"], x-fleet: {%[6]s}}
volumes: {rows: {%[7]s}}
secrets: {key: {%[8]s file: key.txt}}
-- key.txt --
%[9]s`,
		name,
		pick("8080", "8080", "8081", "8082", "9000", "9000", "443"),
		host,
		pick("rows", "rows", "/srv/a", "/srv/a/b", "/srv/"+name),
		pick("7000:7000", "0.0.0.0:7000:7000"),
		pick("", "", "", "Expose: '9000:7000'", "Expose: '9001:7000'"),
		pick("", "", "name: rows"),
		pick("", "", "name: key,"),
		pick("same", name),
	), host
}

// belongings describes what the application of a site has, and who else writes its data.
func belongings(w *fakecluster.World, application record.ApplicationName, host string) (text string) {
	w.Helper()
	o, err := w.Registry.Overview(w.Context())
	w.OK(err)
	text = fmt.Sprintln(host, w.SiteIn(o.Services, host))
	for _, s := range o.Services {
		if strings.HasPrefix(s.Owner, string(application)) {
			text += fmt.Sprintln(s.Frontend, s.Conflict, len(s.Backends))
		}
	}
	for _, u := range o.Units {
		if u.Application != application {
			continue
		}
		text += fmt.Sprintln(u.Name, u.Hash.Short(), w.Where(u.Name), w.StartsOf(u.Name))
		for _, name := range u.Options.Secrets {
			value, err := w.Registry.Secret(w.Context(), name)
			text += fmt.Sprintln(name, string(value), err)
		}
		for _, v := range u.Profile.Volumes {
			for _, other := range o.Units {
				if slices.ContainsFunc(other.Profile.Volumes, func(theirs unit.Volume) bool { return theirs.Overlaps(v.Name) }) {
					text += fmt.Sprintln(other.Name, "writes", v.Name)
				}
			}
		}
	}
	return text
}

func TestASecondProjectIsRefusedOrDoesNoHarm(t *testing.T) {
	t.Parallel()
	outcomes := map[string]int{}
	for seed := range uint64(4 * *seeds) {
		random := rand.New(rand.NewPCG(seed, 0))
		names := []string{"left", "right"}
		texts, hosts := map[string]string{}, map[string]string{}
		for _, name := range names {
			texts[name], hosts[name] = randomProject(random, name)
		}
		for range names {
			slices.Reverse(names)
			first, second := names[0], names[1]
			simulateSites(t, func(w *fakecluster.World) {
				if err := applyProject(w, first, texts[first], deploy.PlanOptions{}); errors.Is(err, api.ErrConflict) {
					return // it is in conflict with the proxy, or with itself
				} else if err != nil {
					w.Fatalf("seed %d: %v\n%s", seed, err, texts[first])
				}
				before := belongings(w, record.ApplicationName(first), hosts[first])
				err := applyProject(w, second, texts[second], deploy.PlanOptions{})
				if err != nil && !errors.Is(err, api.ErrConflict) {
					w.Errorf("seed %d: got %v, want a conflict or a success", seed, err)
				}
				outcomes[fmt.Sprint("refused: ", err != nil)]++
				time.Sleep(fakecluster.TTL)
				if after := belongings(w, record.ApplicationName(first), hosts[first]); after != before || !strings.Contains(after, hosts[first]+" "+first+"-web") {
					w.Errorf("seed %d: %s has changed %s from\n%s\nto\n%s", seed, second, first, before, after)
				}
				// The second project must not block the first one either.
				w.OK(applyProject(w, first, texts[first]+"changed", deploy.PlanOptions{}))
			})
		}
	}
	if len(outcomes) != 2 {
		t.Errorf("got %v, want both outcomes", outcomes)
	}
	t.Log(outcomes)
}
