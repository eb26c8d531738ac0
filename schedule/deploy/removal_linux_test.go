package deploy_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

func (d *poolDisk) Erase(_ context.Context, v unit.Volume) error {
	return d.use("", func(*tree) error {
		if d.refusesErasure {
			return errors.New("a container has it")
		}
		delete(d.plain.Rows, v.Name)
		delete(d.shows, v.Name)
		delete(d.p.copies, place{d.id, v.Name})
		return nil
	})
}

func (d *poolDisk) RemoveNetwork(_ context.Context, name string) error {
	d.p.locked(func() { d.removed = append(d.removed, name) })
	return nil
}

func (d *poolDisk) RemoveImages(_ context.Context, ids []string) error {
	d.p.locked(func() { d.removed = append(d.removed, ids...) })
	return nil
}

func (p *pools) planRemoval(app string) *deploy.RemovalPlan {
	p.Helper()
	plan, err := deploy.NewRemovalPlan(p.limited(), p.client, app)
	p.ok(err)
	return plan
}

// remove returns the machines that are down. The rows of the application no longer count as acknowledged.
func (p *pools) remove(app string) ([]string, error) {
	p.Helper()
	down, err := p.planRemoval(app).Apply(p.limited(), p.client, deploy.WaitOptions{})
	p.locked(func() {
		delete(p.rows, app+"_data")
		delete(p.rows, app+"_log")
	})
	return down, err
}

func (p *pools) mustRemove(app string) {
	p.Helper()
	_, err := p.remove(app)
	p.ok(err)
}

// describeItems omits the random names.
func describeItems(plan *deploy.RemovalPlan) string {
	var all []string
	for _, item := range plan.Items {
		if item.Kind == record.RemnantKept || item.Kind == record.RemnantPoint {
			item.Name = ""
		}
		all = append(all, strings.Join(strings.Fields(fmt.Sprintln(item.Kind, item.Name, item.Place.Machine, item.Stays, item.User)), " "))
	}
	return strings.Join(slices.Compact(all), ", ")
}

// traces returns all that the disks and the records have.
func (p *pools) traces() string {
	all := strings.Fields(p.kinds())
	volumes, errVolumes := p.reg.Volumes(p.Context())
	histories, errHistories := p.reg.Histories(p.Context())
	secrets, errSecrets := p.reg.Secrets(p.Context())
	p.ok(errors.Join(errVolumes, errHistories, errSecrets))
	for _, v := range volumes {
		all = append(all, v.Name+"@"+v.Machine)
	}
	for _, h := range histories {
		all = append(all, "releases:"+string(h.Application))
	}
	for _, s := range secrets {
		all = append(all, s.Name)
	}
	p.locked(func() {
		for _, d := range p.disks {
			for name, rows := range d.plain.Rows {
				if len(rows) > 0 {
					all = append(all, "files:"+name)
				}
			}
		}
	})
	return strings.Join(all, " ")
}

func TestARemovalLeavesOnlyTheBackups(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		p.ok(p.reg.SetSecret(p.Context(), "shop_key", []byte("a")))
		shop := environment("shop", "m1", "Copies=2\nSecrets=shop_key\n[Container]\nNetwork=shop.network") + folderOf("shop.network", "[Network]\n")
		p.openApplication("shop", shop)
		p.enableBackups()
		p.openApplication("shop", strings.Replace(shop, "Image=db", "Image=db\nEnvironment=V=2", 1))
		_, err := p.client.RecoverVolume(p.limited(), record.Recovery{Cause: record.MoveRestore, Volume: "shop_data", From: "m1"}, nil)
		p.ok(err)
		time.Sleep(time.Minute)
		p.setIdle(true)
		p.ok(p.backUp())
		at, rows := time.Now(), p.filesOf("shop_data")

		server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(p.reg), Backend: backend.Sources{Sizes: p.keepers["m3"]}})
		p.ok(err)
		client, err := server.Client(api.ClientConfig{})
		p.ok(err)
		defer client.Close()
		plan, err := deploy.NewRemovalPlan(p.Context(), client, "shop")
		p.ok(err)
		p.want(describeItems(plan), "volume shop_data m1, volume shop_log m1, copy shop_data m2, point m1, kept m1, secret shop_key, network systemd-shop")
		p.want(fmt.Sprint(plan.Sizes[plan.Items[0].Place], plan.Sizes[plan.Items[2].Place], plan.Items[0].Backup.IsZero()), fmt.Sprint(len(rows), ` \d+ false`))

		p.mustRemove("shop")
		p.want(p.traces(), "strake-backups")
		p.want(fmt.Sprint(p.disks["m1"].removed, p.disks["m3"].removed, p.notices(), p.problems()), `\[systemd-shop\] \[systemd-shop\] \[\]`)
		p.want(p.planRemoval("shop").IsEmpty(), "true")

		q := record.Recovery{Cause: record.MoveRestore, Volume: "shop_data"}
		q.Dir = "/root/old"
		_, err = deploy.Recover(p.limited(), p.client, q, deploy.RecoverOptions{})
		p.ok(err)
		p.want(slices.Equal(p.extracted.Rows["shop_data"], rows), "true")

		p.openApplication("shop", environment("shop", "m2", ""))
		p.want(slices.Contains(p.filesOf("shop_data"), rows[0]), "false")
		p.ok(p.backUp())
		q.RestoreOptions = record.RestoreOptions{At: at}
		_, err = deploy.Recover(p.limited(), p.client, q, deploy.RecoverOptions{Accept: func(deploy.VolumeRecovery) bool { return true }})
		p.ok(err)
		p.want(slices.Equal(p.filesOf("shop_data")[:len(rows)], rows), "true")
	})
}

func TestARemovalFindsWhatADestroyedApplicationHasLeft(t *testing.T) {
	for options, defaultCopy := range map[string]string{"": "copy shop_data m2, ", "Pool=no": ""} {
		t.Run(options, func(t *testing.T) {
			simulateStrake(t, func(p *pools) {
				p.ok(p.reg.SetSecret(p.Context(), "key", []byte("a")))
				p.openApplication("shop", environment("shop", "m1", options+"\nSecrets=key"))
				plan, err := deploy.NewDestroyPlan(p.Context(), p.client, "shop")
				p.ok(err)
				p.ok(plan.Apply(p.limited(), p.client, deploy.WaitOptions{}))
				p.forgetKept()
				time.Sleep(time.Hour)
				p.want(describeItems(p.planRemoval("shop")), "volume shop_data m1, volume shop_log m1, "+defaultCopy+"secret key")
				p.mustRemove("shop")
				p.want(p.traces(), "")

				_, err = deploy.NewRemovalPlan(p.Context(), p.client, "shpo")
				p.want(errors.Is(err, deploy.ErrNoApplication), "true")
			})
		})
	}
}

func TestARemovalSparesWhatOthersUseAndPathsOfTheMachine(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		p.locked(func() { p.allowsTornVolumes = true })
		p.ok(p.reg.SetSecret(p.Context(), "mail", []byte("a")))
		p.openApplication("shop", environment("shop", "m1", "Secrets=mail", "common:/common", "/srv/media:/media"))
		p.openApplication("wiki", folderOf("wiki.container", container("common:/common")+"Secrets=mail\nExternal=common"))
		p.want(describeItems(p.planRemoval("shop")),
			"volume /srv/media m1 host-path, volume common m1 in-use wiki, volume shop_data m1, volume shop_log m1, (point m1 mixed, )?secret mail in-use wiki")
		p.mustRemove("shop")

		p.want(p.traces(), "m1:live m1:snap (m1:undo )*m2:snap /srv/media@m1 common@m1 releases:wiki mail files:/srv/media")
		p.setIdle(true)
		volumes, err := p.disks["m1"].Volumes(p.groupOf("common").Latest)
		p.want(fmt.Sprint(len(volumes), err, slices.Equal(p.filesOf("common"), p.acknowledged("common"))), "1 <nil> true")
		p.want(fmt.Sprint(p.startsOf("wiki.container"), p.keptOf("common"), p.problems()), `1 \[\]`)
		p.want(describeItems(p.planRemoval("wiki")), "volume common m1, .*secret mail")
	})
}

func TestAMachineDeletesItsPartWhenItReturns(t *testing.T) {
	for name, lost := range map[string]string{"the source": "m1", "the holder": "m2"} {
		t.Run(name, func(t *testing.T) {
			simulateStrake(t, func(p *pools) {
				p.openApplication("shop", environment("shop", "m1", "Copies=2"))
				time.Sleep(time.Minute)
				p.powerOff(lost)
				time.Sleep(30 * time.Second)
				down, err := p.remove("shop")
				p.want(fmt.Sprint(down, err), `\[`+lost+`\] <nil>`)
				p.want(p.kinds(), "("+lost+":\\w+ ?)+")
				p.want(strings.Contains(fmt.Sprint(p.notices()), "shop"), "false")

				p.powerOn(lost)
				p.want(p.traces(), "")
				p.want(fmt.Sprint(p.notices(), p.problems()), `\[\]`)
			})
		})
	}
}

func TestANewUnitWaitsUntilTheOldFilesAreGone(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		text := container("shop_data:/data") + "Pool=no"
		p.openApplication("shop", folderOf(db, text))
		first := p.acknowledged("shop_data")[0]
		p.locked(func() { p.disks["m1"].refusesErasure = true })
		_, err := p.remove("shop")
		failure, _ := errors.AsType[*deploy.RemovalError](err)
		p.want(failure, "m1 has not deleted all: volume shop_data: a container has it")

		p.runAsBefore(db, text)
		p.want(fmt.Sprint(p.startsOf(db), " ", p.problems()), "1 .*the machine is deleting the former files of volume shop_data, and fails.*")
		p.locked(func() {
			p.disks["m1"].refusesErasure = false
			delete(p.rows, "shop_data")
		})
		time.Sleep(5 * time.Minute)
		p.want(fmt.Sprint(p.startsOf(db), slices.Contains(p.filesOf("shop_data"), first), p.problems()), "2 false")
	})
}

func TestAnInterruptedRemovalCanBeRepeated(t *testing.T) {
	for _, after := range []time.Duration{time.Millisecond, 500 * time.Millisecond, 2 * time.Second, 10 * time.Second} {
		t.Run(after.String(), func(t *testing.T) {
			simulateStrake(t, func(p *pools) {
				p.openApplication("shop", environment("shop", "m1", "Copies=2"))
				ctx, cancel := context.WithTimeout(p.Context(), after)
				defer cancel()
				if _, err := p.planRemoval("shop").Apply(ctx, p.client, deploy.WaitOptions{}); err != nil && ctx.Err() == nil {
					p.Fatal(err)
				}
				p.powerOn("m1") // its daemon restarts, too
				p.mustRemove("shop")
				p.want(p.traces(), "")
			})
		})
	}
}

func TestARemovalDeletesNothingThatThePlanLacks(t *testing.T) {
	simulatePools(t, func(p *pools) {
		clusterLevel := p.guardData()
		p.openApplication("shop", environment("shop", "m1", ""))
		plan := p.planRemoval("shop")
		_, err := p.client.RequestRemoval(p.Context(), plan.Remains)
		p.want(err, ".*no data was deleted, because shop has the unit shop-db.container.*")

		plan.Items = slices.DeleteFunc(plan.Items, func(item record.Remnant) bool { return item.Name == "shop_log" })
		_, err = plan.Apply(p.limited(), p.client, deploy.WaitOptions{})
		p.want(err, ".*no data was deleted, because the plan lacks the volume shop_log.*")
		p.want(p.records(), `\[shop_data on m1 shop_log on m1\]`)

		clusterLevel.Store(level.Base - 1)
		_, err = deploy.NewRemovalPlan(p.Context(), p.client, "shop")
		p.want(err, ".*this version needs level 7.*")
	})
}
