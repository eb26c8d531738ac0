package deploy_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/data/copies"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
)

// migrates is the model of a job that changes the data of the database.
const migrates = "Migrates=rows\nNeeds=db.container"

// migrations returns how often the job has run, and how many of its runs with Migrates= the live data has.
func (p *pools) migrations() string {
	p.Helper()
	time.Sleep(time.Minute)
	return fmt.Sprint(p.startsOf("migrate.service"), " runs, ", len(p.rowsOn("rows", damage)), " on the data")
}

func TestAFailoverRepeatsTheJobThatTheCopyLacks(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.openShop(version("Copies=2", "") + migration(""))
		p.locked(func() { p.cutCopies = 1000 })
		p.deploy(version("Copies=2", "") + migration(migrates))
		p.powerOff("m1")
		time.Sleep(time.Minute)
		p.ok(p.failOver())
		p.want(p.migrations(), "3 runs, 1 on the data")
	})
}

func TestACopyFollowsAJobAtOnce(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.openShop(version("Copies=2", "") + migration(""))
		time.Sleep(time.Duration(31-time.Now().Second()%30) * time.Second) // just after a regular snapshot
		next := files(migration(migrates))["migrate.service"].Data
		p.ok(p.reg.RollOut(p.Context(), "migrate.service", p.parse(string(next))))
		time.Sleep(15 * time.Second)
		p.powerOff("m1")
		time.Sleep(time.Minute)
		p.ok(p.failOver())
		p.want(p.migrations(), "2 runs, 1 on the data")
	})
}

func TestARestoreRepeatsOnlyTheJobThatItsDataLacks(t *testing.T) {
	elsewhere := strings.NewReplacer("Requires=", "After=", "Needs=", "Uses=", "Once=yes", "Once=yes\nMachineID=m3").Replace
	for name, job := range map[string]func(string) string{
		"beside the data":    migration,
		"on another machine": func(model string) string { return elsewhere(migration(model)) },
	} {
		t.Run(name, func(t *testing.T) {
			simulatePools(t, func(p *pools) {
				p.openShop(version("Copies=1", "") + job(""))
				p.enableBackups()
				p.ok(p.recover(record.MoveRestore, record.RestoreOptions{}))
				p.want(p.migrations(), "1 runs, 0 on the data")

				p.ok(p.backUp())
				p.deploy(version("Copies=1", "") + job(migrates))
				p.ok(p.recover(record.MoveRestore, record.RestoreOptions{}))
				p.want(p.migrations(), "3 runs, 1 on the data")

				kept := p.group().Kept
				p.ok(p.recover(record.MoveRestore, record.RestoreOptions{Kept: kept[len(kept)-1].Name}))
				p.want(p.migrations(), "3 runs, 1 on the data")
			})
		})
	}
}

func TestANewLeaderDoesNotRepeatTheJobOfARestore(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.openShop(version("Copies=1", "") + migration(""))
		p.enableBackups()
		p.deploy(version("Copies=1", "") + migration(migrates))
		_, err := p.reg.RequestRecovery(p.Context(), record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1"})
		p.ok(err)
		m := p.awaitPhase(record.MoveStarting)
		for end := time.Now().Add(time.Minute); p.startsOf("migrate.service") < 3 && time.Now().Before(end); {
			time.Sleep(100 * time.Millisecond)
		}
		time.Sleep(2 * time.Second)
		_ = p.reg.SwitchVolumes(p.Context(), m) // as a new leader does; it fails if the move has ended
		u, err := p.reg.Unit(p.Context(), "migrate.service")
		p.ok(err)
		p.want(u.RunOf(u.Hash).Result, "running|success")
		p.want(p.migrations(), "3 runs, 1 on the data")
	})
}

func TestARestoreOfOtherDataRepeatsNoMigration(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.openShop(version("Copies=1", "") + wiki + migration(""))
		p.enableBackups()
		p.deploy(version("Copies=1", "") + wiki + migration(migrates))
		_, err := p.client.RecoverVolume(p.limited(), record.Recovery{Cause: record.MoveRestore, Volume: "pages", From: "m1"}, nil)
		p.ok(err)
		p.want(p.migrations(), "2 runs, 1 on the data")
	})
}

func TestABackupInPlaceKnowsItsJobs(t *testing.T) {
	simulateStrake(t, func(p *pools) {
		p.runAsBefore(db, container("rows:/rows"))
		p.setIdle(true)
		p.enableBackups()
		p.ok(p.backUp())
		p.runAsBefore("migrate.service", string(files(migration(""))["migrate.service"].Data))
		runsAfterRestore := func() int {
			_, err := p.client.RecoverVolume(p.limited(), record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1"}, nil)
			p.ok(err)
			time.Sleep(time.Minute)
			return p.startsOf("migrate.service")
		}
		p.want(runsAfterRestore(), "2")
		p.ok(p.backUp())
		p.want(runsAfterRestore(), "2")

		p.ok(p.reg.RollOut(p.Context(), "migrate.service", p.parse(string(files(migration("Version=2"))["migrate.service"].Data))))
		time.Sleep(30 * time.Second)
		p.powerOff("m1")
		_, err := p.restoreLost()
		p.ok(err)
		p.want(p.startsOf("migrate.service"), "4")
	})
}

// backupsOf lets a server read the repository.
type backupsOf struct{ *copies.Keeper }

func (k backupsOf) Backups(ctx context.Context, g record.VolumeGroup) ([]record.RecoveryPoint, error) {
	return k.BackupPoints(ctx, g)
}

func TestThePlanSaysIfTheDataIsNewerThanTheProgram(t *testing.T) {
	simulatePools(t, func(p *pools) {
		server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(p.reg), Backend: backend.Sources{Backups: backupsOf{p.keepers["m3"]}}})
		p.ok(err)
		client, err := server.Client(api.ClientConfig{})
		p.ok(err)
		defer client.Close()
		newer := func(cause record.MoveCause, at time.Time) (all []string) {
			q := record.Recovery{Cause: cause, Volume: "rows", From: "m1", DryRun: true}
			q.At = at
			m, err := client.RecoverVolume(p.Context(), q, nil)
			p.ok(err)
			for _, risk := range m.Risks {
				if risk.Kind == record.RiskNewerData {
					all = append(all, fmt.Sprint(risk.Applications[0], " ", risk.Written, " ", risk.Running))
				}
			}
			return all
		}

		p.openShop(version("Copies=2", ""))
		p.enableBackups()
		first := time.Now()
		time.Sleep(time.Minute)
		p.deploy(version("Copies=2", "Version=2"))
		p.ok(p.backUp())
		p.want(newer(record.MoveRestore, time.Time{}), `\[\]`)

		p.ok(p.rollBack(deploy.RollbackOptions{}))
		p.want(newer(record.MoveRestore, time.Time{}), `\[shop 2 1\]`)
		p.want(newer(record.MoveRestore, first), `\[\]`)
		time.Sleep(time.Minute)
		p.powerOff("m1")
		time.Sleep(time.Minute)
		p.want(newer(record.MoveFailover, time.Time{}), `\[shop 2 1\]`)
	})
}
