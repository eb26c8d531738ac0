package copies_test

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

// wantRisks checks a dry run.
func wantRisks(p *fakecluster.Pools, cause record.MoveCause, dir, want string) {
	p.Helper()
	q := record.Recovery{Cause: cause, Volume: "rows", From: "m1", DryRun: true}
	q.Dir = dir
	m, err := p.Client.RecoverVolume(p.Context(), q, nil)
	p.OK(err)
	if m.Risks == nil {
		p.Error("got no list of risks")
	}
	var words []string
	for _, risk := range m.Risks {
		words = append(words, string(risk.Kind))
		words = append(words, risk.Applications...)
		for _, h := range risk.Copies {
			words = append(words, h.Machine)
		}
		for _, point := range risk.Newer {
			words = append(words, string(point.Kind))
		}
	}
	p.Want(strings.Join(words, " "), want)
}

func TestADryRunNamesTheRisks(t *testing.T) {
	for _, c := range []struct{ options, failover, restore string }{
		{"Copies=2", "lost-writes m2 two-writers", "two-writers newer-copies m2"},
		{"Copies=2\nFailover=1h", "lost-writes m2", "newer-copies m2"},
	} {
		t.Run(c.options, func(t *testing.T) {
			fakecluster.RunPools(t, func(p *fakecluster.Pools) {
				open(p, c.options)
				p.EnableBackups()
				time.Sleep(time.Minute) // the copy becomes newer than the backup
				wantRisks(p, record.MoveRestore, "", "")
				p.PowerOff("m1")
				time.Sleep(time.Minute)
				wantRisks(p, record.MoveFailover, "", c.failover)
				wantRisks(p, record.MoveRestore, "", c.restore)
			})
		})
	}
}

func TestARecoveryFindsTheMachineOfItsVolume(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=1")
		p.EnableBackups()
		q := record.Recovery{Cause: record.MoveRestore, Volume: "rows", DryRun: true}
		r, err := deploy.Recover(p.Limited(), p.Client, q, deploy.RecoverOptions{})
		p.OK(err)
		p.Want(r.Move.From, "m1")
		q.From = "attic"
		_, err = deploy.Recover(p.Limited(), p.Client, q, deploy.RecoverOptions{})
		p.Want(err, `.*volume rows has no record on a machine with the ID "attic".*`)
		_, err = deploy.Recover(p.Limited(), p.Client, record.Recovery{Cause: q.Cause, Volume: "rosw"}, deploy.RecoverOptions{})
		p.Want(err, ".*no volume has the name rosw.*")
	})
}

func TestADryRunNamesTheApplicationsOfAGroup(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.FolderName = "shop"
		open(p, "Copies=1")
		p.FolderName = "wiki"
		p.Deploy(wiki + "[Unit]\nRequires=db.service\n")
		p.EnableBackups()
		wantRisks(p, record.MoveRestore, "", "shared-data shop wiki")
		wantRisks(p, record.MoveRestore, "/files", "")
	})
}

func TestRestoreAllRestoresOnlyLostDataAndAsksFirst(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=1")
		p.Deploy(strings.Replace(wiki, "Copies=1\n", "", 1))
		p.EnableBackups()
		restoreAll := func(o deploy.RecoverOptions) (outcomes map[string]int) {
			outcomes = map[string]int{}
			for r, err := range deploy.RestoreAll(p.Limited(), p.Client, time.Time{}, o) {
				switch {
				case errors.Is(err, deploy.ErrNoBackup):
					outcomes["lost "+r.Volume.Name]++
				case errors.Is(err, deploy.ErrRisky):
					outcomes[string(r.Move.Risks[0].Kind)]++
				case r.Intact:
					outcomes["intact"]++
				default:
					p.OK(errors.Join(err, r.NewerErr))
					outcomes[fmt.Sprint(r.Move.Phase, r.Newer)]++
				}
			}
			return outcomes
		}
		p.Want(restoreAll(deploy.RecoverOptions{}), `map\[intact:1\]`)
		p.Deploy(fakecluster.ShopWith("Copies=1\nHealthGrace=1s"))
		p.PowerOff("m1")
		time.Sleep(time.Minute)
		p.Want(restoreAll(deploy.RecoverOptions{}), `map\[lost pages:1 two-writers:1\]`)
		p.Want(p.Where(fakecluster.DB), "")
		acceptAll := deploy.RecoverOptions{Accept: func(deploy.VolumeRecovery) bool { return true }}
		p.Want(restoreAll(acceptAll), `map\[complete ?\[db.container\]:1 lost pages:1\]`)
		p.Want(p.Where(fakecluster.DB), "m[23]")
	})
}

func TestOnlyLostDataComesBackWithoutItsImage(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=1")
		p.EnableBackups()
		p.Locked(func() { p.IsDown = true }) // only m1 has the image
		q := record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1", To: "m2"}
		_, err := p.Client.RecoverVolume(p.Limited(), q, nil)
		p.Want(err, ".*failed: db.container cannot be prepared: no such image")
		wantWhole(p, "m1")

		p.PowerOff("m1")
		time.Sleep(time.Minute)
		_, err = p.Client.RecoverVolume(p.Limited(), q, nil)
		p.Want(err, ".*failed: the data from .* UTC is back, but .*no such image.*")
		p.Want(p.Group().Machine, "m2")

		p.Locked(func() { p.IsDown = false })
		p.Deploy(strings.Replace(fakecluster.ShopWith("Copies=1"), "Image=db", "Image=rebuilt", 1))
		p.Want(p.Where(fakecluster.DB)+" "+p.Where("app.service"), "m2 m2")
	})
}

// loseImages leaves the images only on m1.
func loseImages(p *fakecluster.Pools) {
	p.Locked(func() {
		p.IsDown = true
		clear(p.Local["m2"])
		clear(p.Local["m3"])
	})
}

func TestRestoreAllBringsBackEachGroupOnceWhateverItsUnitsLack(t *testing.T) {
	for want, lose := range map[string]func(p *fakecluster.Pools){
		"no such image":              loseImages,
		"/etc/db.env does not exist": func(p *fakecluster.Pools) { p.Locked(func() { p.Paths["/etc/db.env"] = "m1" }) },
		"secret.* password": func(p *fakecluster.Pools) { // no command removes a secret that is in use
			_, err := p.Store.Delete(p.Context(), recordstore.DefaultPrefix+"secrets/password", kv.DeleteOptions{})
			p.OK(err)
		},
	} {
		t.Run(want, func(t *testing.T) {
			fakecluster.RunPools(t, func(p *fakecluster.Pools) {
				const needs = "Secrets=password\n[Container]\nEnvironmentFile=/etc/db.env\n"
				p.OK(p.Registry.SetSecret(p.Context(), "password", []byte("x")))
				p.OpenShop(fakecluster.ShopWith("Copies=1\n"+needs) + wiki + needs)
				p.EnableBackups()
				p.PowerOff("m1")
				lose(p)
				time.Sleep(time.Minute)
				restoreAll := func() (outcomes []string) {
					acceptAll := deploy.RecoverOptions{Accept: func(deploy.VolumeRecovery) bool { return true }}
					for r, err := range deploy.RestoreAll(p.Limited(), p.Client, time.Time{}, acceptAll) {
						outcomes = append(outcomes, fmt.Sprintf("intact=%v %v", r.Intact, err))
					}
					return outcomes
				}
				isBack := "intact=false [^\n]*failed: the data from [^\n]* UTC is back, but [^\n]*" + want + "[^\n]*"
				p.Want(strings.Join(restoreAll(), "\n"), isBack+"\n"+isBack)
				restored := p.Group()
				p.Want(restored.Machine, "m[23]")
				p.Want(len(p.RowsOn("rows", "rows")) > 0, "true")

				p.Want(restoreAll(), `\[intact=true <nil> intact=true <nil>\]`)
				p.Want(p.Group().Machine+" "+p.Group().Epoch, restored.Machine+" "+regexp.QuoteMeta(restored.Epoch))
			})
		})
	}
}

func TestAnAutomaticFailOverRefusesAMachineWithoutTheImage(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, withFailover)
		loseImages(p)
		p.PowerOff("m1")
		time.Sleep(10 * time.Minute)
		p.Want(p.Group().Machine, "m1")
		p.Want(p.Problems(), "volume .* is out of reach on m1.*no such image.*")

		p.Want(failOver(p), ".*failed: the data from .* UTC is back, but .*no such image.*")
		p.Want(p.Group().Machine, "m2")
	})
}
