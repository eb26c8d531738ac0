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
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

var (
	hasFiles = unit.VolumePresence{Exists: true}
	isEmpty  = unit.VolumePresence{Exists: true, IsEmpty: true}
	isShared = unit.VolumePresence{Exists: true, IsShared: true}
)

// starters are the ways to start a database with the volume shop_rows. Each prefers m1, and returns the name of its unit.
var starters = map[string]func(w *fakecluster.World, machine string, startEmpty bool) (string, error){
	"apply of a project": func(w *fakecluster.World, machine string, startEmpty bool) (string, error) {
		rule := "Prefer: hostname=m1"
		if machine != "" {
			rule = "MachineMetadata: hostname=" + machine
		}
		folder := w.Project("\n  db: {image: db:1, restart: always, volumes: ['rows:/rows'], x-fleet: {" + rule + "}}\nvolumes: {rows: }")
		plan, err := deploy.NewPlan(w.Context(), w.Client, folder, deploy.PlanOptions{StartEmpty: startEmpty})
		if err == nil {
			err = plan.Apply(w.Context(), w.Client, deploy.WaitOptions{})
		}
		return "shop-db.container", err
	},
	"apply of a Quadlet file": func(w *fakecluster.World, machine string, startEmpty bool) (string, error) {
		_, err := w.Apply(fakecluster.Files(dbWithRows(machine)), deploy.PlanOptions{StartEmpty: startEmpty})
		return "db.container", err
	},
	"start of a Quadlet file": func(w *fakecluster.World, machine string, startEmpty bool) (string, error) {
		return "db.container", w.Start(filepath.Join(w.OnDisk("shop", dbWithRows(machine)), "db.container"), startEmpty)
	},
}

func dbWithRows(machine string) string {
	rule := "Prefer=hostname=m1"
	if machine != "" {
		rule = "MachineMetadata=hostname=" + machine
	}
	return "-- db.container --\n[Container]\nImage=db\nVolume=shop_rows:/rows\n[X-Fleet]\n" + rule + "\n"
}

func TestANewVolumeGoesToTheMachineWithItsFiles(t *testing.T) {
	const flag = "; to start empty, add --start-empty"
	for name, c := range map[string]struct {
		found                fakecluster.Presences
		silent, down, docker string
		rule                 string // the only machine that the unit may use
		want                 string // the machine, or the error
	}{
		"no files":              {want: "m1"},
		"one machine":           {found: fakecluster.Presences{"m3 shop_rows": hasFiles}, want: "m3"},
		"beside an empty one":   {found: fakecluster.Presences{"m1 shop_rows": isEmpty, "m3 shop_rows": hasFiles}, want: "m3"},
		"two machines":          {found: fakecluster.Presences{"m2 shop_rows": hasFiles, "m3 shop_rows": hasFiles}, want: ".*line .*: shop_rows has files on m2, m3: choose one with .*MachineMetadata.*hostname=m2.*"},
		"two, and a choice":     {found: fakecluster.Presences{"m2 shop_rows": hasFiles, "m3 shop_rows": hasFiles}, rule: "m3", want: "m3"},
		"a rule leads away":     {found: fakecluster.Presences{"m3 shop_rows": hasFiles}, rule: "m2", want: ".*shop_rows has files on m3, but the rules .*" + flag},
		"all from the network":  {found: fakecluster.Presences{"m1 shop_rows": isShared, "m2 shop_rows": isShared, "m3 shop_rows": isShared}, want: "m1"},
		"a slow machine":        {silent: "m3", want: `.*shop_rows would start empty, but m3 may have the data, and does not answer \(timeout\).*` + flag},
		"a machine is down":     {down: "m3", want: ".*shop_rows would start empty, but m3 may have the data, and is down.*" + flag},
		"one has it, one down":  {found: fakecluster.Presences{"m2 shop_rows": hasFiles}, down: "m3", want: ".*has files on m2, but m3 may have the data, and is down.*hostname=m2.*"},
		"a choice, one is down": {found: fakecluster.Presences{"m2 shop_rows": hasFiles}, down: "m3", rule: "m2", want: "m2"},
		"only Docker":           {docker: "m2", want: ".*Docker has a volume shop_rows on m2, .* fleetctl volume import --new --machine m2 shop_rows" + flag},
		"imported from Docker":  {docker: "m2", found: fakecluster.Presences{"m2 shop_rows": hasFiles}, want: "m2"},
	} {
		for way, start := range starters {
			t.Run(name+"/"+way, func(t *testing.T) {
				fakecluster.Run(t, func(w *fakecluster.World) {
					w.Configure = func(cfg *agent.Config) {
						if cfg.Machine.ID == c.docker {
							cfg.Machine.Facts[podmanhost.DockerVolumesFact] = "other,shop_rows"
						}
					}
					w.GuardData()
					w.HaveFiles(c.found, c.silent)
					if c.down != "" {
						w.PowerOff(c.down)
						time.Sleep(3 * fakecluster.TTL)
					}
					unitName, err := start(w, c.rule, false)
					if err == nil {
						w.Want(w.Where(unitName)+" "+w.Records(), c.want+` \[shop_rows on `+c.want+`\]`)
						return
					}
					w.Want(err, c.want)
					units, errList := w.Client.Units(w.Context())
					w.OK(errList)
					w.Want(fmt.Sprint(len(units), " ", w.Records()), `0 \[\]`)
					if errors.Is(err, deploy.ErrEmptyStart) {
						_, err = start(w, c.rule, true)
						w.Want(fmt.Sprint(err, " ", w.Where(unitName)), "<nil> "+cmp.Or(c.rule, "m1"))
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
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.GuardData()
			w.HaveFiles(fakecluster.Presences{"m1 " + place: isEmpty, "m3 " + place: hasFiles}, "")
			w.Deploy(text + "[X-Fleet]\nPrefer=hostname=m1\n")
			w.Want(w.Where("a.container")+w.Where("a.service"), "m3")
		})
	}
}

func TestAUnitThatWasUnloadedBeforeTheUpgradeFindsItsState(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.StoreAsBefore("ledger.service", "[Service]\n"+fakecluster.KeepsState+"\n[X-Fleet]\nPrefer=hostname=m1\n", record.Inactive)
		w.GuardData()
		w.HaveFiles(fakecluster.Presences{"m2 /var/lib/ledger": hasFiles}, "")
		w.OK(w.Start(filepath.Join(w.TempDir(), "ledger.service"), false))
		w.Want(w.Where("ledger.service"), "m2")
	})
}

func TestAGroupWithFilesOnTwoMachinesIsRefused(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.GuardData()
		w.HaveFiles(fakecluster.Presences{"m2 pages": hasFiles, "m3 shop_rows": hasFiles}, "")
		_, err := w.Apply(fakecluster.Files(dbWithRows("")+"-- web.container --\n[Unit]\nRequires=db.service\n[Container]\nImage=web\nVolume=pages:/p"), deploy.PlanOptions{})
		w.Want(err, "web.container: line 5: pages has files on m2, but the unit has other data on m3: .* import --new --machine m3 pages; to start empty.*")
	})
}

func TestAMachineThatIsDownDelaysNoUpdate(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.GuardData()
		w.HaveFiles(nil, "")
		w.Deploy(dbWithRows(""))
		w.PowerOff("m3")
		time.Sleep(3 * fakecluster.TTL)
		out, err := w.Apply(fakecluster.Files(dbWithRows("")+"[Container]\nVolume=cache:/cache\n"), deploy.PlanOptions{})
		w.OK(err)
		w.Want(out, "warning: db.container: line .*: cache may start empty, and m3 may have the data, and is down\nreplace db.container\n")
	})
}

func TestFilesThatAUserHasGivenUpAreNotFoundAgain(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.GuardData()
		w.HaveFiles(fakecluster.Presences{"m3 shop_rows": hasFiles}, "")
		w.Deploy(dbWithRows(""))
		w.OK(w.Client.DestroyUnit(w.Context(), "db.container"))
		w.OK(w.Client.ForgetVolume(w.Context(), "shop_rows", "m3"))
		time.Sleep(fakecluster.TTL)
		w.Deploy(dbWithRows(""))
		w.Want(w.Records(), `\[shop_rows on m1\]`)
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
			fakecluster.Run(t, func(w *fakecluster.World) {
				w.GuardData()
				w.HaveFiles(nil, "")
				w.FolderName = "notes"
				w.Deploy(c.before + "\n[X-Fleet]\nPrefer=hostname=m1")
				if c.destroy {
					w.OK(w.Client.DestroyUnit(w.Context(), "notes.container"))
				}
				_, err := w.Apply(fakecluster.Files(c.after), deploy.PlanOptions{Application: "notes", Prune: c.prune})
				w.Want(err, c.want)
				_, err = w.Apply(fakecluster.Files(c.after), deploy.PlanOptions{Application: "notes", Prune: c.prune, StartEmpty: true})
				w.OK(err)
			})
		})
	}
}

func TestTheVolumeOfAnImageGetsNoNewNameInSilence(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.GuardData()
		w.Locked(func() {
			w.Inspection = &fakecluster.Inspection{Volumes: map[string][]string{"db:1": {"/db/data"}, "db:2": {"/db"}}}
		})
		w.Want(w.Up("\n  db: {image: db:1, restart: always}"), "<nil>")
		starts := w.CountStarts()
		const renamed = `.*shop_rows_db_data would start without the data .* declare a volume with "name: shop_db_db_data".*`
		w.Want(planned(w, "\n  rows: {image: db:1, restart: always}"), renamed)
		w.Want(w.Up("\n  db: {image: db:2, restart: always}"), ".*shop_db_db would start without the data .* in shop_db_db_data.*no unit was changed")
		if got := w.CountStarts(); got != starts {
			t.Errorf("starts: got %s, want %s", got, starts)
		}

		const advised = "\n  rows: {image: db:1, restart: always, volumes: ['old:/db/data']}\nvolumes: {old: {name: shop_db_db_data}}"
		plan, err := deploy.NewPlan(w.Context(), w.Client, w.Project(advised), deploy.PlanOptions{Prune: true, Application: "shop"})
		w.OK(err)
		w.OK(plan.Apply(w.Context(), w.Client, deploy.WaitOptions{}))
		wantVolumesOf(w, "shop-rows.container", "shop_db_db_data")
	})
}

func TestAnAcceptOfNoFilesIsRefused(t *testing.T) {
	const refused = "m. has no files in shop_rows: .*; to start empty, add --start-empty"
	for _, c := range []struct {
		to         string
		found      fakecluster.Presences
		startEmpty bool
		want       string
	}{
		{to: "m1", want: refused},
		{to: "m1", found: fakecluster.Presences{"m1 shop_rows": isEmpty}, want: refused},
		{to: "m2", found: fakecluster.Presences{"m2 shop_rows": isEmpty}, want: refused},
		{to: "m1", found: fakecluster.Presences{"m1 shop_rows": hasFiles}, want: "<nil>"},
		{to: "m1", startEmpty: true, want: "<nil>"},
		{to: "m2", want: "<nil>"}, // the unit waits for an import
	} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.Deploy(dbWithRows(""))
			w.OK(w.Client.SetDesiredState(w.Context(), "db.container", record.Loaded))
			time.Sleep(fakecluster.TTL)
			w.HaveFiles(c.found, "")
			records, err := w.Client.Volumes(w.Context())
			w.OK(err)
			_, err = deploy.AcceptVolume(w.Context(), w.Client, records[0], c.to, deploy.AcceptOptions{StartEmpty: c.startEmpty})
			w.Want(err, c.want)
		})
	}
}
