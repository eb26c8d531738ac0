package copies_test

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

// environment returns a database with the volumes APP_data and APP_log on a machine, and its migration.
func environment(app, machine, options string, moreVolumes ...string) string {
	volumes := append([]string{app + "_data:/data", app + "_log:/log"}, moreVolumes...)
	database := strings.ReplaceAll(container(volumes...), "m1", machine) + options + "\n"
	rename := strings.NewReplacer("migrate.", app+"-migrate.", "db.", app+"-db.", "=rows", "="+app+"_data")
	return folderOf(app+"-db.container", database) + rename.Replace(fakecluster.Migration(fakecluster.Migrates))
}

func openApplication(p *fakecluster.Pools, app, text string) {
	p.Helper()
	_, err := p.Apply(fakecluster.Files(text), deploy.PlanOptions{Application: app})
	p.OK(err)
	time.Sleep(time.Minute)
}

func planRestore(p *fakecluster.Pools, source deploy.DataSource) *deploy.RestorePlan {
	p.Helper()
	source.Application = "shop"
	plan, err := deploy.NewRestorePlan(p.Limited(), p.Client, "staging", source)
	p.OK(err)
	return plan
}

func restoreStaging(p *fakecluster.Pools, source deploy.DataSource) error {
	p.Helper()
	_, err := planRestore(p, source).Apply(p.Limited(), p.Client, nil)
	return err
}

// filesOf returns the rows of a volume on its machine, in the pool or in place.
func filesOf(p *fakecluster.Pools, volume string) (rows []int) {
	p.Helper()
	all, err := p.Registry.Volumes(p.Context())
	p.OK(err)
	v := all[slices.IndexFunc(all, func(v record.Volume) bool { return v.Name == volume && !v.Forgotten })]
	p.Locked(func() { rows = p.Disks[v.Machine].At(volume).Rows[volume] })
	return rows
}

// rowsOfShop counts the rows in a volume of staging that the shop has written.
func rowsOfShop(p *fakecluster.Pools, suffix string) int {
	p.Helper()
	shop := p.Acknowledged("shop" + suffix)
	return len(slices.DeleteFunc(slices.Clone(filesOf(p, "staging"+suffix)), func(row int) bool { return !slices.Contains(shop, row) }))
}

func groupOf(p *fakecluster.Pools, volume string) record.VolumeGroup {
	all := p.Groups()
	return all[slices.IndexFunc(all, func(g record.VolumeGroup) bool { return g.Has(volume) })]
}

// keptOf omits the points from before updates.
func keptOf(p *fakecluster.Pools, volume string) []record.KeptData {
	return slices.DeleteFunc(groupOf(p, volume).Kept, func(k record.KeptData) bool { return k.Update != nil })
}

// describeShop returns all that a restore of staging must leave alone.
func describeShop(p *fakecluster.Pools) string {
	g := groupOf(p, "shop_data")
	isWhole := len(filesOf(p, "shop_data")) >= len(p.Acknowledged("shop_data"))-1
	return fmt.Sprint(g.Epoch, len(g.Kept), g.Covered, isWhole, p.StartsOf("shop-db.container"), p.StartsOf("shop-migrate.service"), p.Notices())
}

func TestStagingGetsTheDataOfProduction(t *testing.T) {
	for name, c := range map[string]struct{ machine, options string }{
		"on another machine":  {"m2", ""},
		"on the same machine": {"m1", ""},
		"with copies":         {"m2", "Copies=2"},
		"outside the pool":    {"m2", "Pool=no"},
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
				openApplication(p, "shop", environment("shop", "m1", ""))
				openApplication(p, "staging", environment("staging", c.machine, c.options))
				p.Locked(func() { p.CopyTime = 5 * time.Second }) // the shop writes between the two volumes
				before, own, rows := describeShop(p), p.Acknowledged("staging_data"), len(p.Acknowledged("shop_data"))

				plan := planRestore(p, deploy.DataSource{})
				p.Want(fmt.Sprint(len(plan.Volumes), plan.Units, plan.Jobs, plan.IsReversed), `2 \[staging-db.container\] \[staging-migrate.service\] false`)
				_, err := plan.Apply(p.Limited(), p.Client, nil)
				p.OK(err)
				p.Locked(func() { p.Want(p.Borrowed, map[string]string{"m1": "0", "m2": "2"}[c.machine]) })

				p.Want(fmt.Sprint(rowsOfShop(p, "_data") >= rows, rowsOfShop(p, "_log") == rowsOfShop(p, "_data")), "true true")
				p.Want(slices.Contains(filesOf(p, "staging_data"), own[0]), "false")
				p.Want(fmt.Sprint(p.StartsOf("staging-db.container"), p.StartsOf("staging-migrate.service")), "2 2")
				p.Want(strings.Contains(kinds(p), "work"), "false")
				p.Want(describeShop(p), regexp.QuoteMeta(before))
				p.Want(p.Problems(), "")
				if c.options == "Pool=no" {
					return
				}
				p.Want(len(p.RowsOn("staging_data", fakecluster.Damage)), "1")

				kept := keptOf(p, "staging_data")
				p.Want(fmt.Sprint(len(kept), " ", kept[0].ReplacedBy), "1 shop")
				reversed, err := deploy.NewRestorePlan(p.Context(), p.Client, "shop", deploy.DataSource{Application: "staging"})
				p.OK(err)
				p.Want(reversed.IsReversed, "true")

				q := record.Recovery{Cause: record.MoveRestore, Volume: "staging_data", From: c.machine}
				q.Kept = kept[0].Name
				_, err = p.Client.RecoverVolume(p.Limited(), q, nil)
				p.OK(err)
				p.Want(slices.Equal(filesOf(p, "staging_data")[:len(own)], own), "true")
			})
		})
	}
}

func TestStagingGetsABackupOrAPointOfProduction(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		openApplication(p, "shop", environment("shop", "m1", ""))
		openApplication(p, "staging", environment("staging", "m2", ""))
		p.EnableBackups()
		p.OK(p.BackUp())
		at, rows := time.Now(), len(p.Acknowledged("shop_data"))
		time.Sleep(time.Minute)
		openApplication(p, "shop", environment("shop", "m1", "[Service]\nEnvironment=V=2"))
		p.OK(p.BackUp())

		point, _ := groupOf(p, "shop_data").UndoPoint()
		p.OK(restoreStaging(p, deploy.DataSource{Kept: point.Name}))
		p.Want(fmt.Sprint(rowsOfShop(p, "_data") > rows, rowsOfShop(p, "_data") < len(p.Acknowledged("shop_data"))-50), "true true")

		p.PowerOff("m1")
		time.Sleep(time.Minute)
		_, err := deploy.NewRestorePlan(p.Context(), p.Client, "staging", deploy.DataSource{Application: "shop"})
		p.Want(err, ".*volume shop_data is on m1, which is out of reach. To take its latest backup, add --at 0s.*")
		p.OK(restoreStaging(p, deploy.DataSource{At: at}))
		p.Want(fmt.Sprint(rowsOfShop(p, "_data") > 0, rowsOfShop(p, "_data") <= rows, p.StartsOf("staging-migrate.service")), "true true 3")
	})
}

func TestAFailedRestoreFromProductionChangesNeitherSide(t *testing.T) {
	for name, c := range map[string]struct{ harm, mend func(p *fakecluster.Pools) }{
		"the source loses its power": {func(p *fakecluster.Pools) { p.PowerOff("m1") }, func(p *fakecluster.Pools) { p.PowerOn("m1") }},
		"the target has no room": {
			func(p *fakecluster.Pools) { p.Locked(func() { p.Disks["m2"].IsFull = true }) },
			func(p *fakecluster.Pools) { p.Locked(func() { p.Disks["m2"].IsFull = false }) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
				openApplication(p, "shop", environment("shop", "m1", ""))
				openApplication(p, "staging", environment("staging", "m2", ""))
				p.Locked(func() { p.CopyTime = 20 * time.Second })
				plan := planRestore(p, deploy.DataSource{})
				ended := make(chan error)
				go func() {
					_, err := plan.Apply(p.Limited(), p.Client, nil)
					ended <- err
				}()
				p.AwaitPhase(record.MovePreparing)
				time.Sleep(10 * time.Second)
				c.harm(p)
				p.Want(<-ended, ".*restore of staging_data.*failed.*")
				p.Want(fmt.Sprint(rowsOfShop(p, "_data"), p.StartsOf("staging-db.container"), keptOf(p, "staging_data")), `0 1 \[\]`)

				c.mend(p)
				time.Sleep(time.Minute)
				p.Want(kinds(p), "(m[12]:(live|snap|undo) ?)+m3:snap") // with the default copies
				p.OK(restoreStaging(p, deploy.DataSource{}))
				p.Want(fmt.Sprint(rowsOfShop(p, "_data") > 0, keptOf(p, "shop_data")), `true \[\]`)
				p.Want(p.Problems(), "")
			})
		})
	}
}

func TestABusyVolumeOutsideThePoolIsNoSource(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		openApplication(p, "shop", environment("shop", "m1", "Pool=no"))
		openApplication(p, "staging", environment("staging", "m2", ""))
		p.Want(restoreStaging(p, deploy.DataSource{}), ".*the files of shop_data, shop_log have changed while they were read.*")
		p.Want(rowsOfShop(p, "_data"), "0")
		p.SetIdle(true)
		p.OK(restoreStaging(p, deploy.DataSource{}))
		p.Want(rowsOfShop(p, "_data") == len(p.Acknowledged("shop_data")), "true")
	})
}

func TestTheVolumesThatProductionLacksKeepTheirFiles(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		p.Locked(func() { p.AllowsTornVolumes = true })
		openApplication(p, "shop", environment("shop", "m1", "", "shop_old:/old"))
		openApplication(p, "staging", environment("staging", "m2", "", "staging_new:/new"))
		plan := planRestore(p, deploy.DataSource{})
		p.Want(plan.Unpaired[0].Name+" "+plan.Unused[0].Name, "staging_new shop_old")
		_, err := plan.Apply(p.Limited(), p.Client, nil)
		p.OK(err)
		p.SetIdle(true)
		p.Want(slices.Equal(filesOf(p, "staging_new"), p.Acknowledged("staging_new")), "true")
	})
}

func TestNightlyRestoresKeepTheFirstDataAndTheLastTwo(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		openApplication(p, "shop", environment("shop", "m1", ""))
		openApplication(p, "staging", environment("staging", "m2", ""))
		var names []string
		for range 5 {
			p.OK(restoreStaging(p, deploy.DataSource{}))
			time.Sleep(time.Minute)
			kept := keptOf(p, "staging_data")
			names = append(names, kept[len(kept)-1].Name)
		}
		kept := keptOf(p, "staging_data")
		p.Want(fmt.Sprint(len(kept), kept[0].Name == names[0], kept[1].Name == names[3]), "3 true true")
		p.Want(strings.Count(kinds(p), "kept"), "3")
	})
}

func TestThePlanOfARestoreNamesOtherPasswordsAndRefusesMistakes(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		clusterLevel := p.GuardData()
		for name, value := range map[string]string{"shop_db": "a", "staging_db": "b", "shop_mail": "c", "staging_mail": "c"} {
			p.OK(p.Registry.SetSecret(p.Context(), name, []byte(value)))
		}
		for _, app := range []string{"shop", "staging"} {
			options := fmt.Sprintf("Secrets=%s_db %[1]s_mail\n[Container]\nEnvironment=DB_PASSWORD=%[1]s OTHER_PASSWORD=same", app)
			openApplication(p, app, environment(app, "m1", options))
		}
		plan := planRestore(p, deploy.DataSource{})
		p.Want(fmt.Sprint(plan.Secrets, plan.Passwords), `\[staging_db\] \[DB_PASSWORD\]`)
		_, err := plan.Apply(p.Limited(), p.Client, nil)
		p.OK(err)
		value, err := p.Registry.Secret(p.Context(), "staging_db")
		p.Want(fmt.Sprint(string(value), err), "b ?<nil>")

		openApplication(p, "wiki", folderOf("wiki.container", container("pages:/pages")))
		refusal := func(target, source string) error {
			_, err := deploy.NewRestorePlan(p.Context(), p.Client, target, deploy.DataSource{Application: source})
			return err
		}
		p.Want(errors.Is(refusal("wiki", "shop"), deploy.ErrNoCommonVolume), "true")
		p.Want(errors.Is(refusal("staging", "shpo"), deploy.ErrNoApplication), "true")
		p.Want(refusal("shop", "shop"), "the source is the application itself.*")
		p.Locked(func() { p.AllowsTornVolumes = true })
		openApplication(p, "shop", environment("shop", "m1", "", "staging_data:/peek:ro"))
		p.Want(refusal("staging", "shop"), ".*The source is only read.*")
		clusterLevel.Store(level.Base - 1)
		p.Want(refusal("staging", "shop"), ".*this version needs level 7.*")
	})
}
