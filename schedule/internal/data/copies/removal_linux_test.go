package copies_test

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
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
)

func planRemoval(p *fakecluster.Pools, app string) *deploy.RemovalPlan {
	p.Helper()
	plan, err := deploy.NewRemovalPlan(p.Limited(), p.Client, app)
	p.OK(err)
	return plan
}

// remove returns the machines that are down. The rows of the application no longer count as acknowledged.
func remove(p *fakecluster.Pools, app string) ([]string, error) {
	p.Helper()
	down, err := planRemoval(p, app).Apply(p.Limited(), p.Client, deploy.WaitOptions{})
	p.Locked(func() {
		delete(p.Rows, app+"_data")
		delete(p.Rows, app+"_log")
	})
	return down, err
}

func mustRemove(p *fakecluster.Pools, app string) {
	p.Helper()
	_, err := remove(p, app)
	p.OK(err)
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
func traces(p *fakecluster.Pools) string {
	all := strings.Fields(kinds(p))
	volumes, errVolumes := p.Registry.Volumes(p.Context())
	histories, errHistories := p.Registry.Histories(p.Context())
	secrets, errSecrets := p.Registry.Secrets(p.Context())
	p.OK(errors.Join(errVolumes, errHistories, errSecrets))
	for _, v := range volumes {
		all = append(all, v.Name+"@"+v.Machine)
	}
	for _, h := range histories {
		all = append(all, "releases:"+string(h.Application))
	}
	for _, s := range secrets {
		all = append(all, s.Name)
	}
	p.Locked(func() {
		for _, d := range p.Disks {
			for name, rows := range d.Plain.Rows {
				if len(rows) > 0 {
					all = append(all, "files:"+name)
				}
			}
		}
	})
	return strings.Join(all, " ")
}

func TestARemovalLeavesOnlyTheBackups(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		p.OK(p.Registry.SetSecret(p.Context(), "shop_key", []byte("a")))
		shop := environment("shop", "m1", "Copies=2\nSecrets=shop_key\n[Container]\nNetwork=shop.network") + folderOf("shop.network", "[Network]\n")
		openApplication(p, "shop", shop)
		p.EnableBackups()
		openApplication(p, "shop", strings.Replace(shop, "Image=db", "Image=db\nEnvironment=V=2", 1))
		_, err := p.Client.RecoverVolume(p.Limited(), record.Recovery{Cause: record.MoveRestore, Volume: "shop_data", From: "m1"}, nil)
		p.OK(err)
		time.Sleep(time.Minute)
		p.SetIdle(true)
		p.OK(p.BackUp())
		at, rows := time.Now(), filesOf(p, "shop_data")

		server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(p.Registry), Backend: backend.Sources{Sizes: p.Keepers["m3"]}})
		p.OK(err)
		client, err := server.Client(api.ClientConfig{})
		p.OK(err)
		defer client.Close()
		plan, err := deploy.NewRemovalPlan(p.Context(), client, "shop")
		p.OK(err)
		p.Want(describeItems(plan), "volume shop_data m1, volume shop_log m1, copy shop_data m2, point m1, kept m1, secret shop_key, network systemd-shop")
		p.Want(fmt.Sprint(plan.Sizes[plan.Items[0].Place], plan.Sizes[plan.Items[2].Place], plan.Items[0].Backup.IsZero()), fmt.Sprint(len(rows), ` \d+ false`))

		mustRemove(p, "shop")
		p.Want(traces(p), "strake-backups")
		p.Want(fmt.Sprint(p.Disks["m1"].Removed, p.Disks["m3"].Removed, p.Notices(), p.Problems()), `\[systemd-shop\] \[systemd-shop\] \[\]`)
		p.Want(planRemoval(p, "shop").IsEmpty(), "true")

		q := record.Recovery{Cause: record.MoveRestore, Volume: "shop_data"}
		q.Dir = "/root/old"
		_, err = deploy.Recover(p.Limited(), p.Client, q, deploy.RecoverOptions{})
		p.OK(err)
		p.Want(slices.Equal(p.Extracted.Rows["shop_data"], rows), "true")

		openApplication(p, "shop", environment("shop", "m2", ""))
		p.Want(slices.Contains(filesOf(p, "shop_data"), rows[0]), "false")
		p.OK(p.BackUp())
		q.RestoreOptions = record.RestoreOptions{At: at}
		_, err = deploy.Recover(p.Limited(), p.Client, q, deploy.RecoverOptions{Accept: func(deploy.VolumeRecovery) bool { return true }})
		p.OK(err)
		p.Want(slices.Equal(filesOf(p, "shop_data")[:len(rows)], rows), "true")
	})
}

func TestARemovalFindsWhatADestroyedApplicationHasLeft(t *testing.T) {
	for options, defaultCopy := range map[string]string{"": "copy shop_data m2, ", "Pool=no": ""} {
		t.Run(options, func(t *testing.T) {
			fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
				p.OK(p.Registry.SetSecret(p.Context(), "key", []byte("a")))
				openApplication(p, "shop", environment("shop", "m1", options+"\nSecrets=key"))
				plan, err := deploy.NewDestroyPlan(p.Context(), p.Client, "shop")
				p.OK(err)
				p.OK(plan.Apply(p.Limited(), p.Client, deploy.WaitOptions{}))
				forgetKept(p)
				time.Sleep(time.Hour)
				p.Want(describeItems(planRemoval(p, "shop")), "volume shop_data m1, volume shop_log m1, "+defaultCopy+"secret key")
				mustRemove(p, "shop")
				p.Want(traces(p), "")

				_, err = deploy.NewRemovalPlan(p.Context(), p.Client, "shpo")
				p.Want(errors.Is(err, deploy.ErrNoApplication), "true")
			})
		})
	}
}

func TestARemovalSparesWhatOthersUseAndPathsOfTheMachine(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		p.Locked(func() { p.AllowsTornVolumes = true })
		p.OK(p.Registry.SetSecret(p.Context(), "mail", []byte("a")))
		openApplication(p, "shop", environment("shop", "m1", "Secrets=mail", "common:/common", "/srv/media:/media"))
		openApplication(p, "wiki", folderOf("wiki.container", container("common:/common")+"Secrets=mail\nExternal=common"))
		p.Want(describeItems(planRemoval(p, "shop")),
			"volume /srv/media m1 host-path, volume common m1 in-use wiki, volume shop_data m1, volume shop_log m1, (point m1 mixed, )?secret mail in-use wiki")
		mustRemove(p, "shop")

		p.Want(traces(p), "m1:live m1:snap (m1:undo )*m2:snap /srv/media@m1 common@m1 releases:wiki mail files:/srv/media")
		p.SetIdle(true)
		volumes, err := p.Disks["m1"].Volumes(groupOf(p, "common").Latest)
		p.Want(fmt.Sprint(len(volumes), err, slices.Equal(filesOf(p, "common"), p.Acknowledged("common"))), "1 <nil> true")
		p.Want(fmt.Sprint(p.StartsOf("wiki.container"), keptOf(p, "common"), p.Problems()), `1 \[\]`)
		p.Want(describeItems(planRemoval(p, "wiki")), "volume common m1, .*secret mail")
	})
}

func TestAMachineDeletesItsPartWhenItReturns(t *testing.T) {
	for name, lost := range map[string]string{"the source": "m1", "the holder": "m2"} {
		t.Run(name, func(t *testing.T) {
			fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
				openApplication(p, "shop", environment("shop", "m1", "Copies=2"))
				time.Sleep(time.Minute)
				p.PowerOff(lost)
				time.Sleep(30 * time.Second)
				down, err := remove(p, "shop")
				p.Want(fmt.Sprint(down, err), `\[`+lost+`\] <nil>`)
				p.Want(kinds(p), "("+lost+":\\w+ ?)+")
				p.Want(strings.Contains(fmt.Sprint(p.Notices()), "shop"), "false")

				p.PowerOn(lost)
				p.Want(traces(p), "")
				p.Want(fmt.Sprint(p.Notices(), p.Problems()), `\[\]`)
			})
		})
	}
}

func TestANewUnitWaitsUntilTheOldFilesAreGone(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		text := container("shop_data:/data") + "Pool=no"
		openApplication(p, "shop", folderOf(fakecluster.DB, text))
		first := p.Acknowledged("shop_data")[0]
		p.Locked(func() { p.Disks["m1"].RefusesErasure = true })
		_, err := remove(p, "shop")
		failure, _ := errors.AsType[*deploy.RemovalError](err)
		p.Want(failure, "m1 has not deleted all: volume shop_data: a container has it")

		runAsBefore(p, fakecluster.DB, text)
		p.Want(fmt.Sprint(p.StartsOf(fakecluster.DB), " ", p.Problems()), "1 .*the machine is deleting the former files of volume shop_data, and fails.*")
		p.Locked(func() {
			p.Disks["m1"].RefusesErasure = false
			delete(p.Rows, "shop_data")
		})
		time.Sleep(5 * time.Minute)
		p.Want(fmt.Sprint(p.StartsOf(fakecluster.DB), slices.Contains(filesOf(p, "shop_data"), first), p.Problems()), "2 false")
	})
}

func TestAnInterruptedRemovalCanBeRepeated(t *testing.T) {
	for _, after := range []time.Duration{time.Millisecond, 500 * time.Millisecond, 2 * time.Second, 10 * time.Second} {
		t.Run(after.String(), func(t *testing.T) {
			fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
				openApplication(p, "shop", environment("shop", "m1", "Copies=2"))
				ctx, cancel := context.WithTimeout(p.Context(), after)
				defer cancel()
				if _, err := planRemoval(p, "shop").Apply(ctx, p.Client, deploy.WaitOptions{}); err != nil && ctx.Err() == nil {
					p.Fatal(err)
				}
				p.PowerOn("m1") // its daemon restarts, too
				mustRemove(p, "shop")
				p.Want(traces(p), "")
			})
		})
	}
}

func TestARemovalDeletesNothingThatThePlanLacks(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		clusterLevel := p.GuardData()
		openApplication(p, "shop", environment("shop", "m1", ""))
		plan := planRemoval(p, "shop")
		_, err := p.Client.RequestRemoval(p.Context(), plan.Remains)
		p.Want(err, ".*no data was deleted, because shop has the unit shop-db.container.*")

		plan.Items = slices.DeleteFunc(plan.Items, func(item record.Remnant) bool { return item.Name == "shop_log" })
		_, err = plan.Apply(p.Limited(), p.Client, deploy.WaitOptions{})
		p.Want(err, ".*no data was deleted, because the plan lacks the volume shop_log.*")
		p.Want(p.Records(), `\[shop_data on m1 shop_log on m1\]`)

		clusterLevel.Store(level.Base - 1)
		_, err = deploy.NewRemovalPlan(p.Context(), p.Client, "shop")
		p.Want(err, ".*this version needs level 7.*")
	})
}
