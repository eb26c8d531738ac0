package deploy_test

import (
	"context"
	"errors"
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
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// proxyUnit stands for the unit of "strake https --all-machines".
const proxyUnit = "-- ingress.service --\n[Service]\nExecStart=/proxy\n[X-Strake]\nCommand=https\n[X-Fleet]\nGlobal=true\nPorts=49180 49443\nExpose=80:49180 443:49443\n"

// simulateSites runs a test in a cluster that serves sites, and keeps secrets.
func simulateSites(t *testing.T, test func(w *world)) {
	simulate(t, func(w *world) {
		w.enableServices(nil)
		configure := w.configure
		w.configure = func(cfg *agent.Config) {
			configure(cfg)
			cfg.SecretsDir = t.TempDir()
		}
		for _, id := range []string{"m1", "m2", "m3"} {
			w.powerOn(id)
		}
		w.deploy(proxyUnit)
		test(w)
	})
}

func (w *world) readProject(name, text string) deploy.Folder {
	w.Helper()
	dir, err := appdir.Read(w.Context(), w.onDisk(name, "-- compose.yaml --\n"+text+"\n"), appdir.Options{})
	w.ok(err)
	return dir.Folder
}

// applyProject applies a Compose file from a folder with a name.
func (w *world) applyProject(name, text string, o deploy.PlanOptions) error {
	w.Helper()
	plan, err := deploy.NewPlan(w.Context(), w.client, w.readProject(name, text), o)
	if err != nil {
		return err
	}
	return plan.Apply(w.limited(), w.client, deploy.WaitOptions{})
}

// commitRaw commits the units of a Compose file without a plan.
func (w *world) commitRaw(name, text string, secrets map[string][]byte) error {
	w.Helper()
	all, err := w.client.Releases(w.Context(), record.ApplicationName(name))
	w.ok(err)
	q := api.ReleaseRequest{Application: record.ApplicationName(name), Seen: all.Present().Number, Cause: record.ByApply, Files: map[string][]api.Option{}, Secrets: secrets}
	for _, u := range w.readProject(name, text).Units {
		hash := u.File.Hash().String()
		q.Put = append(q.Put, api.ReleaseUnit{Name: u.Name, Hash: hash, DesiredState: u.DesiredState})
		q.Files[hash] = api.NewUnit(u.Name, u.File, u.DesiredState).Options
	}
	_, err = w.client.Commit(w.Context(), q)
	return err
}

// putRaw stores the first unit of a Compose file without a plan.
func (w *world) putRaw(name, text string) error {
	w.Helper()
	u := w.readProject(name, text).Units[0]
	next := api.NewUnit(u.Name, u.File, u.DesiredState)
	next.OwnApplication = record.ApplicationName(name)
	return w.client.PutUnit(w.Context(), next)
}

// wantRefusal sends a project through a plan, a raw release and a raw unit. The plan also names the file and the line.
func (w *world) wantRefusal(name, text, line, reason string) {
	w.Helper()
	before := w.everything()
	err := w.applyProject(name, text, deploy.PlanOptions{})
	w.want(err, ".*"+reason+".*")
	if faults := unit.FileErrors(err); len(faults) == 0 || fmt.Sprint(faults[0].File, ":", faults[0].Line) != line {
		w.Errorf("got the faults %+v, want the first one at %s", faults, line)
	}
	for way, err := range map[string]error{"plan": err, "release": w.commitRaw(name, text, nil), "unit": w.putRaw(name, text)} {
		w.want(err, ".*"+reason+".*")
		if !errors.Is(err, api.ErrConflict) {
			w.Errorf("as a %s, got %v, want a conflict", way, err)
		}
	}
	time.Sleep(ttl)
	if after := w.everything(); after != before {
		w.Errorf("a refusal has changed the cluster from\n%s\nto\n%s", before, after)
	}
}

// everything describes all units, and counts their starts.
func (w *world) everything() (text string) {
	w.Helper()
	units, err := w.reg.Units(w.Context())
	w.ok(err)
	for _, u := range units {
		text += fmt.Sprintln(u.Name, u.Hash.Short(), u.DesiredState, u.Application)
	}
	return text + w.countStarts()
}

// siteIn returns the service that gets the requests of a site, or the status with which the proxy answers itself.
func (w *world) siteIn(services []record.Service, host string) string {
	table := traffic.New(services, nil, nil)
	if !slices.ContainsFunc(table.Services, func(s record.Service) bool { return s.Port == 443 }) && w.where("ingress.service") != "" {
		return "no HTTPS"
	}
	i := slices.IndexFunc(table.Services, func(s record.Service) bool { return s.Host == host })
	if i < 0 {
		return "404"
	}
	backends := traffic.Backends(table.Services[i], "")
	if len(backends) == 0 || slices.ContainsFunc(backends, func(b record.Backend) bool { return !strings.Contains(w.where(b.Unit), b.Machine) }) {
		return "503"
	}
	return table.Services[i].Owner
}

func (w *world) site(host string) string {
	w.Helper()
	o, err := w.reg.Overview(w.Context())
	w.ok(err)
	return w.siteIn(o.Services, host)
}

// followSite asks for a site five times a second, through a proxy that learns each change a second late. It returns a
// function that ends that, and tells each new answer of siteIn.
func (w *world) followSite(host string) (stop func() string) {
	ctx, cancel := context.WithCancel(w.Context())
	cache, err := w.reg.Follow(ctx, recordstore.Scope{States: true})
	w.ok(err)
	var answers []string
	var asking sync.WaitGroup
	asking.Go(func() {
		for tables := [][]record.Service{}; ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
			tables = append(tables[max(0, len(tables)-5):], cache.Services())
			answers = append(answers, w.siteIn(tables[0], host))
		}
	})
	return func() string {
		time.Sleep(ttl)
		cancel()
		asking.Wait()
		cache.Close()
		return strings.Join(slices.Compact(answers), " ")
	}
}

func (w *world) releasesOf(application record.ApplicationName) string {
	w.Helper()
	all, err := w.client.Releases(w.Context(), application)
	w.ok(err)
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
	simulateSites(t, func(w *world) {
		w.ok(w.applyProject("blog", blog, deploy.PlanOptions{}))
		const n8n = "services:\n  traefik:\n    image: traefik\n    ports: [\"80:80\", \"443:443\"]"
		w.wantRefusal("n8n", n8n, "compose.yaml:4", "port 443 belongs to the proxy that serves HTTPS for all sites: remove this port, and give the option Host")

		single := w.onDisk("single", "-- proxy.container --\n[Container]\nImage=traefik\nPublishPort=443:443\n")
		_, err := deploy.Upload(w.Context(), w.client, filepath.Join(single, "proxy.container"), deploy.UploadOptions{})
		w.want(err, "proxy.container: line 3: port 443 belongs to the proxy.*")

		// An earlier release has stored such a unit, and its user has unloaded it.
		u := w.readProject("n8n", n8n).Units[0]
		w.ok(w.reg.CreateUnit(w.Context(), u.Name, u.File, record.Inactive))
		w.want(w.client.SetDesiredState(w.Context(), u.Name, record.Launched), ".*port 80 belongs to the proxy.*")
		w.want((*registry.Registry)(w.reg).SetDesiredState(w.Context(), u.Name, record.Loaded), ".*port 80 belongs to the proxy.*")
		w.want(w.site("blog.example"), "blog-web")
	})
}

func TestAConflictThatRunsDoesNotBlockTheOlderOwner(t *testing.T) {
	simulateSites(t, func(w *world) {
		w.ok(w.applyProject("blog", blog, deploy.PlanOptions{}))
		u := w.readProject("copy", blog).Units[0]
		w.ok(w.reg.CreateUnit(w.Context(), u.Name, u.File, record.Launched))
		changed := strings.NewReplacer("image: blog", "image: blog:2", "{Host", "{UpdateOrder: stop-first, Host").Replace(blog)
		w.want(w.applyProject("copy", changed, deploy.PlanOptions{}), ".*https://blog.example belongs to blog-web.container of the application blog.*")
		w.ok(w.applyProject("blog", changed, deploy.PlanOptions{}))
		w.want(w.site("blog.example"), "blog-web")
	})
}

func TestStagingCannotWriteTheDataOfProduction(t *testing.T) {
	for volume, c := range map[string]struct{ more, declared, advice string }{
		"rows":         {"volumes: {rows: {name: blog-rows}}", "volumes: {rows: {name: blog-rows, external: true}}", "mark it as external"},
		"/srv/blog/up": {"", "    x-fleet: {External: /srv/blog/up}", "add External: /srv/blog/up to x-fleet"},
	} {
		simulateSites(t, func(w *world) {
			db := "services:\n  db:\n    image: db\n    restart: always\n    volumes: [" + volume + ":/rows]\n"
			w.ok(w.applyProject("blog", db+c.more, deploy.PlanOptions{}))
			w.wantRefusal("staging", db+c.more, "compose.yaml:5", "that the application blog has written on m., and blog-db.container still writes it: .*"+c.advice)
			w.want(w.applyProject("staging", db+c.more, deploy.PlanOptions{TakeOver: true}), ".*still writes it.*")

			reader := strings.Replace(db, ":/rows", ":/rows:ro", 1)
			w.ok(w.applyProject("backup", reader+c.more, deploy.PlanOptions{}))
			w.ok(w.applyProject("tool", db+c.declared, deploy.PlanOptions{}))
			w.ok(w.applyProject("blog", strings.Replace(db, "image: db", "image: db:2", 1)+c.more, deploy.PlanOptions{}))

			plan, err := deploy.NewDestroyPlan(w.Context(), w.client, "blog")
			w.ok(err)
			w.ok(plan.Apply(w.Context(), w.client, deploy.WaitOptions{}))
			w.wantRefusal("staging", db+c.more, "compose.yaml:5", "has written on m., and this is the application staging: .* to continue with that data")
			w.ok(w.applyProject("staging", db+c.more, deploy.PlanOptions{TakeOver: true}))
		})
	}
}

func TestAVolumeThatTwoApplicationsWriteAlreadyIsAFinding(t *testing.T) {
	const db = "services: {db: {image: db, restart: always, volumes: [/srv/rows:/rows]}}"
	simulateSites(t, func(w *world) {
		w.ok(w.applyProject("blog", db, deploy.PlanOptions{}))
		u := w.readProject("staging", db).Units[0]
		w.ok(errors.Join(w.reg.CreateUnit(w.Context(), u.Name, u.File, record.Launched), w.reg.SetApplication(w.Context(), u.Name, "staging")))
		time.Sleep(time.Minute)
		w.ok(w.applyProject("staging", strings.Replace(db, "image: db", "image: db:2", 1), deploy.PlanOptions{}))
		w.want(w.notices(), ".*the applications blog and staging write the same volume /srv/rows.*")
		w.ok(w.applyProject("staging", strings.Replace(db, "restart:", "x-fleet: {External: /srv/rows}, restart:", 1), deploy.PlanOptions{}))
		w.want(strings.Contains(fmt.Sprint(w.notices()), "same volume"), "false")
	})
}

func TestOnlyOneOfTwoSimultaneousApplicationsGetsAVolume(t *testing.T) {
	const db = "services: {db: {image: db, restart: always, volumes: [/srv/rows:/rows]}}"
	simulateSites(t, func(w *world) {
		results := make([]error, 4)
		var applies sync.WaitGroup
		for i := range results {
			plan, err := deploy.NewPlan(w.Context(), w.client, w.readProject(fmt.Sprint("app", i), db), deploy.PlanOptions{})
			w.ok(err)
			applies.Go(func() {
				time.Sleep(time.Minute) // until all have their plans
				results[i] = plan.Apply(w.limited(), w.client, deploy.WaitOptions{})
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
	simulateSites(t, func(w *world) {
		w.ok(w.applyProject("shop", project("file: key.txt", "one"), deploy.PlanOptions{}))
		for _, value := range []string{"one", "two"} {
			err := w.applyProject("staging", project("file: key.txt", value), deploy.PlanOptions{})
			w.want(err, ".*the secret key belongs to shop-db.container of the application shop: give the secret another name.*")
		}
		w.want(w.commitRaw("staging", project("external: true", ""), map[string][]byte{"key": []byte("two")}), ".*the secret key belongs to shop-db.container.*")

		w.ok(w.applyProject("tool", project("external: true", ""), deploy.PlanOptions{}))
		w.ok(w.applyProject("shop", project("file: key.txt", "three"), deploy.PlanOptions{}))
		value, err := w.reg.Secret(w.Context(), "key")
		w.ok(err)
		w.want(strings.TrimSpace(string(value)), "three")
	})
}

// served returns a unit that can serve a site.
func served(name, more string) string {
	return "-- " + name + ".service --\n[Service]\nExecStart=/" + name + "\n[X-Fleet]\nPorts=dynamic:1\n" + more + "\n"
}

func TestASitePassesToAnotherServiceInOneRelease(t *testing.T) {
	const host = "Host=shop.example"
	simulateSites(t, func(w *world) {
		w.folderName = "shop"
		w.deploy(served("web", host))
		stop := w.followSite("shop.example")
		_, err := w.apply(files(served("gate", host+"\n[X-Model]\nFault=exit")+served("web", "")), deploy.PlanOptions{})
		w.want(err, ".*gate.service.*")
		w.want(stop(), "web")

		stop = w.followSite("shop.example")
		w.deploy(served("gate", host) + served("web", ""))
		w.deploy(served("gate", "") + served("web", host)) // the older unit gets it back
		w.ok(w.rollBack(deploy.RollbackOptions{}))
		w.want(stop(), "web gate web gate")
		w.want(w.startsOf("web.service"), "1")
		w.want(w.releasesOf("shop"), "apply succeeded, apply failed, failure succeeded, apply succeeded, apply succeeded, rollback succeeded")
	})
}

func TestASitePassesToAnotherApplication(t *testing.T) {
	simulateSites(t, func(w *world) {
		old := strings.Replace(blog, "{Host: blog.example}", "{Host: blog.example old.example}", 1)
		w.ok(w.applyProject("old", old, deploy.PlanOptions{}))
		w.wantRefusal("new", blog, "compose.yaml:6", "https://blog.example belongs to old-web.container of the application old")
		w.want(w.applyProject("new", blog, deploy.PlanOptions{}), ".*: use another name, or add --take-over to move the site here")

		stop := w.followSite("blog.example")
		w.ok(w.applyProject("new", blog, deploy.PlanOptions{TakeOver: true}))
		status, err := w.client.Status(w.Context())
		w.ok(err)
		w.want(string(status.Units["old-web.container"].Verdict.Kind), "working")
		w.want(stop(), "old-web new-web")
		w.want(w.site("old.example"), "old-web")
		w.want(w.startsOf("old-web.container"), "1")
		w.want(w.releasesOf("old"), "apply succeeded, take-over succeeded")

		const lost = ".*https://blog.example belongs to new-web.container of the application new.*"
		w.want(w.applyProject("old", old, deploy.PlanOptions{}), lost)
		_, err = deploy.NewRollbackPlan(w.Context(), w.client, "old", deploy.RollbackOptions{})
		w.want(err, lost)

		stop = w.followSite("blog.example")
		w.ok(w.applyProject("old", old, deploy.PlanOptions{TakeOver: true}))
		w.want(stop(), "new-web old-web")
	})
}

func TestAFailedTakeOverLeavesTheSiteToItsOwner(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableServices(nil)
		w.folderName = "old"
		w.deploy(served("old", "Host=shop.example\nMachineID=m1"))
		w.folderName = "new"
		next := files(served("new", "Host=shop.example\nMachineID=m2"))
		w.powerOff("m2")
		time.Sleep(time.Minute)
		_, err := w.apply(next, deploy.PlanOptions{TakeOver: true})
		w.want(err, ".*new.service.*")
		w.powerOn("m2")
		time.Sleep(time.Minute)
		w.want(w.where("new.service"), "m2")

		w.ok(w.client.SetDesiredState(w.Context(), "old.service", record.Loaded))
		time.Sleep(time.Minute)
		w.want(w.site("shop.example"), "503")
		_, err = w.apply(next, deploy.PlanOptions{})
		w.want(err, ".*belongs to old.service of the application old.*")
		_, err = w.apply(next, deploy.PlanOptions{TakeOver: true})
		w.ok(err)
		w.want(w.site("shop.example"), "new")
	})
}

func TestASiteCanBeTakenFromAnApplicationThatIsDown(t *testing.T) {
	for _, fault := range []func(w *world){
		func(w *world) { w.powerOff("m1") },
		func(w *world) {
			w.setBroken("m1", true)
			w.reboot("m1")
		},
		func(w *world) { w.ok(w.client.SetDesiredState(w.Context(), "old.service", record.Loaded)) },
	} {
		simulate(t, func(w *world) {
			w.enableServices(nil)
			w.folderName = "old"
			w.deploy(served("old", "Host=shop.example\nMachineID=m1"))
			fault(w)
			time.Sleep(time.Minute)
			w.folderName = "new"
			_, err := w.apply(files(served("new", "Host=shop.example\nMachineID=m2")), deploy.PlanOptions{TakeOver: true})
			w.ok(err)
			w.want(w.site("shop.example"), "new")
			w.want(w.releasesOf("old"), "apply succeeded, take-over succeeded")
		})
	}
}

func TestThePortOfAFormerSiteDoesNotOpenUnasked(t *testing.T) {
	simulateSites(t, func(w *world) {
		w.addFact(traffic.PublicFact, "198.51.100.1")
		w.ok(w.applyProject("blog", blog, deploy.PlanOptions{}))
		gated := strings.Replace(blog, "    x-fleet:", "  gate:\n    image: gate\n    restart: always\n    ports: ['8081:80']\n    x-fleet:", 1)
		w.want(w.applyProject("blog", gated, deploy.PlanOptions{}), ".*port 8080 has been private because of Host, and would open to the Internet: .*")
		_, err := deploy.NewPlan(w.Context(), w.client, w.readProject("blog", strings.Replace(gated, "8080:80", "0.0.0.0:8080:80", 1)), deploy.PlanOptions{})
		w.ok(err)
	})
}

func TestAStoppedSiteKeepsItsName(t *testing.T) {
	simulateSites(t, func(w *world) {
		w.ok(w.applyProject("blog", blog, deploy.PlanOptions{}))
		for _, state := range []record.State{record.Loaded, record.Inactive} {
			w.ok(w.client.SetDesiredState(w.Context(), "blog-web.container", state))
			time.Sleep(time.Minute)
			w.want(w.site("blog.example"), "503")
			w.want(w.applyProject("other", blog, deploy.PlanOptions{}), ".*belongs to blog-web.container.*")
		}
		w.ok(w.client.DestroyUnit(w.Context(), "blog-web.container"))
		w.want(w.site("blog.example"), "404")
	})
}

func TestAPortBesideASiteGetsAWarning(t *testing.T) {
	simulateSites(t, func(w *world) {
		git := strings.Replace(blog, `["8080:80"]`, `["8080:80", "222:22", "127.0.0.1:9000:9000"]`, 1)
		plan, err := deploy.NewPlan(w.Context(), w.client, w.readProject("git", git), deploy.PlanOptions{})
		w.ok(err)
		w.want(plan.Warnings, `\[[^\]]*port 222 answers on only one machine, and blog.example may lead to the others: [^:]*Expose with 222:22\]`)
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
func (w *world) belongings(application record.ApplicationName, host string) (text string) {
	w.Helper()
	o, err := w.reg.Overview(w.Context())
	w.ok(err)
	text = fmt.Sprintln(host, w.siteIn(o.Services, host))
	for _, s := range o.Services {
		if strings.HasPrefix(s.Owner, string(application)) {
			text += fmt.Sprintln(s.Frontend, s.Conflict, len(s.Backends))
		}
	}
	for _, u := range o.Units {
		if u.Application != application {
			continue
		}
		text += fmt.Sprintln(u.Name, u.Hash.Short(), w.where(u.Name), w.startsOf(u.Name))
		for _, name := range u.Options.Secrets {
			value, err := w.reg.Secret(w.Context(), name)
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
			simulateSites(t, func(w *world) {
				if err := w.applyProject(first, texts[first], deploy.PlanOptions{}); errors.Is(err, api.ErrConflict) {
					return // it is in conflict with the proxy, or with itself
				} else if err != nil {
					w.Fatalf("seed %d: %v\n%s", seed, err, texts[first])
				}
				before := w.belongings(record.ApplicationName(first), hosts[first])
				err := w.applyProject(second, texts[second], deploy.PlanOptions{})
				if err != nil && !errors.Is(err, api.ErrConflict) {
					w.Errorf("seed %d: got %v, want a conflict or a success", seed, err)
				}
				outcomes[fmt.Sprint("refused: ", err != nil)]++
				time.Sleep(ttl)
				if after := w.belongings(record.ApplicationName(first), hosts[first]); after != before || !strings.Contains(after, hosts[first]+" "+first+"-web") {
					w.Errorf("seed %d: %s has changed %s from\n%s\nto\n%s", seed, second, first, before, after)
				}
				// The second project must not block the first one either.
				w.ok(w.applyProject(first, texts[first]+"changed", deploy.PlanOptions{}))
			})
		}
	}
	if len(outcomes) != 2 {
		t.Errorf("got %v, want both outcomes", outcomes)
	}
	t.Log(outcomes)
}
