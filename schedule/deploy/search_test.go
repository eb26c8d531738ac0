package deploy_test

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// presences are by "MACHINE NAME".
type presences = map[string]unit.VolumePresence

var (
	hasFiles = unit.VolumePresence{Exists: true}
	isEmpty  = unit.VolumePresence{Exists: true, IsEmpty: true}
	isShared = unit.VolumePresence{Exists: true, IsShared: true}
)

func (w *world) haveFiles(found presences, silent string) {
	w.locked(func() {
		w.inspection = &inspection{found: found, silent: silent, volumes: map[string][]string{"db:1": nil, "db:2": nil}}
	})
}

// starters are the ways to start a database with the volume shop_rows. Each prefers m1, and returns the name of its unit.
var starters = map[string]func(w *world, machine string, startEmpty bool) (string, error){
	"apply of a project": func(w *world, machine string, startEmpty bool) (string, error) {
		rule := "Prefer: hostname=m1"
		if machine != "" {
			rule = "MachineMetadata: hostname=" + machine
		}
		folder := w.project("\n  db: {image: db:1, restart: always, volumes: ['rows:/rows'], x-fleet: {" + rule + "}}\nvolumes: {rows: }")
		plan, err := deploy.NewPlan(w.Context(), w.client, folder, deploy.PlanOptions{StartEmpty: startEmpty})
		if err == nil {
			err = plan.Apply(w.Context(), w.client, deploy.WaitOptions{})
		}
		return "shop-db.container", err
	},
	"apply of a Quadlet file": func(w *world, machine string, startEmpty bool) (string, error) {
		_, err := w.apply(files(dbWithRows(machine)), deploy.PlanOptions{StartEmpty: startEmpty})
		return "db.container", err
	},
	"start of a Quadlet file": func(w *world, machine string, startEmpty bool) (string, error) {
		return "db.container", w.start(filepath.Join(w.onDisk("shop", dbWithRows(machine)), "db.container"), startEmpty)
	},
}

func dbWithRows(machine string) string {
	rule := "Prefer=hostname=m1"
	if machine != "" {
		rule = "MachineMetadata=hostname=" + machine
	}
	return "-- db.container --\n[Container]\nImage=db\nVolume=shop_rows:/rows\n[X-Fleet]\n" + rule + "\n"
}

// start does the steps of "fleetctl start".
func (w *world) start(path string, startEmpty bool) error {
	uploaded, err := deploy.Upload(w.Context(), w.client, path, deploy.UploadOptions{StartEmpty: startEmpty})
	if err != nil {
		return err
	}
	_, err = deploy.Launch(w.Context(), w.client, []string{uploaded.Name})
	return cmp.Or(err, deploy.Wait(w.Context(), w.client, []string{uploaded.Name}, deploy.WaitOptions{Timeout: time.Minute}))
}

func TestANewVolumeGoesToTheMachineWithItsFiles(t *testing.T) {
	const flag = "; to start empty, add --start-empty"
	for name, c := range map[string]struct {
		found                presences
		silent, down, docker string
		rule                 string // the only machine that the unit may use
		want                 string // the machine, or the error
	}{
		"no files":              {want: "m1"},
		"one machine":           {found: presences{"m3 shop_rows": hasFiles}, want: "m3"},
		"beside an empty one":   {found: presences{"m1 shop_rows": isEmpty, "m3 shop_rows": hasFiles}, want: "m3"},
		"two machines":          {found: presences{"m2 shop_rows": hasFiles, "m3 shop_rows": hasFiles}, want: ".*line .*: shop_rows has files on m2, m3: choose one with .*MachineMetadata.*hostname=m2.*"},
		"two, and a choice":     {found: presences{"m2 shop_rows": hasFiles, "m3 shop_rows": hasFiles}, rule: "m3", want: "m3"},
		"a rule leads away":     {found: presences{"m3 shop_rows": hasFiles}, rule: "m2", want: ".*shop_rows has files on m3, but the rules .*" + flag},
		"all from the network":  {found: presences{"m1 shop_rows": isShared, "m2 shop_rows": isShared, "m3 shop_rows": isShared}, want: "m1"},
		"a slow machine":        {silent: "m3", want: `.*shop_rows would start empty, but m3 may have the data, and does not answer \(timeout\).*` + flag},
		"a machine is down":     {down: "m3", want: ".*shop_rows would start empty, but m3 may have the data, and is down.*" + flag},
		"one has it, one down":  {found: presences{"m2 shop_rows": hasFiles}, down: "m3", want: ".*has files on m2, but m3 may have the data, and is down.*hostname=m2.*"},
		"a choice, one is down": {found: presences{"m2 shop_rows": hasFiles}, down: "m3", rule: "m2", want: "m2"},
		"only Docker":           {docker: "m2", want: ".*Docker has a volume shop_rows on m2, .* fleetctl volume import --new --machine m2 shop_rows" + flag},
		"imported from Docker":  {docker: "m2", found: presences{"m2 shop_rows": hasFiles}, want: "m2"},
	} {
		for way, start := range starters {
			t.Run(name+"/"+way, func(t *testing.T) {
				simulate(t, func(w *world) {
					w.configure = func(cfg *agent.Config) {
						if cfg.Machine.ID == c.docker {
							cfg.Machine.Facts[podmanhost.DockerVolumesFact] = "other,shop_rows"
						}
					}
					w.guardData()
					w.haveFiles(c.found, c.silent)
					if c.down != "" {
						w.powerOff(c.down)
						time.Sleep(3 * ttl)
					}
					unitName, err := start(w, c.rule, false)
					if err == nil {
						w.want(w.where(unitName)+" "+w.records(), c.want+` \[shop_rows on `+c.want+`\]`)
						return
					}
					w.want(err, c.want)
					units, errList := w.client.Units(w.Context())
					w.ok(errList)
					w.want(fmt.Sprint(len(units), " ", w.records()), `0 \[\]`)
					if errors.Is(err, deploy.ErrEmptyStart) {
						_, err = start(w, c.rule, true)
						w.want(fmt.Sprint(err, " ", w.where(unitName)), "<nil> "+cmp.Or(c.rule, "m1"))
					}
				})
			})
		}
	}
}

func TestFoldersAndStateAreFoundToo(t *testing.T) {
	for text, place := range map[string]string{
		"-- a.container --\n[Container]\nImage=x\nVolume=/srv/a:/a\n":               "/srv/a",
		"-- data/x --\n-- a.container --\n[Container]\nImage=x\nVolume=./data:/a\n": "/var/lib/fleet/data/a.container/data",
		"-- a.service --\n[Service]\nExecStart=/a\nStateDirectory=a\n":              "/var/lib/a",
	} {
		simulate(t, func(w *world) {
			w.guardData()
			w.haveFiles(presences{"m1 " + place: isEmpty, "m3 " + place: hasFiles}, "")
			w.deploy(text + "[X-Fleet]\nPrefer=hostname=m1\n")
			w.want(w.where("a.container")+w.where("a.service"), "m3")
		})
	}
}

func TestAUnitThatWasUnloadedBeforeTheUpgradeFindsItsState(t *testing.T) {
	simulate(t, func(w *world) {
		w.storeAsBefore("ledger.service", "[Service]\n"+keepsState+"\n[X-Fleet]\nPrefer=hostname=m1\n", record.Inactive)
		w.guardData()
		w.haveFiles(presences{"m2 /var/lib/ledger": hasFiles}, "")
		w.ok(w.start(filepath.Join(w.TempDir(), "ledger.service"), false))
		w.want(w.where("ledger.service"), "m2")
	})
}

func TestAGroupWithFilesOnTwoMachinesIsRefused(t *testing.T) {
	simulate(t, func(w *world) {
		w.guardData()
		w.haveFiles(presences{"m2 pages": hasFiles, "m3 shop_rows": hasFiles}, "")
		_, err := w.apply(files(dbWithRows("")+"-- web.container --\n[Unit]\nRequires=db.service\n[Container]\nImage=web\nVolume=pages:/p"), deploy.PlanOptions{})
		w.want(err, "web.container: line 5: pages has files on m2, but the unit has other data on m3: .* import --new --machine m3 pages; to start empty.*")
	})
}

func TestAMachineThatIsDownDelaysNoUpdate(t *testing.T) {
	simulate(t, func(w *world) {
		w.guardData()
		w.haveFiles(nil, "")
		w.deploy(dbWithRows(""))
		w.powerOff("m3")
		time.Sleep(3 * ttl)
		out, err := w.apply(files(dbWithRows("")+"[Container]\nVolume=cache:/cache\n"), deploy.PlanOptions{})
		w.ok(err)
		w.want(out, "warning: db.container: line .*: cache may start empty, and m3 may have the data, and is down\nreplace db.container\n")
	})
}

func TestFilesThatAUserHasGivenUpAreNotFoundAgain(t *testing.T) {
	simulate(t, func(w *world) {
		w.guardData()
		w.haveFiles(presences{"m3 shop_rows": hasFiles}, "")
		w.deploy(dbWithRows(""))
		w.ok(w.client.DestroyUnit(w.Context(), "db.container"))
		w.ok(w.client.ForgetVolume(w.Context(), "shop_rows", "m3"))
		time.Sleep(ttl)
		w.deploy(dbWithRows(""))
		w.want(w.records(), `\[shop_rows on m1\]`)
	})
}

func TestANewNameForDataIsRefused(t *testing.T) {
	notes := func(name, mount, more string) string {
		return fmt.Sprintf("-- data/a --\na\n-- %s.container --\n[Container]\nImage=x\nContainerName=%[1]s\nVolume=%s:/data\n%s", name, mount, more)
	}
	const renamed = "wiki.container: line 4: ./data would start without the data that notes.container has left on m1 in notes.container/data: " +
		`to use it, add Data=./data:notes.container/data to \[X-Fleet\]; to start empty, add --start-empty`
	for name, c := range map[string]struct {
		before, after  string
		prune, destroy bool
		want           string
	}{
		"a unit":                {before: notes("notes", "./data", ""), after: notes("wiki", "./data", ""), want: renamed},
		"a unit, with prune":    {before: notes("notes", "./data", ""), after: notes("wiki", "./data", ""), prune: true, want: renamed},
		"a unit, after destroy": {before: notes("notes", "./data", ""), after: notes("wiki", "./data", ""), destroy: true, want: renamed},
		"a unit, with Data=":    {before: notes("notes", "./data", ""), after: notes("wiki", "./data", "[X-Fleet]\nData=./data:notes.container/data"), prune: true, want: "<nil>"},
		"a volume":              {before: notes("notes", "rows", ""), after: notes("notes", "pages", ""), want: ".*pages would start without the data that notes.container has left on m1 in rows.*"},
		"a unit and its volume": {before: notes("notes", "%N", ""), after: notes("wiki", "%N", ""), prune: true, want: ".*wiki would start without the data .* in notes.*"},
		"a further volume":      {before: notes("notes", "rows", ""), after: notes("notes", "rows", "Volume=pages:/pages"), want: "<nil>"},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				w.guardData()
				w.haveFiles(nil, "")
				w.folderName = "notes"
				w.deploy(c.before + "\n[X-Fleet]\nPrefer=hostname=m1")
				if c.destroy {
					w.ok(w.client.DestroyUnit(w.Context(), "notes.container"))
				}
				_, err := w.apply(files(c.after), deploy.PlanOptions{Application: "notes", Prune: c.prune})
				w.want(err, c.want)
				_, err = w.apply(files(c.after), deploy.PlanOptions{Application: "notes", Prune: c.prune, StartEmpty: true})
				w.ok(err)
			})
		})
	}
}

func TestTheVolumeOfAnImageGetsNoNewNameInSilence(t *testing.T) {
	simulate(t, func(w *world) {
		w.guardData()
		w.locked(func() {
			w.inspection = &inspection{volumes: map[string][]string{"db:1": {"/db/data"}, "db:2": {"/db"}}}
		})
		w.want(w.up("\n  db: {image: db:1, restart: always}"), "<nil>")
		starts := w.countStarts()
		const renamed = `.*shop_rows_db_data would start without the data .* declare a volume with "name: shop_db_db_data".*`
		w.want(w.planned("\n  rows: {image: db:1, restart: always}"), renamed)
		w.want(w.up("\n  db: {image: db:2, restart: always}"), ".*shop_db_db would start without the data .* in shop_db_db_data.*no unit was changed")
		if got := w.countStarts(); got != starts {
			t.Errorf("starts: got %s, want %s", got, starts)
		}

		const advised = "\n  rows: {image: db:1, restart: always, volumes: ['old:/db/data']}\nvolumes: {old: {name: shop_db_db_data}}"
		plan, err := deploy.NewPlan(w.Context(), w.client, w.project(advised), deploy.PlanOptions{Prune: true, Application: "shop"})
		w.ok(err)
		w.ok(plan.Apply(w.Context(), w.client, deploy.WaitOptions{}))
		w.wantVolumesOf("shop-rows.container", "shop_db_db_data")
	})
}

func TestAnAcceptOfNoFilesIsRefused(t *testing.T) {
	const refused = "m. has no files in shop_rows: .*; to start empty, add --start-empty"
	for _, c := range []struct {
		to         string
		found      presences
		startEmpty bool
		want       string
	}{
		{to: "m1", want: refused},
		{to: "m1", found: presences{"m1 shop_rows": isEmpty}, want: refused},
		{to: "m2", found: presences{"m2 shop_rows": isEmpty}, want: refused},
		{to: "m1", found: presences{"m1 shop_rows": hasFiles}, want: "<nil>"},
		{to: "m1", startEmpty: true, want: "<nil>"},
		{to: "m2", want: "<nil>"}, // the unit waits for an import
	} {
		simulate(t, func(w *world) {
			w.deploy(dbWithRows(""))
			w.ok(w.client.SetDesiredState(w.Context(), "db.container", record.Loaded))
			time.Sleep(ttl)
			w.haveFiles(c.found, "")
			records, err := w.client.Volumes(w.Context())
			w.ok(err)
			_, err = deploy.AcceptVolume(w.Context(), w.client, records[0], c.to, deploy.AcceptOptions{StartEmpty: c.startEmpty})
			w.want(err, c.want)
		})
	}
}
