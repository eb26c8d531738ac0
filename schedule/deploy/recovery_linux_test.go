package deploy_test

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
	"github.com/strakeproject/strake/schedule/record"
)

// wantRisks checks a dry run.
func (p *pools) wantRisks(cause record.MoveCause, dir, want string) {
	p.Helper()
	q := record.Recovery{Cause: cause, Volume: "rows", From: "m1", DryRun: true}
	q.Dir = dir
	m, err := p.client.RecoverVolume(p.Context(), q, nil)
	p.ok(err)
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
	p.want(strings.Join(words, " "), want)
}

func TestADryRunNamesTheRisks(t *testing.T) {
	for _, c := range []struct{ options, failover, restore string }{
		{"Copies=2", "lost-writes m2 two-writers", "two-writers newer-copies m2"},
		{"Copies=2\nFailover=1h", "lost-writes m2", "newer-copies m2"},
	} {
		t.Run(c.options, func(t *testing.T) {
			simulatePools(t, func(p *pools) {
				p.open(c.options)
				p.enableBackups()
				time.Sleep(time.Minute) // the copy becomes newer than the backup
				p.wantRisks(record.MoveRestore, "", "")
				p.powerOff("m1")
				time.Sleep(time.Minute)
				p.wantRisks(record.MoveFailover, "", c.failover)
				p.wantRisks(record.MoveRestore, "", c.restore)
			})
		})
	}
}

func TestARecoveryFindsTheMachineOfItsVolume(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=1")
		p.enableBackups()
		q := record.Recovery{Cause: record.MoveRestore, Volume: "rows", DryRun: true}
		r, err := deploy.Recover(p.limited(), p.client, q, deploy.RecoverOptions{})
		p.ok(err)
		p.want(r.Move.From, "m1")
		q.From = "attic"
		_, err = deploy.Recover(p.limited(), p.client, q, deploy.RecoverOptions{})
		p.want(err, `.*volume rows has no record on a machine with the ID "attic".*`)
		_, err = deploy.Recover(p.limited(), p.client, record.Recovery{Cause: q.Cause, Volume: "rosw"}, deploy.RecoverOptions{})
		p.want(err, ".*no volume has the name rosw.*")
	})
}

func TestADryRunNamesTheApplicationsOfAGroup(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.folderName = "shop"
		p.open("Copies=1")
		p.folderName = "wiki"
		p.deploy(wiki + "[Unit]\nRequires=db.service\n")
		p.enableBackups()
		p.wantRisks(record.MoveRestore, "", "shared-data shop wiki")
		p.wantRisks(record.MoveRestore, "/files", "")
	})
}

func TestRestoreAllRestoresOnlyLostDataAndAsksFirst(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=1")
		p.deploy(strings.Replace(wiki, "Copies=1\n", "", 1))
		p.enableBackups()
		restoreAll := func(o deploy.RecoverOptions) (outcomes map[string]int) {
			outcomes = map[string]int{}
			for r, err := range deploy.RestoreAll(p.limited(), p.client, time.Time{}, o) {
				switch {
				case errors.Is(err, deploy.ErrNoBackup):
					outcomes["lost "+r.Volume.Name]++
				case errors.Is(err, deploy.ErrRisky):
					outcomes[string(r.Move.Risks[0].Kind)]++
				case r.Intact:
					outcomes["intact"]++
				default:
					p.ok(errors.Join(err, r.NewerErr))
					outcomes[fmt.Sprint(r.Move.Phase, r.Newer)]++
				}
			}
			return outcomes
		}
		p.want(restoreAll(deploy.RecoverOptions{}), `map\[intact:1\]`)
		p.deploy(shopWith("Copies=1\nHealthGrace=1s"))
		p.powerOff("m1")
		time.Sleep(time.Minute)
		p.want(restoreAll(deploy.RecoverOptions{}), `map\[lost pages:1 two-writers:1\]`)
		p.want(p.where(db), "")
		acceptAll := deploy.RecoverOptions{Accept: func(deploy.VolumeRecovery) bool { return true }}
		p.want(restoreAll(acceptAll), `map\[complete ?\[db.container\]:1 lost pages:1\]`)
		p.want(p.where(db), "m[23]")
	})
}

func TestOnlyLostDataComesBackWithoutItsImage(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=1")
		p.enableBackups()
		p.locked(func() { p.isDown = true }) // only m1 has the image
		q := record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1", To: "m2"}
		_, err := p.client.RecoverVolume(p.limited(), q, nil)
		p.want(err, ".*failed: db.container cannot be prepared: no such image")
		p.wantWhole("m1")

		p.powerOff("m1")
		time.Sleep(time.Minute)
		_, err = p.client.RecoverVolume(p.limited(), q, nil)
		p.want(err, ".*failed: the data from .* UTC is back, but .*no such image.*")
		p.want(p.group().Machine, "m2")

		p.locked(func() { p.isDown = false })
		p.deploy(strings.Replace(shopWith("Copies=1"), "Image=db", "Image=rebuilt", 1))
		p.want(p.where(db)+" "+p.where("app.service"), "m2 m2")
	})
}

// loseImages leaves the images only on m1.
func (p *pools) loseImages() {
	p.locked(func() {
		p.isDown = true
		clear(p.local["m2"])
		clear(p.local["m3"])
	})
}

func TestRestoreAllBringsBackEachGroupOnceWhateverItsUnitsLack(t *testing.T) {
	for want, lose := range map[string]func(p *pools){
		"no such image":              (*pools).loseImages,
		"/etc/db.env does not exist": func(p *pools) { p.locked(func() { p.paths["/etc/db.env"] = "m1" }) },
		"secret.* password": func(p *pools) { // no command removes a secret that is in use
			_, err := p.store.Delete(p.Context(), recordstore.DefaultPrefix+"secrets/password", kv.DeleteOptions{})
			p.ok(err)
		},
	} {
		t.Run(want, func(t *testing.T) {
			simulatePools(t, func(p *pools) {
				const needs = "Secrets=password\n[Container]\nEnvironmentFile=/etc/db.env\n"
				p.ok(p.reg.SetSecret(p.Context(), "password", []byte("x")))
				p.openShop(shopWith("Copies=1\n"+needs) + wiki + needs)
				p.enableBackups()
				p.powerOff("m1")
				lose(p)
				time.Sleep(time.Minute)
				restoreAll := func() (outcomes []string) {
					acceptAll := deploy.RecoverOptions{Accept: func(deploy.VolumeRecovery) bool { return true }}
					for r, err := range deploy.RestoreAll(p.limited(), p.client, time.Time{}, acceptAll) {
						outcomes = append(outcomes, fmt.Sprintf("intact=%v %v", r.Intact, err))
					}
					return outcomes
				}
				isBack := "intact=false [^\n]*failed: the data from [^\n]* UTC is back, but [^\n]*" + want + "[^\n]*"
				p.want(strings.Join(restoreAll(), "\n"), isBack+"\n"+isBack)
				restored := p.group()
				p.want(restored.Machine, "m[23]")
				p.want(len(p.rowsOn("rows", "rows")) > 0, "true")

				p.want(restoreAll(), `\[intact=true <nil> intact=true <nil>\]`)
				p.want(p.group().Machine+" "+p.group().Epoch, restored.Machine+" "+regexp.QuoteMeta(restored.Epoch))
			})
		})
	}
}

func TestAnAutomaticFailOverRefusesAMachineWithoutTheImage(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open(withFailover)
		p.loseImages()
		p.powerOff("m1")
		time.Sleep(10 * time.Minute)
		p.want(p.group().Machine, "m1")
		p.want(p.problems(), "volume .* is out of reach on m1.*no such image.*")

		p.want(p.failOver(), ".*failed: the data from .* UTC is back, but .*no such image.*")
		p.want(p.group().Machine, "m2")
	})
}
