package deploy_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/data/transfer"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func (d *poolDisk) SendVolume(_ context.Context, w io.Writer, snapshot string, v unit.Volume) error {
	var rows []int
	err := d.use(snapshot, func(t *tree) error {
		if t == nil {
			t = d.plain
		}
		rows = t.Rows[v.Name]
		return nil
	})
	if err != nil {
		return err
	}
	return json.NewEncoder(w).Encode(rows)
}

func (d *poolDisk) ReceiveVolume(ctx context.Context, r io.Reader, dir, volume string) error {
	var rows []int
	var delay time.Duration
	d.p.locked(func() { delay = d.p.copyTime })
	if err := errors.Join(json.NewDecoder(r).Decode(&rows), wait.Sleep(ctx, delay), d.MakeRoom(ctx, nil)); err != nil {
		return err
	}
	return d.use(dir, func(t *tree) error {
		t.Rows[volume] = rows
		return nil
	})
}

func (d *poolDisk) FillAs(ctx context.Context, dir, from string, to unit.Volume, fill transfer.Filler) error {
	aside, err := d.withTree("incoming", tree{}.clone(), func(dir string) error { return fill(ctx, dir) })
	if err != nil {
		return err
	}
	return d.use(dir, func(t *tree) error {
		*t = *t.clone()
		t.Rows[to.Name] = aside.Rows[from]
		t.Volumes = append(slices.Clip(t.Volumes), to)
		return nil
	})
}

// environment returns a database with the volumes APP_data and APP_log on a machine, and its migration.
func environment(app, machine, options string, moreVolumes ...string) string {
	volumes := append([]string{app + "_data:/data", app + "_log:/log"}, moreVolumes...)
	database := strings.ReplaceAll(container(volumes...), "m1", machine) + options + "\n"
	rename := strings.NewReplacer("migrate.", app+"-migrate.", "db.", app+"-db.", "=rows", "="+app+"_data")
	return folderOf(app+"-db.container", database) + rename.Replace(migration(migrates))
}

func (p *pools) openApplication(app, text string) {
	p.Helper()
	_, err := p.apply(files(text), deploy.PlanOptions{Application: app})
	p.ok(err)
	time.Sleep(time.Minute)
}

func (p *pools) planRestore(source deploy.DataSource) *deploy.RestorePlan {
	p.Helper()
	source.Application = "shop"
	plan, err := deploy.NewRestorePlan(p.limited(), p.client, "staging", source)
	p.ok(err)
	return plan
}

func (p *pools) restoreStaging(source deploy.DataSource) error {
	p.Helper()
	_, err := p.planRestore(source).Apply(p.limited(), p.client, nil)
	return err
}

// filesOf returns the rows of a volume on its machine, in the pool or in place.
func (p *pools) filesOf(volume string) (rows []int) {
	p.Helper()
	all, err := p.reg.Volumes(p.Context())
	p.ok(err)
	v := all[slices.IndexFunc(all, func(v record.Volume) bool { return v.Name == volume && !v.Forgotten })]
	p.locked(func() { rows = p.disks[v.Machine].at(volume).Rows[volume] })
	return rows
}

// rowsOfShop counts the rows in a volume of staging that the shop has written.
func (p *pools) rowsOfShop(suffix string) int {
	p.Helper()
	shop := p.acknowledged("shop" + suffix)
	return len(slices.DeleteFunc(slices.Clone(p.filesOf("staging"+suffix)), func(row int) bool { return !slices.Contains(shop, row) }))
}

func (p *pools) groupOf(volume string) record.VolumeGroup {
	all := p.groups()
	return all[slices.IndexFunc(all, func(g record.VolumeGroup) bool { return g.Has(volume) })]
}

// keptOf omits the points from before updates.
func (p *pools) keptOf(volume string) []record.KeptData {
	return slices.DeleteFunc(p.groupOf(volume).Kept, func(k record.KeptData) bool { return k.Update != nil })
}

// describeShop returns all that a restore of staging must leave alone.
func (p *pools) describeShop() string {
	g := p.groupOf("shop_data")
	isWhole := len(p.filesOf("shop_data")) >= len(p.acknowledged("shop_data"))-1
	return fmt.Sprint(g.Epoch, len(g.Kept), g.Covered, isWhole, p.startsOf("shop-db.container"), p.startsOf("shop-migrate.service"), p.notices())
}

func TestStagingGetsTheDataOfProduction(t *testing.T) {
	for name, c := range map[string]struct{ machine, options string }{
		"on another machine":  {"m2", ""},
		"on the same machine": {"m1", ""},
		"with copies":         {"m2", "Copies=2"},
		"outside the pool":    {"m2", "Pool=no"},
	} {
		t.Run(name, func(t *testing.T) {
			simulateStrake(t, func(p *pools) {
				p.openApplication("shop", environment("shop", "m1", ""))
				p.openApplication("staging", environment("staging", c.machine, c.options))
				p.locked(func() { p.copyTime = 5 * time.Second }) // the shop writes between the two volumes
				before, own, rows := p.describeShop(), p.acknowledged("staging_data"), len(p.acknowledged("shop_data"))

				plan := p.planRestore(deploy.DataSource{})
				p.want(fmt.Sprint(len(plan.Volumes), plan.Units, plan.Jobs, plan.IsReversed), `2 \[staging-db.container\] \[staging-migrate.service\] false`)
				_, err := plan.Apply(p.limited(), p.client, nil)
				p.ok(err)

				p.want(fmt.Sprint(p.rowsOfShop("_data") >= rows, p.rowsOfShop("_log") == p.rowsOfShop("_data")), "true true")
				p.want(slices.Contains(p.filesOf("staging_data"), own[0]), "false")
				p.want(fmt.Sprint(p.startsOf("staging-db.container"), p.startsOf("staging-migrate.service")), "2 2")
				p.want(strings.Contains(p.kinds(), "work"), "false")
				p.want(p.describeShop() == before, "true")
				p.want(p.problems(), "")
				if c.options == "Pool=no" {
					return
				}
				p.want(len(p.rowsOn("staging_data", damage)), "1")

				kept := p.keptOf("staging_data")
				p.want(fmt.Sprint(len(kept), " ", kept[0].ReplacedBy), "1 shop")
				reversed, err := deploy.NewRestorePlan(p.Context(), p.client, "shop", deploy.DataSource{Application: "staging"})
				p.ok(err)
				p.want(reversed.IsReversed, "true")

				q := record.Recovery{Cause: record.MoveRestore, Volume: "staging_data", From: c.machine}
				q.Kept = kept[0].Name
				_, err = p.client.RecoverVolume(p.limited(), q, nil)
				p.ok(err)
				p.want(slices.Equal(p.filesOf("staging_data")[:len(own)], own), "true")
			})
		})
	}
}

func TestStagingGetsABackupOrAPointOfProduction(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		p.openApplication("shop", environment("shop", "m1", ""))
		p.openApplication("staging", environment("staging", "m2", ""))
		p.enableBackups()
		p.ok(p.backUp())
		at, rows := time.Now(), len(p.acknowledged("shop_data"))
		time.Sleep(time.Minute)
		p.openApplication("shop", environment("shop", "m1", "[Service]\nEnvironment=V=2"))
		p.ok(p.backUp())

		point, _ := p.groupOf("shop_data").UndoPoint()
		p.ok(p.restoreStaging(deploy.DataSource{Kept: point.Name}))
		p.want(fmt.Sprint(p.rowsOfShop("_data") > rows, p.rowsOfShop("_data") < len(p.acknowledged("shop_data"))-50), "true true")

		p.powerOff("m1")
		time.Sleep(time.Minute)
		_, err := deploy.NewRestorePlan(p.Context(), p.client, "staging", deploy.DataSource{Application: "shop"})
		p.want(err, ".*volume shop_data is on m1, which is out of reach. To take its latest backup, add --at 0s.*")
		p.ok(p.restoreStaging(deploy.DataSource{At: at}))
		p.want(fmt.Sprint(p.rowsOfShop("_data") > 0, p.rowsOfShop("_data") <= rows, p.startsOf("staging-migrate.service")), "true true 3")
	})
}

func TestAFailedRestoreFromProductionChangesNeitherSide(t *testing.T) {
	for name, c := range map[string]struct{ harm, mend func(p *pools) }{
		"the source loses its power": {func(p *pools) { p.powerOff("m1") }, func(p *pools) { p.powerOn("m1") }},
		"the target has no room": {
			func(p *pools) { p.locked(func() { p.disks["m2"].isFull = true }) },
			func(p *pools) { p.locked(func() { p.disks["m2"].isFull = false }) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulateStrake(t, func(p *pools) {
				p.openApplication("shop", environment("shop", "m1", ""))
				p.openApplication("staging", environment("staging", "m2", ""))
				p.locked(func() { p.copyTime = 20 * time.Second })
				plan := p.planRestore(deploy.DataSource{})
				ended := make(chan error)
				go func() {
					_, err := plan.Apply(p.limited(), p.client, nil)
					ended <- err
				}()
				p.awaitPhase(record.MovePreparing)
				time.Sleep(10 * time.Second)
				c.harm(p)
				p.want(<-ended, ".*restore of staging_data.*failed.*")
				p.want(fmt.Sprint(p.rowsOfShop("_data"), p.startsOf("staging-db.container"), p.keptOf("staging_data")), `0 1 \[\]`)

				c.mend(p)
				time.Sleep(time.Minute)
				p.want(p.kinds(), "(m[12]:(live|snap|undo) ?)+m3:snap") // with the default copies
				p.ok(p.restoreStaging(deploy.DataSource{}))
				p.want(fmt.Sprint(p.rowsOfShop("_data") > 0, p.keptOf("shop_data")), `true \[\]`)
				p.want(p.problems(), "")
			})
		})
	}
}

func TestABusyVolumeOutsideThePoolIsNoSource(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		p.openApplication("shop", environment("shop", "m1", "Pool=no"))
		p.openApplication("staging", environment("staging", "m2", ""))
		p.want(p.restoreStaging(deploy.DataSource{}), ".*the files of shop_data, shop_log have changed while they were read.*")
		p.want(p.rowsOfShop("_data"), "0")
		p.setIdle(true)
		p.ok(p.restoreStaging(deploy.DataSource{}))
		p.want(p.rowsOfShop("_data") == len(p.acknowledged("shop_data")), "true")
	})
}

func TestTheVolumesThatProductionLacksKeepTheirFiles(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		p.locked(func() { p.allowsTornVolumes = true })
		p.openApplication("shop", environment("shop", "m1", "", "shop_old:/old"))
		p.openApplication("staging", environment("staging", "m2", "", "staging_new:/new"))
		plan := p.planRestore(deploy.DataSource{})
		p.want(plan.Unpaired[0].Name+" "+plan.Unused[0].Name, "staging_new shop_old")
		_, err := plan.Apply(p.limited(), p.client, nil)
		p.ok(err)
		p.setIdle(true)
		p.want(slices.Equal(p.filesOf("staging_new"), p.acknowledged("staging_new")), "true")
	})
}

func TestNightlyRestoresKeepTheFirstDataAndTheLastTwo(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		p.openApplication("shop", environment("shop", "m1", ""))
		p.openApplication("staging", environment("staging", "m2", ""))
		var names []string
		for range 5 {
			p.ok(p.restoreStaging(deploy.DataSource{}))
			time.Sleep(time.Minute)
			kept := p.keptOf("staging_data")
			names = append(names, kept[len(kept)-1].Name)
		}
		kept := p.keptOf("staging_data")
		p.want(fmt.Sprint(len(kept), kept[0].Name == names[0], kept[1].Name == names[3]), "3 true true")
		p.want(strings.Count(p.kinds(), "kept"), "3")
	})
}

func TestThePlanOfARestoreNamesOtherPasswordsAndRefusesMistakes(t *testing.T) {
	simulatePools(t, func(p *pools) {
		clusterLevel := p.guardData()
		for name, value := range map[string]string{"shop_db": "a", "staging_db": "b", "shop_mail": "c", "staging_mail": "c"} {
			p.ok(p.reg.SetSecret(p.Context(), name, []byte(value)))
		}
		for _, app := range []string{"shop", "staging"} {
			options := fmt.Sprintf("Secrets=%s_db %[1]s_mail\n[Container]\nEnvironment=DB_PASSWORD=%[1]s OTHER_PASSWORD=same", app)
			p.openApplication(app, environment(app, "m1", options))
		}
		plan := p.planRestore(deploy.DataSource{})
		p.want(fmt.Sprint(plan.Secrets, plan.Passwords), `\[staging_db\] \[DB_PASSWORD\]`)
		_, err := plan.Apply(p.limited(), p.client, nil)
		p.ok(err)
		value, err := p.reg.Secret(p.Context(), "staging_db")
		p.want(fmt.Sprint(string(value), err), "b ?<nil>")

		p.openApplication("wiki", folderOf("wiki.container", container("pages:/pages")))
		refusal := func(target, source string) error {
			_, err := deploy.NewRestorePlan(p.Context(), p.client, target, deploy.DataSource{Application: source})
			return err
		}
		p.want(errors.Is(refusal("wiki", "shop"), deploy.ErrNoCommonVolume), "true")
		p.want(errors.Is(refusal("staging", "shpo"), deploy.ErrNoApplication), "true")
		p.want(refusal("shop", "shop"), "the source is the application itself.*")
		p.locked(func() { p.allowsTornVolumes = true })
		p.openApplication("shop", environment("shop", "m1", "", "staging_data:/peek:ro"))
		p.want(refusal("staging", "shop"), ".*The source is only read.*")
		clusterLevel.Store(level.Base - 1)
		p.want(refusal("staging", "shop"), ".*this version needs level 7.*")
	})
}
