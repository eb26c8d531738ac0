package copies_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
)

func TestAFailoverRepeatsTheJobThatTheCopyLacks(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.OpenShop(fakecluster.Version("Copies=2", "") + fakecluster.Migration(""))
		p.Locked(func() { p.CutCopies = 1000 })
		p.Deploy(fakecluster.Version("Copies=2", "") + fakecluster.Migration(fakecluster.Migrates))
		p.PowerOff("m1")
		time.Sleep(time.Minute)
		p.OK(failOver(p))
		p.Want(p.Migrations(), "3 runs, 1 on the data")
	})
}

func TestACopyFollowsAJobAtOnce(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.OpenShop(fakecluster.Version("Copies=2", "") + fakecluster.Migration(""))
		time.Sleep(time.Duration(31-time.Now().Second()%30) * time.Second) // just after a regular snapshot
		next := fakecluster.Files(fakecluster.Migration(fakecluster.Migrates))["migrate.service"].Data
		p.OK(p.Registry.RollOut(p.Context(), "migrate.service", p.Parse(string(next))))
		time.Sleep(15 * time.Second)
		p.PowerOff("m1")
		time.Sleep(time.Minute)
		p.OK(failOver(p))
		p.Want(p.Migrations(), "2 runs, 1 on the data")
	})
}

func TestARestoreRepeatsOnlyTheJobThatItsDataLacks(t *testing.T) {
	elsewhere := strings.NewReplacer("Requires=", "After=", "Needs=", "Uses=", "Once=yes", "Once=yes\nMachineID=m3").Replace
	for name, job := range map[string]func(string) string{
		"beside the data":    fakecluster.Migration,
		"on another machine": func(model string) string { return elsewhere(fakecluster.Migration(model)) },
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.RunPools(t, func(p *fakecluster.Pools) {
				p.OpenShop(fakecluster.Version("Copies=1", "") + job(""))
				p.EnableBackups()
				p.OK(recover(p, record.MoveRestore, record.RestoreOptions{}))
				p.Want(p.Migrations(), "1 runs, 0 on the data")

				p.OK(p.BackUp())
				p.Deploy(fakecluster.Version("Copies=1", "") + job(fakecluster.Migrates))
				p.OK(recover(p, record.MoveRestore, record.RestoreOptions{}))
				p.Want(p.Migrations(), "3 runs, 1 on the data")

				kept := p.Group().Kept
				p.OK(recover(p, record.MoveRestore, record.RestoreOptions{Kept: kept[len(kept)-1].Name}))
				p.Want(p.Migrations(), "3 runs, 1 on the data")
			})
		})
	}
}

func TestANewLeaderDoesNotRepeatTheJobOfARestore(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.OpenShop(fakecluster.Version("Copies=1", "") + fakecluster.Migration(""))
		p.EnableBackups()
		p.Deploy(fakecluster.Version("Copies=1", "") + fakecluster.Migration(fakecluster.Migrates))
		_, err := p.Registry.RequestRecovery(p.Context(), record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1"})
		p.OK(err)
		m := p.AwaitPhase(record.MoveStarting)
		for end := time.Now().Add(time.Minute); p.StartsOf("migrate.service") < 3 && time.Now().Before(end); {
			time.Sleep(100 * time.Millisecond)
		}
		time.Sleep(2 * time.Second)
		_ = p.Registry.SwitchVolumes(p.Context(), m) // as a new leader does; it fails if the move has ended
		u, err := p.Registry.Unit(p.Context(), "migrate.service")
		p.OK(err)
		p.Want(u.RunOf(u.Hash).Result, "running|success")
		p.Want(p.Migrations(), "3 runs, 1 on the data")
	})
}

func TestARestoreOfOtherDataRepeatsNoMigration(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.OpenShop(fakecluster.Version("Copies=1", "") + wiki + fakecluster.Migration(""))
		p.EnableBackups()
		p.Deploy(fakecluster.Version("Copies=1", "") + wiki + fakecluster.Migration(fakecluster.Migrates))
		_, err := p.Client.RecoverVolume(p.Limited(), record.Recovery{Cause: record.MoveRestore, Volume: "pages", From: "m1"}, nil)
		p.OK(err)
		p.Want(p.Migrations(), "2 runs, 1 on the data")
	})
}

func TestABackupInPlaceKnowsItsJobs(t *testing.T) {
	fakecluster.RunStrake(t, func(p *fakecluster.Pools) {
		runAsBefore(p, fakecluster.DB, container("rows:/rows"))
		p.SetIdle(true)
		p.EnableBackups()
		p.OK(p.BackUp())
		runAsBefore(p, "migrate.service", string(fakecluster.Files(fakecluster.Migration(""))["migrate.service"].Data))
		runsAfterRestore := func() int {
			_, err := p.Client.RecoverVolume(p.Limited(), record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: "m1"}, nil)
			p.OK(err)
			time.Sleep(time.Minute)
			return p.StartsOf("migrate.service")
		}
		p.Want(runsAfterRestore(), "2")
		p.OK(p.BackUp())
		p.Want(runsAfterRestore(), "2")

		p.OK(p.Registry.RollOut(p.Context(), "migrate.service", p.Parse(string(fakecluster.Files(fakecluster.Migration("Version=2"))["migrate.service"].Data))))
		time.Sleep(30 * time.Second)
		p.PowerOff("m1")
		_, err := restoreLost(p)
		p.OK(err)
		p.Want(p.StartsOf("migrate.service"), "4")
	})
}

func TestThePlanSaysIfTheDataIsNewerThanTheProgram(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(p.Registry), Backend: backend.Sources{Backups: fakecluster.BackupsOf{Keeper: p.Keepers["m3"]}}})
		p.OK(err)
		client, err := server.Client(api.ClientConfig{})
		p.OK(err)
		defer client.Close()
		newer := func(cause record.MoveCause, at time.Time) (all []string) {
			q := record.Recovery{Cause: cause, Volume: "rows", From: "m1", DryRun: true}
			q.At = at
			m, err := client.RecoverVolume(p.Context(), q, nil)
			p.OK(err)
			for _, risk := range m.Risks {
				if risk.Kind == record.RiskNewerData {
					all = append(all, fmt.Sprint(risk.Applications[0], " ", risk.Written, " ", risk.Running))
				}
			}
			return all
		}

		p.OpenShop(fakecluster.Version("Copies=2", ""))
		p.EnableBackups()
		first := time.Now()
		time.Sleep(time.Minute)
		p.Deploy(fakecluster.Version("Copies=2", "Version=2"))
		p.OK(p.BackUp())
		p.Want(newer(record.MoveRestore, time.Time{}), `\[\]`)

		p.OK(p.RollBack(deploy.RollbackOptions{}))
		p.Want(newer(record.MoveRestore, time.Time{}), `\[shop 2 1\]`)
		p.Want(newer(record.MoveRestore, first), `\[\]`)
		time.Sleep(time.Minute)
		p.PowerOff("m1")
		time.Sleep(time.Minute)
		p.Want(newer(record.MoveFailover, time.Time{}), `\[shop 2 1\]`)
	})
}
