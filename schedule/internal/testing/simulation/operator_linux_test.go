package simulation

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing/fstest"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const (
	shopDB      = "shop-db.container"
	shopMigrate = "shop-migrate.container"
	shopReport  = "shop-report.container"
	shopRows    = "shop_rows"
	// schemaKey is the key in tree.Rows for the versions whose migrations have run.
	schemaKey = "schema"
)

// shop has what the operator knows.
type shop struct {
	latest     int         // the last version that anyone has written
	running    int         // the version at the end of the last round
	versions   map[int]int // by the number of a release that has worked
	neighbour  *fakecluster.Application
	isClosed   bool   // the operator has destroyed the shop
	fixedEntry string // the machine that the client asks; "" for a random one
}

// versionOf returns the version of a file of the shop.
func versionOf(f *unit.File) int {
	version, _ := strconv.Atoi(f.Value("X-Model", "Version")) // 0 for the database
	return version
}

// shopFolder returns a version. The flaw is a key of the model for the service of the site or the migration, or "".
func (s *simulation) shopFolder(version int, flawed, flaw string) deploy.Folder {
	labels := func(service string) string {
		if service == flawed {
			return fmt.Sprintf("model.Version=%d, model.%s", version, flaw)
		}
		return fmt.Sprint("model.Version=", version)
	}
	var options, once string
	if s.isOnce {
		once = "Once: yes"
	}
	if s.plan.copies > 0 {
		options = fmt.Sprintf("Copies: %d, Failover: %ds", s.plan.copies, int(s.failover.Seconds()))
	}
	return s.Project(fmt.Sprintf(`
  db: {image: db, restart: always, volumes: [rows:/rows], labels: [model.StopTime=1s, model.Writes=yes], x-fleet: {%[2]s}}
  migrate: {image: app%[1]d, depends_on: [db], labels: [model.RunTime=3s, model.Writes=yes, model.Schema=%[1]d, %[3]s], x-fleet: {%[6]s}}
  report: {image: app%[1]d, depends_on: [db], labels: [model.RunTime=20s, %[4]s], x-fleet: {Schedule: '0 3 * * *'}}
  web:
    image: app%[1]d
    restart: always
    ports: ["8080:80"]
    labels: [model.Private=yes, model.Check=yes, model.WarmUp=3s, %[5]s]
    depends_on: {db: {condition: service_started}, migrate: {condition: service_completed_successfully}}
    x-fleet: {Host: shop.example}
volumes: {rows: {}}
`, version, options, labels("migrate"), labels("report"), labels("web"), once))
}

// migrateShop ends a migration. Each one keeps what the earlier versions need. The caller holds the lock.
func (s *simulation) migrateShop(job *fakecluster.ModelUnit) {
	if job.Get("Schema") == nil {
		return
	}
	t := s.Disks[job.Machine.ID].At(shopRows)
	for version := len(t.Rows[schemaKey]) + 1; version <= versionOf(job.File); version++ {
		t.Rows[schemaKey] = append(slices.Clip(t.Rows[schemaKey]), version)
		t.Version++
	}
}

// checkMigration fails for a migration that starts on the data of a later version. The caller holds the lock.
func (s *simulation) checkMigration(job *fakecluster.ModelUnit) {
	if job.Get("Schema") == nil {
		return
	}
	if t := s.Disks[job.Machine.ID].At(shopRows); t != nil && len(t.Rows[schemaKey]) > versionOf(job.File) {
		s.Errorf("the migration of version %d starts on data of version %d", versionOf(job.File), len(t.Rows[schemaKey]))
	}
}

func (s *simulation) folderOf(a *fakecluster.Application) deploy.Folder {
	folder, err := deploy.Read(a.Dir)
	s.OK(err)
	folder.Name = a.Name
	return folder
}

// moveIn turns on HTTPS and the backups, and deploys all applications.
func (s *simulation) moveIn() {
	s.Deploy("-- ingress.service --\n[Service]\nExecStart=/proxy\n[X-Strake]\nCommand=https\n[X-Fleet]\nGlobal=true\n" + fakecluster.GuardedDB)
	s.neighbour = &fakecluster.Application{Name: "blog", Dir: fstest.MapFS{}}
	for range 1 + s.IntN(2) {
		s.AddUnit(s.neighbour)
	}
	s.OK(fakecluster.ApplyFolder(s.Limited(), s.Client, s.folderOf(s.neighbour)))
	s.openShop()
	s.EnableBackups()
	s.settle()
	s.checkRound(command{}, nil)
}

func (s *simulation) openShop() {
	s.latest++
	s.OK(fakecluster.ApplyFolder(s.Limited(), s.Client, s.shopFolder(s.latest, "", "")))
	s.versions = map[int]int{}
	s.running = s.latest
	s.Locked(func() { s.isClosed = false })
}

// command is something that the operator does.
type command struct {
	text   string
	phases []phase // in which a fault may hit it
	run    func(context.Context, *api.Client) error
	// finish is what the operator does when the faults have ended. It may be nil.
	finish func(result error)

	version      int  // that runs after a success; 0 if it stays
	mustFail     bool // it deploys a bad version
	replacesData bool
	endsPoints   bool // it may end recovery points before their time
	isCalm       bool // it gets no faults
}

func (s *simulation) drawCommand() command {
	s.Push("x", fmt.Sprint("v", s.IntN(1000))) // only a pull may notice that
	all := []func() command{
		s.wait, s.wait, s.deployGood, s.deployGood, s.deployGood, s.deployBad, s.deployBad, s.rollBackShop, s.drainSource, s.drainSource,
		s.drainAny, s.restoreShop, s.backUpAll, s.replaceMachine, s.destroyShop, s.changeNeighbour, s.deployRival, s.restartUnits, s.restForAWeek,
	}
	if s.IntN(6) == 0 {
		s.beginNight()
	}
	return all[s.IntN(len(all))]()
}

// beginNight starts the nightly job, as its timer would.
func (s *simulation) beginNight() {
	s.Locked(func() {
		for _, m := range s.Machines {
			if u := m.Units[shopReport]; u != nil && u.IsDown() {
				s.note("the nightly job starts on %s", m.ID)
				u.Pending = true
				u.LastStart = time.Now()
				m.Notify()
			}
		}
	})
}

func (s *simulation) wait() command {
	return command{text: "sleeps", phases: []phase{anyTime}, run: func(context.Context, *api.Client) error { return nil }}
}

func (s *simulation) deployGood() command {
	s.latest++
	folder := s.shopFolder(s.latest, "", "")
	return command{
		text: fmt.Sprint("deploys version ", s.latest), phases: releasePhases, version: s.latest, endsPoints: true,
		run: func(ctx context.Context, c *api.Client) error { return fakecluster.ApplyFolder(ctx, c, folder) },
	}
}

func (s *simulation) deployBad() command {
	service, flaw, _ := strings.Cut(s.Pick("web Fault=exit", "web Fault=loop", "web Fault=reject", "web Root=500", "web Root=hang", "migrate Fault=exit"), " ")
	return s.deployFlaw(service, flaw)
}

func (s *simulation) deployFlaw(service, flaw string) command {
	s.latest++
	folder := s.shopFolder(s.latest, service, flaw)
	return command{
		text:   fmt.Sprintf("deploys version %d, whose %s has %s", s.latest, service, flaw),
		phases: append([]phase{goingBack}, releasePhases...), mustFail: true, endsPoints: true,
		run: func(ctx context.Context, c *api.Client) error { return fakecluster.ApplyFolder(ctx, c, folder) },
	}
}

func (s *simulation) rollBackShop() command {
	numbers := slices.DeleteFunc(slices.Sorted(maps.Keys(s.versions)), func(n int) bool { return s.versions[n] == s.running })
	if len(numbers) == 0 {
		return s.deployGood()
	}
	return s.rollBack(deploy.RollbackOptions{To: numbers[max(0, len(numbers)-1-s.IntN(2))], Data: s.IntN(2) == 0})
}

func (s *simulation) rollBack(o deploy.RollbackOptions) command {
	c := command{text: fmt.Sprintf("rolls back with %+v", o), phases: []phase{goingBack, standIn}, version: s.versions[o.To], replacesData: o.Data, endsPoints: true}
	if o.Data {
		c.phases = append([]phase{goingBack}, restorePhases...)
	}
	c.run = func(ctx context.Context, c *api.Client) error {
		plan, err := deploy.NewRollbackPlan(ctx, c, "shop", o)
		if err != nil {
			return err
		}
		return plan.Apply(ctx, c, deploy.WaitOptions{})
	}
	return c
}

func (s *simulation) drainSource() command { return s.drain(s.shopGroup().Machine) }

func (s *simulation) drainAny() command { return s.drain(s.Pick(s.members...)) }

func (s *simulation) drain(id string) command {
	return command{
		text: "drains " + id, phases: drainPhases,
		run:    func(ctx context.Context, c *api.Client) error { return c.Drain(ctx, id) },
		finish: func(error) { s.Mark(id, schedule.Open) },
	}
}

func (s *simulation) recoverShop(ctx context.Context, c *api.Client, cause record.MoveCause) error {
	q := record.Recovery{Cause: cause, Volume: shopRows, From: s.shopGroup().Machine}
	_, err := deploy.Recover(ctx, c, q, deploy.RecoverOptions{Accept: func(deploy.VolumeRecovery) bool { return true }})
	return err
}

func (s *simulation) restoreShop() command {
	return command{
		text: "restores the last backup", phases: restorePhases, replacesData: true,
		run: func(ctx context.Context, c *api.Client) error { return s.recoverShop(ctx, c, record.MoveRestore) },
	}
}

func (s *simulation) backUpAll() command {
	return command{text: "makes a backup", phases: []phase{backingUp}, run: func(ctx context.Context, c *api.Client) error { return c.BackupNow(ctx, nil) }}
}

// replaceMachine adds a machine and drains another one. It removes that one if no data has stayed there.
func (s *simulation) replaceMachine() command {
	old, next := s.Pick(s.members...), fmt.Sprint("m", len(s.Daemons)+1)
	if len(next) > len("m9") { // see model.Load
		return s.drain(old)
	}
	s.PowerOn(next)
	s.Locked(func() { s.members = append(s.members, next) })
	time.Sleep(2 * time.Second)
	c := s.drain(old)
	c.text = "replaces " + old + " by " + next
	c.endsPoints = true
	c.finish = func(result error) {
		defer s.Mark(old, schedule.Open)
		volumes, err := s.Registry.Volumes(s.Context())
		s.OK(err)
		hasData := slices.ContainsFunc(volumes, func(v record.Volume) bool { return v.Machine == old && !v.Forgotten })
		if result != nil || hasData {
			return
		}
		s.tell("the operator removes %s", old)
		s.cutPower(old)
		s.wipe(old)
		s.Locked(func() { s.members = slices.DeleteFunc(s.members, func(id string) bool { return id == old }) })
		s.OK(errors.Join(s.Registry.Deregister(s.Context(), old), s.Registry.ForgetName(s.Context(), old)))
	}
	return c
}

func destroyWithData(ctx context.Context, c *api.Client, name string) error {
	plan, err := deploy.NewRemovalPlan(ctx, c, name)
	if err == nil {
		_, err = plan.Apply(ctx, c, deploy.WaitOptions{})
	}
	return err
}

// destroyShop repeats a command that has failed, and then begins a new shop.
func (s *simulation) destroyShop() command {
	s.Locked(func() { s.isClosed = true })
	return command{
		text: "destroys the shop with its data", phases: []phase{removing, releasePruning}, endsPoints: true,
		run: func(ctx context.Context, c *api.Client) error { return destroyWithData(ctx, c, "shop") },
		finish: func(result error) {
			time.Sleep(2 * time.Minute)
			if result != nil {
				s.tell("the operator repeats it: %v", destroyWithData(s.Limited(), s.Client, "shop"))
				time.Sleep(2 * time.Minute)
			}
			s.checkShopIsGone()
			s.openShop()
			s.OK(s.BackUp())
		},
	}
}

// changeNeighbour deploys a good or a bad change of the other application.
func (s *simulation) changeNeighbour() command {
	a, change := s.neighbour, s.Pick("a label", "data", "a unit", "a fault")
	switch u := s.Pick(a.Units...); change {
	case "a label":
		a.Add(u, "[Container]\nLabel=v")
	case "data":
		s.AddData(a, u)
	case "a unit":
		s.AddUnit(a)
	default:
		a = &fakecluster.Application{Name: a.Name, Dir: maps.Clone(a.Dir)}
		a.Add(u, "[X-Model]\nFault=%s", s.Pick("reject", "exit", "quit", "loop", "hang"))
	}
	folder := s.folderOf(a)
	return command{
		text: "gives the neighbour " + change, phases: []phase{releaseSending, releaseRolling, releaseStarting}, mustFail: change == "a fault",
		run: func(ctx context.Context, c *api.Client) error { return fakecluster.ApplyFolder(ctx, c, folder) },
	}
}

// deployRival applies a further application that wants the site or the data of the shop.
func (s *simulation) deployRival() command {
	wants := s.Pick("[X-Fleet]\nHost=shop.example", "Volume="+shopRows+":/rows")
	rival := &fakecluster.Application{Name: "staging", Dir: fakecluster.Files("-- staging.container --\n[Container]\nImage=app1\nPublishPort=8081:80\n" + wants)}
	folder := s.folderOf(rival)
	return command{
		text: fmt.Sprintf("deploys a rival with %q", wants), phases: []phase{anyTime}, mustFail: true,
		run: func(ctx context.Context, c *api.Client) error { return fakecluster.ApplyFolder(ctx, c, folder) },
	}
}

func (s *simulation) restartUnits() command {
	name := s.Pick(shopDB, fakecluster.WebUnit, "db.service", s.neighbour.Units[0])
	return command{
		text: "restarts " + name, phases: movePhases,
		run: func(ctx context.Context, c *api.Client) error { return c.Restart(ctx, []string{name}, nil) },
	}
}

// restForAWeek lets the clock jump. No daemon runs meanwhile, so that costs no time.
func (s *simulation) restForAWeek() command {
	return command{
		text: "turns all machines off for eight days", isCalm: true, endsPoints: true,
		run:    func(context.Context, *api.Client) error { return nil },
		finish: func(error) { s.restAndCheck(fakecluster.EightDays) },
	}
}

func (s *simulation) restAndCheck(d time.Duration) {
	for _, id := range s.members {
		s.cutPower(id)
	}
	time.Sleep(2 * time.Second)
	s.Locked(func() { s.RestsUntil = time.Now().Add(d) })
	time.Sleep(d)
	for _, id := range s.members {
		s.restorePower(id)
	}
	time.Sleep(2 * time.Minute)
	s.beginNight()
	s.checkPointsHaveEnded()
}

// shopGroup returns the zero value while the shop has no data.
func (s *simulation) shopGroup() record.VolumeGroup {
	groups := s.cache.VolumeGroups()
	if i := slices.IndexFunc(groups, func(g record.VolumeGroup) bool { return g.Has(shopRows) }); i >= 0 {
		return groups[i]
	}
	return record.VolumeGroup{}
}
