package copies_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/sweep"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

const withFailover = "Copies=2\nFailover=1min"

// open starts the shop on m1. Its copy is on m2.
func open(p *fakecluster.Pools, options string) {
	p.Helper()
	p.Deploy(fakecluster.ShopWith(options))
	time.Sleep(80 * time.Second)
}

// holders returns the machines with a current copy.
func holders(p *fakecluster.Pools) (ids []string) {
	for _, h := range p.Group().Holders {
		if h.IsCurrent() {
			ids = append(ids, h.Machine)
		}
	}
	return ids
}

// lost counts the acknowledged rows that the database lacks, and those that no kept data has, either.
func lost(p *fakecluster.Pools) (live, forGood int) {
	p.Helper()
	on, groups := p.Where(fakecluster.DB), p.Groups()
	if len(on) != len("m1") {
		p.Fatalf("the database works on %q: %s", on, p.Problems())
	}
	p.Mu.Lock()
	defer p.Mu.Unlock()
	for volume, rows := range p.Rows {
		has := func(t *fakecluster.Tree, row int) bool { _, ok := slices.BinarySearch(t.Rows[volume], row); return ok }
		rows = slices.DeleteFunc(slices.Clone(rows), func(row int) bool { return has(p.Disks[on].At(volume), row) })
		live = max(live, len(rows))
		for _, g := range groups {
			for _, k := range g.Kept {
				if t := p.Disks[k.Machine].Trees[k.Snapshot]; t != nil {
					rows = slices.DeleteFunc(rows, func(row int) bool { return has(t, row) })
				}
			}
		}
		forGood += len(rows)
	}
	return live, forGood
}

// wantWhole requires that the shop works on a machine with all its rows, and that nothing needs attention.
func wantWhole(p *fakecluster.Pools, on string) {
	p.Helper()
	p.Want(p.Problems(), "")
	p.Want(p.Where(fakecluster.DB)+" "+p.Where("app.service"), on+" "+on)
	p.Want(fmt.Sprint(lost(p)), "0 0")
}

func recover(p *fakecluster.Pools, cause record.MoveCause, o record.RestoreOptions) error {
	_, err := p.Client.RecoverVolume(p.Limited(), record.Recovery{Cause: cause, Volume: "rows", From: p.Group().Machine, RestoreOptions: o}, nil)
	return err
}

func failOver(p *fakecluster.Pools) error {
	return recover(p, record.MoveFailover, record.RestoreOptions{})
}

func forgetKept(p *fakecluster.Pools) {
	for _, g := range p.Groups() {
		for _, k := range g.Kept {
			p.OK(p.Client.ForgetKept(p.Context(), k.Name))
		}
	}
}

// kinds returns the kinds of the subvolumes on all machines, after the sweeps.
func kinds(p *fakecluster.Pools) string {
	p.Locked(func() { p.IsIdle = true })
	defer p.Locked(func() { p.IsIdle = false })
	time.Sleep(100 * time.Second)
	var all []string
	for _, id := range []string{"m1", "m2", "m3"} {
		names, _ := p.Disks[id].List(p.Context())
		for _, name := range names {
			all = append(all, id+":"+name[11:15])
		}
	}
	return strings.Join(all, " ")
}

func TestANewGroupStartsOnceAndInThePool(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, withFailover)
		wantWhole(p, "m1")
		p.Want(p.CountStarts(), `map\[app.service:1 db.container:1\]`)
		p.Want(fmt.Sprint(len(p.Groups()), len(p.Group().Volumes), holders(p)), `1 3 \[m2\]`)
		p.Want(kinds(p), "m1:live m1:snap m2:snap")
		u, err := p.Registry.Unit(p.Context(), fakecluster.DB)
		if p.OK(err); !u.IsSupplied("m2") {
			p.Errorf("the holder lacks the image: %v", u.Stored.Supplies)
		}
	})
}

func TestDataEntersAndLeavesThePoolWithAllRows(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "")
		p.Locked(func() { p.Disks["m1"].IsFull = true })
		_, err := p.Apply(fakecluster.Files(fakecluster.ShopWith("Copies=1")), deploy.PlanOptions{})
		p.Want(fmt.Sprint(err, p.StartsOf(fakecluster.DB)), ".*no space left on device 1")

		p.Locked(func() { p.Disks["m1"].IsFull, p.CopyTime = false, 150*time.Second }) // longer than a start may take
		p.Deploy(fakecluster.ShopWith("Copies=1"))
		p.Locked(func() { p.CopyTime = time.Second })
		folder, err := deploy.Read(fakecluster.Files(fakecluster.ShopWith("")))
		p.OK(err)
		plan, err := deploy.NewPlan(p.Context(), p.Client, folder, deploy.PlanOptions{})
		p.OK(err)
		p.Want(plan.Warnings, ".*the unit loses Copies=, so its volumes leave the pool.*")
		for _, options := range []string{withFailover, "Copies=3", ""} {
			open(p, options)
			wantWhole(p, "m1")
		}
		forgetKept(p)
		p.Want(kinds(p), "")
	})
}

const wiki = "-- wiki.container --\n[Container]\nImage=db\nVolume=pages:/p\n[X-Fleet]\nCopies=1\nPrefer=hostname=m1\n"

func TestDataOnItsWayFailsNoRollout(t *testing.T) {
	for seed := range sweep.Pick[uint64](1, 6) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			fakecluster.RunPools(t, func(p *fakecluster.Pools) {
				p.Locked(func() { p.Pauses = rand.New(rand.NewPCG(seed, 2)) })
				plain, pooled := fakecluster.ShopWith(""), fakecluster.ShopWith("Copies=1")
				for _, text := range []string{pooled, plain, pooled, plain, pooled + wiki, pooled + wiki + "[Unit]\nRequires=db.service\n"} {
					p.Deploy(text)
					time.Sleep(20 * time.Second)
					wantWhole(p, "m1")
				}
			})
		})
	}
}

func TestAUnitJoinsTwoGroups(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.Deploy(fakecluster.ShopWith(withFailover) + wiki)
		p.Want(len(p.Groups()), "2")
		p.Deploy(fakecluster.ShopWith(withFailover) + wiki + "[Unit]\nRequires=db.service\n")
		wantWhole(p, "m1")
		p.OK(p.Client.Drain(p.Limited(), "m1"))
		wantWhole(p, p.Where("wiki.container"))
		p.Want(fmt.Sprint(len(p.Group().Volumes), p.Group().Failover), "4 1m0s")
	})
}

func TestAFormerUserOfTwoGroupsBlocksNoFailover(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		const wiki = "-- wiki.container --\n[Container]\nImage=db\nVolume=pages:/p\n[X-Fleet]\nPrefer=hostname=m1\n"
		p.Locked(func() { p.IsIdle = true })
		p.Deploy(fakecluster.ShopWith("") + wiki + "-- job.container --\n[Container]\nImage=db\nVolume=pages:/p\nVolume=rows:/r\n")
		p.OK(p.Client.DestroyUnit(p.Context(), "job.container"))
		open(p, withFailover)
		p.Locked(func() { p.IsIdle = false })
		time.Sleep(time.Minute)
		p.PowerOff("m1")
		time.Sleep(90 * time.Second)
		p.Want(p.Where(fakecluster.DB), "m2")

		p.PowerOn("m1")
		time.Sleep(time.Minute)
		p.OK(recover(p, record.MoveRestore, record.RestoreOptions{Kept: p.Group().Kept[1].Name})) // the first is from before Copies=
		p.Want(p.Where(fakecluster.DB)+p.Problems(), "m1")
	})
}

func TestTheCopiesOutliveTheirUnits(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, withFailover)
		p.OK(p.Client.DestroyUnit(p.Context(), fakecluster.DB))
		p.Want(kinds(p), "m1:live m1:snap m2:snap")
		open(p, withFailover)
		wantWhole(p, "m1")
	})
}

func TestAMachineThatIsBackInTimeLosesNothing(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, withFailover)
		p.PowerOff("m1")
		p.Want(p.Problems(), "volume .* fails over to m2 at about .*, because it is out of reach on m1: the machine is down .*volume failover.*")
		p.PowerOn("m1")
		time.Sleep(2 * time.Minute)
		wantWhole(p, "m1")
	})
}

func TestTheStatusTellsTheTimeOfAFailOver(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, withFailover)
		source := p.Group().Machine
		p.PowerOff(source)
		defer p.PowerOn(source)
		_, rest, _ := strings.Cut(p.Problems(), " at about ")
		text, _, _ := strings.Cut(rest, " UTC")
		announced, err := time.Parse(time.DateTime, text)
		p.OK(err)
		time.Sleep(time.Until(announced) - 5*time.Second)
		p.Want(p.Group().Machine, source)
		time.Sleep(15 * time.Second)
		p.Want(p.Group().Machine, "m2")
	})
}

func TestTheTimeOfAFailOverCountsEarlierAbsences(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=2\nFailover=5min")
		p.PowerOff("m1")
		time.Sleep(3 * time.Minute)
		p.PowerOn("m1")
		time.Sleep(30 * time.Second)
		p.PowerOff("m1")
		defer p.PowerOn("m1")
		_, rest, _ := strings.Cut(p.Problems(), " at about ")
		text, _, _ := strings.Cut(rest, " UTC")
		announced, err := time.Parse(time.DateTime, text)
		p.OK(err)
		time.Sleep(time.Until(announced) - 11*time.Second)
		p.Want(p.Group().Machine, "m1")
		time.Sleep(21 * time.Second)
		p.Want(p.Group().Machine, "m2")
	})
}

func TestAGroupFailsOverAndKeepsTheUnsentRows(t *testing.T) {
	faults := map[string]func(p *fakecluster.Pools, on bool){
		"power": func(p *fakecluster.Pools, on bool) {
			map[bool]func(string){true: p.PowerOff, false: p.PowerOn}[on]("m1")
		},
		"link": func(p *fakecluster.Pools, on bool) { p.SetCut("m1", on) },
		"pool": func(p *fakecluster.Pools, on bool) { p.Locked(func() { p.Disks["m1"].FailsWrites = on }) },
		"daemon": func(p *fakecluster.Pools, on bool) {
			if p.Daemons["m1"](); !on {
				p.PowerOn("m1")
			}
		},
	}
	for name, fault := range faults {
		t.Run(name, func(t *testing.T) {
			fakecluster.RunPools(t, func(p *fakecluster.Pools) {
				open(p, withFailover)
				time.Sleep(time.Duration(50-time.Now().Second()%30) * time.Second) // 20 s after a snapshot
				fault(p, true)
				time.Sleep(90 * time.Second)
				if lost, _ := lost(p); p.Where(fakecluster.DB) != "m2" || lost == 0 || lost > 60 {
					p.Errorf("got the database on %q without %d rows, want m2 and 1 to 60", p.Where(fakecluster.DB), lost)
				}
				p.Want(p.Problems(), `volume \S+ has failed over at .*: it lacks what was written on m1 after 2000-01-01 00:0\d:[03]0 UTC.*`)
				fault(p, false)
				time.Sleep(2 * time.Minute)
				p.Want(fmt.Sprint(lost(p)), `\d+ 0`)
				p.Want(p.Problems(), ".*has failed over.*--kept.*")
				forgetKept(p)
				p.Want(kinds(p)+p.Problems(), "m2:live m2:snap m3:snap")
			})
		})
	}
}

// A timer that came before its job would not start.
func TestAFailoverPlacesItsUnitsTogether(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.Deploy(fakecluster.DbOnM1 + withFailover + "\n-- dump.timer --\n[Timer]\nOnCalendar=daily\n[X-Model]\nLoads=dump.container\n" +
			"-- dump.container --\n[Container]\nImage=db\nVolume=rows:/rows\nVolume=/srv/wal:/wal\n[Service]\nType=oneshot\n")
		time.Sleep(time.Minute)
		p.SlowVolumes.Store(true)
		p.PowerOff(p.Where(fakecluster.DB))
		p.Want(p.Problems(), ".*out of reach.*")
		for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
			o, err := p.Registry.Overview(p.Context())
			p.OK(err)
			if job, timer := o.Units[1], o.Units[2]; !timer.Stored.InBatch && timer.Machine != job.Machine {
				p.Fatalf("%s is on %q, and %s on %q", timer.Name, timer.Machine, job.Name, job.Machine)
			}
		}
		p.Want(p.Where("dump.timer"), p.Group().Machine)
	})
}

func TestAReturningMachineGetsOnlyTheDifference(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, withFailover+"\nRequire=hostname!=m3")
		p.OK(p.Machines["m1"].Agent.PreparePowerOff(p.Limited())) // it sends the last rows
		p.PowerOff("m1")
		time.Sleep(3 * time.Minute)
		p.PowerOn("m1")
		wantWhole(p, "m2")
		p.Want(fmt.Sprint(holders(p), kinds(p), p.FullCopies), `\[m1\]m1:snap m2:live m2:snap1`)
	})
}

func TestWithoutFailoverTheUnitsWaitForACommand(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=2")
		p.Want(failOver(p), ".*m1 is up, and has the data.*")
		p.Daemons["m1"]()
		time.Sleep(3 * time.Minute)
		p.Want(p.Problems(), ".*go on with the copy from .*: fleetctl volume failover .*")
		p.Want(p.Client.AcceptVolume(p.Context(), "rows", "m1", "m1"), ".*is in the pool of m1.*")
		p.Want(failOver(p), ".*the old machine still answers.*")
		p.PowerOff("m1")
		p.Want(p.Client.AcceptVolume(p.Context(), "rows", "m1", "m2"), ".*use fleetctl volume failover.*")
		p.OK(failOver(p))

		p.SetCut("m1", true)
		p.PowerOn("m1") // alone, it must start nothing
		time.Sleep(time.Minute)
		p.SetCut("m1", false)
		time.Sleep(time.Minute)
		p.Want(fmt.Sprint(lost(p)), `\d+ 0`)
	})
}

func TestAGroupWithOneCopyStartsWithoutAQuorum(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=1")
		p.PowerOff("m1")
		p.SetCut("m1", true)
		p.PowerOn("m1")
		time.Sleep(time.Minute)
		p.Want(p.StartsOf(fakecluster.DB), "2")
		p.SetCut("m1", false)
		wantWhole(p, "m1")
	})
}

func TestACopyThatIsBehindIsNamedAndNotUsed(t *testing.T) {
	for name, c := range map[string]struct {
		harm func(p *fakecluster.Pools)
		want string
	}{
		"full holder": {func(p *fakecluster.Pools) { p.Disks["m2"].IsFull = true }, "the copy of volume .* on m2 is behind: .*no space left.*"},
		"slow link":   {func(p *fakecluster.Pools) { p.CopyTime = 4 * time.Minute }, ".*is behind: .*too slow.*"},
		"hung source": {func(p *fakecluster.Pools) { p.Disks["m1"].IsStalled = true }, ".*gets no new copies and backups: the pool is busy.*"},
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.RunPools(t, func(p *fakecluster.Pools) {
				open(p, withFailover)
				p.Locked(func() { c.harm(p) })
				time.Sleep(130 * time.Second)
				p.Want(p.Problems(), c.want)
				overview := func(ctx context.Context) (record.Overview, error) {
					o, err := p.Registry.Overview(ctx)
					return o.Overview, err
				}
				p.Want((&api.RebootGuard{Overview: overview}).Admit(p.Context(), "m3", nil), ".* on m2 is not current")
				p.PowerOff("m1")
				time.Sleep(3 * time.Minute)
				p.Want(p.Where(fakecluster.DB), "")
				p.OK(failOver(p))
			})
		})
	}
}

func TestHoldersRecoverWithoutAPerson(t *testing.T) {
	for name, c := range map[string]struct {
		harm  func(p *fakecluster.Pools)
		after time.Duration
		want  string
	}{
		"lost for long":  {func(p *fakecluster.Pools) { p.PowerOff("m2") }, 16 * time.Minute, "m3"},
		"read-only pool": {func(p *fakecluster.Pools) { kinds(p); p.Locked(func() { p.Disks["m2"].FailsWrites = true }) }, time.Minute, "m3"},
		"lost pool":      {func(p *fakecluster.Pools) { p.Locked(func() { clear(p.Disks["m2"].Trees) }) }, time.Minute, "m2"},
		"bad difference": {func(p *fakecluster.Pools) { p.Locked(func() { p.Disks["m2"].RefusesDifferences = true }) }, 3 * time.Minute, "m2"},
		"cut in a copy": {func(p *fakecluster.Pools) {
			time.Sleep(time.Duration(30500-time.Now().UnixMilli()%30000) * time.Millisecond)
			before := p.Group().Holders[0].Snapshot
			p.SetCut("m2", true)
			time.Sleep(5 * time.Second)
			p.Want(p.Group().Holders[0].Snapshot, before)
			p.SetCut("m2", false)
		}, time.Minute, "m2"},
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.RunPools(t, func(p *fakecluster.Pools) {
				open(p, withFailover)
				c.harm(p)
				time.Sleep(c.after)
				if h := p.Group().Holders; len(h) != 1 || h[0].Machine != c.want || !h[0].IsCurrent() || time.Since(h[0].Time) > time.Minute {
					p.Errorf("got the holders %+v, want a fresh copy on %s", h, c.want)
				}
			})
		})
	}
}

func TestACutLinkCausesNoWholeCopy(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=2")
		p.Locked(func() { p.CutCopies = 2 })
		time.Sleep(3 * time.Minute)
		h := p.Group().Holders[0]
		p.Locked(func() { p.Want(fmt.Sprint(h.IsCurrent(), p.CutCopies, p.FullCopies), "true 0 1") })
	})
}

// rival takes the port of the shop on a machine.
func rival(machine string) string {
	return "-- rival-" + machine + ".service --\n[Service]\nExecStart=/rival\n[X-Fleet]\nPorts=80\nMachineID=" + machine + "\n"
}

func TestAHolderWithoutRoomIsReplacedSoon(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, withFailover+"\nPorts=80")
		p.Deploy(rival("m2"))
		p.Want(p.Notices(), ".*would find no machine for a fail-over: m2 has no room for db.container: port: held by rival-m2.service.*")
		time.Sleep(time.Minute)
		p.Want(holders(p), `\[m3\]`)
		p.PowerOff("m1")
		time.Sleep(2 * time.Minute)
		p.Want(p.Where(fakecluster.DB), "m3")
	})
}

func TestWithoutRoomTheStatusLeadsToTheCopyAndNotToTheBackup(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, withFailover+"\nPorts=80")
		p.EnableBackups()
		p.Deploy(rival("m2") + rival("m3"))
		time.Sleep(20 * time.Minute)
		p.Want(holders(p), `\[m2\]`) // another copy would not help
		p.PowerOff("m1")
		time.Sleep(2 * time.Minute)
		p.Want(p.Problems(), ".*rival-m2.* m2 has a copy from .* Move or unload the units that are in the way, and run: fleetctl volume failover.*")
		p.OK(p.Client.DestroyUnit(p.Context(), "rival-m2.service"))
		time.Sleep(time.Minute)
		p.Want(p.Where(fakecluster.DB), "m2")
	})
}

func TestADrainMovesDataWithCopies(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, withFailover)
		p.OK(p.Client.Drain(p.Limited(), "m1"))
		p.Want(p.Where(fakecluster.DB), "m2")
		p.OK(p.Client.Undrain(p.Limited(), "m1"))
		wantWhole(p, "m2")
		p.Want(fmt.Sprint(kinds(p), p.FullCopies), "m1:snap m2:live m2:snap1")

		p.SetBroken("m1", true)
		p.Want(p.Client.Drain(p.Limited(), "m2"), "drain of .* from m2 to m1: failed: .* on m1.*the data is back, with all writes")
		wantWhole(p, "m2")
		p.OK(p.Client.MoveVolume(p.Limited(), "rows", "m2", "m3", nil))
		wantWhole(p, "m3")
	})
}

func TestAGroupSurvivesALossInEachPhaseOfItsMove(t *testing.T) {
	phases := []record.MovePhase{record.MovePreparing, record.MoveStopping, record.MoveCopying, record.MoveStarting}
	for phase, lost := range sweep.Pairs(phases, []string{"m1", "m2"}) {
		t.Run(fmt.Sprint(phase, " ", lost), func(t *testing.T) {
			fakecluster.RunPools(t, func(p *fakecluster.Pools) {
				open(p, "Copies=2")
				_, err := p.Registry.RequestVolumeMove(p.Context(), "rows", "m1", "m2")
				p.OK(err)
				p.AwaitPhase(phase)
				p.PowerOff(lost)
				time.Sleep(time.Minute)
				p.PowerOn(lost)
				time.Sleep(time.Minute)
				wantWhole(p, map[bool]string{false: "m1", true: "m2"}[phase == record.MoveStarting])
				p.Want(p.Group().Kept, `\[\]`)
			})
		})
	}
}

// The fail-over uses a copy from before the move, so only the dead target has all rows.
func TestATargetThatDiesBeforeItsFirstStartKeepsTheData(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=3\nFailover=20s")
		p.StartDaemon("m2", false) // m1 leads
		p.SetCut("m3", true)
		time.Sleep(15 * time.Second)
		_, err := p.Registry.RequestVolumeMove(p.Context(), "rows", "m1", "m2")
		p.OK(err)
		for !p.AwaitPhase(record.MoveCopying).Done {
			time.Sleep(10 * time.Millisecond)
		}
		p.SetCut("m2", true)
		p.AwaitPhase(record.MoveStarting)
		time.Sleep(time.Second)
		p.PowerOff("m2")
		p.PowerOff("m1")
		p.SetCut("m2", false)
		p.SetCut("m3", false)
		time.Sleep(90 * time.Second)
		p.PowerOn("m1")
		p.PowerOn("m2")
		time.Sleep(2 * time.Minute)
		p.Want(fmt.Sprint(lost(p)), `[1-9]\d* 0`)
	})
}

func TestUnitsNeverStartOnAMissingOrOldPool(t *testing.T) {
	for name, want := range map[string]string{"missing": "the pool lacks its data", "old": "the pool has an old copy"} {
		t.Run(name, func(t *testing.T) {
			fakecluster.RunPools(t, func(p *fakecluster.Pools) {
				open(p, "Copies=2")
				old := map[string]*fakecluster.Tree{}
				p.Locked(func() {
					for key, t := range p.Disks["m1"].Trees {
						old[key] = t.Clone()
					}
				})
				time.Sleep(time.Minute)
				p.PowerOff("m1")
				maps.DeleteFunc(old, func(string, *fakecluster.Tree) bool { return name == "missing" })
				p.Locked(func() { p.Disks["m1"].Trees = old })
				p.PowerOn("m1")
				p.Want(p.Problems(), "volume .* is out of reach on m1: "+want+".*fleetctl volume failover.*waits for its data.*")
				p.Want(p.StartsOf(fakecluster.DB), "1")
				p.OK(failOver(p))
				p.Want(p.Problems(), ".*has failed over.*")
			})
		})
	}
}

func TestARestoredStoreDeletesNoNewerData(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=2")
		old := p.Group()
		p.OK(p.Client.MoveVolume(p.Limited(), "rows", "m1", "m2", nil))
		p.OK(p.Client.MoveVolume(p.Limited(), "rows", "m2", "m1", nil))
		p.PowerOff("m1")
		p.OK(p.Registry.UpdateVolumeGroup(p.Context(), old.ID, func(g *record.VolumeGroup) error { *g = old; return nil }))
		p.PowerOn("m1")
		time.Sleep(2 * time.Minute)
		p.Want(p.Problems(), ".*waits for its data.*")
		p.Want(p.Problems(), ".*The newest point is the kept data on m1 .*, but its origin is unknown.*")
		kept := slices.MaxFunc(p.Group().Kept, func(a, b record.KeptData) int { return a.Time.Compare(b.Time) })
		p.OK(recover(p, record.MoveRestore, record.RestoreOptions{Kept: kept.Name}))
		wantWhole(p, "m1")
	})
}

func TestBackupsFollowTheDataAndThenRest(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=2")
		p.Want(p.Notices(), `\[volume \S+ \(with \S+, \S+\) gets no backups\]`)
		p.EnableBackups()
		p.Want(p.Notices(), `\[\]`)
		first := time.Now()
		kinds(p)
		p.Locked(func() { p.IsIdle = true })
		time.Sleep(135 * time.Minute)
		count := func() (text string) {
			root, err := p.Store.Get(p.Context(), "/", kv.GetOptions{})
			p.OK(err)
			p.Locked(func() { text = fmt.Sprint(root.Index, len(p.Backups), p.Disks["m1"].Writes, p.Disks["m2"].Writes) })
			return text
		}
		before := count()
		time.Sleep(70 * time.Minute)
		p.Want(count(), before)
		p.Locked(func() {
			p.Want(len(slices.DeleteFunc(slices.Clone(p.Backups), func(b fakecluster.SavedBackup) bool { return b.Tree == nil || b.Machine != "m2" })), "2")
		})

		p.OK(recover(p, record.MoveRestore, record.RestoreOptions{At: first}))
		p.Want(kinds(p), "m1:kept m1:live m1:snap m2:snap")
		p.Want(fmt.Sprint(lost(p)), `[1-9]\d* 0`)
	})
}

func TestTheStatusNamesBackupsThatFail(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=2")
		p.Locked(func() { p.IsIdle = true })
		p.EnableBackups()
		age := func(d time.Duration) {
			back := func(b *record.Backup) { b.Time, b.Tested = b.Time.Add(-d), b.Tested.Add(-d) }
			p.OK(p.Registry.UpdateVolumeGroup(p.Context(), p.Group().ID, func(g *record.VolumeGroup) error { back(&g.Backup); return nil }))
			p.OK(p.Registry.UpdateRepository(p.Context(), func(r *record.Repository) { back(&r.Store) }))
		}
		const week = 7 * 24 * time.Hour
		p.Locked(func() { p.Garbles = true })
		age(2 * week)
		p.Want(p.Problems(), `the backup of volume \S+ fails its test: on m2: the restored files differ.*`)
		time.Sleep(11 * time.Minute)
		p.Locked(func() {
			p.Want(len(slices.DeleteFunc(slices.Clone(p.Backups), func(b fakecluster.SavedBackup) bool { return b.Tree == nil })), "2")
		})

		snapshot := p.Group().Latest
		p.Locked(func() { p.Garbles, p.Disks["m2"].Trees[snapshot].Rows["rows"] = false, nil })
		p.EnableBackups() // finds the damaged copy
		p.EnableBackups()
		p.Want(p.Notices(), `\[\]`)
		p.Locked(func() {
			p.Want(fmt.Sprint(p.Thinned, p.FullCopies, len(p.Disks["m2"].Trees[snapshot].Rows["rows"]) > 0), "4 2 true")
		})

		p.Locked(func() { p.RepoFailure, p.IsIdle = errors.New("access denied"), false })
		age(4 * time.Hour)
		time.Sleep(time.Minute)
		p.Want(p.Notices(), `.*the backup of volume \S+ fails: on m2: access denied.*the backup of the store is old.*`)
	})
}

func TestHoldersRecoverFromDamageWithoutBackups(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=3")
		p.Locked(func() { p.IsIdle = true })
		time.Sleep(2 * time.Minute)
		snapshot := p.Group().Latest
		p.Locked(func() { p.Disks["m2"].Trees[snapshot].Rows["rows"] = nil })
		time.Sleep(time.Hour)
		p.Want(holders(p), `\[m2 m3\]`)
		p.Locked(func() {
			p.Want(fmt.Sprint(p.FullCopies, len(p.Disks["m2"].Trees[snapshot].Rows["rows"]) > 0), "3 true")
		})
	})
}

func TestADifferenceThatIsUnderWayHealsNoDamagedCopy(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=2")
		time.Sleep(time.Duration(30500-time.Now().UnixMilli()%30000) * time.Millisecond)
		p.OK(p.Registry.UpdateVolumeGroup(p.Context(), p.Group().ID, func(g *record.VolumeGroup) error {
			g.Holders[0].Damaged, g.Holders[0].Filling = true, true
			return nil
		}))
		time.Sleep(time.Minute)
		h := p.Group().Holders[0]
		p.Locked(func() { p.Want(fmt.Sprint(h.Machine, " ", h.IsCurrent(), p.FullCopies), "m2 true 2") })
	})
}

func TestABadBlockOnTheSourceCostsNoCopyAndNoBackup(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=3")
		p.Locked(func() { p.IsIdle, p.Disks["m1"].HasBadBlock = true, true })
		p.EnableBackups()
		p.Want(p.Problems(), ".*fails its test: .*m1 cannot read its data: on the source: input/output error.*")
		p.Want(fmt.Sprint(holders(p), p.FullCopies, p.Group().Backup.Time.IsZero()), `\[m2 m3\] 2 false`)
	})
}

func TestARestoreTellsVolumesWithOneNameApart(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.Locked(func() { p.IsIdle = true })
		const file = "[Container]\nImage=db\nVolume=rows:/rows\n[X-Fleet]\nCopies=1\nUntie=rows\nMachineID="
		p.Deploy("-- a.container --\n" + file + "m1\n-- b.container --\n" + file + "m2\n")
		for i, id := range []string{"m1", "m2"} {
			p.Locked(func() { t := p.Disks[id].At("rows"); t.Rows["rows"], t.Version = []int{i}, t.Version+1 })
		}
		p.EnableBackups()
		for i, id := range []string{"m1", "m2"} {
			_, err := p.Client.RecoverVolume(p.Limited(), record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: id}, nil)
			p.OK(err)
			p.Locked(func() { p.Want(p.Disks[id].At("rows").Rows["rows"][0], fmt.Sprint(i)) })
		}
	})
}

func TestTheNextTryTakesAnotherTarget(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=3\nFailover=1min")
		p.SetBroken("m2", true)
		p.Want(p.Client.Drain(p.Limited(), "m1"), ".*to m2: failed.*")
		p.OK(p.Client.Drain(p.Limited(), "m1"))
		p.OK(p.Client.Undrain(p.Limited(), "m1"))
		p.SetBroken("m2", false)
		wantWhole(p, "m3")

		kinds(p)
		p.PowerOff("m3")
		p.Locked(func() { p.Disks["m1"].FailsWrites = true })
		time.Sleep(2 * time.Minute)
		p.Want(p.Where(fakecluster.DB), "m2")
	})
}

func TestAForgottenVolumeKeepsItsLastRows(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		p.Deploy("-- db.container --\n[Container]\nImage=db\nVolume=rows:/rows\n[X-Model]\nStopTime=9s\n[X-Fleet]\nCopies=1\nMachineID=m1\n")
		p.OK(p.Client.DestroyUnit(p.Context(), fakecluster.DB))
		p.OK(p.Client.ForgetVolume(p.Context(), "rows", "m1"))
		time.Sleep(time.Minute)
		kept := p.Groups()[0].Kept
		p.Locked(func() {
			p.Want(len(p.Disks["m1"].Trees[kept[0].Snapshot].Rows["rows"]), fmt.Sprint(len(p.Rows["rows"])))
		})
	})
}

func TestTheStatusTellsThatACopyIsFromBeforeARestore(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, withFailover)
		p.EnableBackups()
		go recover(p, record.MoveRestore, record.RestoreOptions{})
		p.AwaitPhase(record.MoveStarting)
		time.Sleep(time.Second)
		p.PowerOff("m1")
		time.Sleep(5 * time.Minute)
		p.Want(p.Problems(), "(?s).*the last backup: fleetctl volume restore.*from before the last restore.*")
	})
}

func TestALostGroupReturnsFromItsBackup(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		open(p, "Copies=1")
		p.EnableBackups()
		p.PowerOff("m1")
		p.Want(p.Problems(), ".*go on with the last backup: fleetctl volume restore.*")
		p.Want(recover(p, record.MoveRestore, record.RestoreOptions{At: time.Unix(1, 0)}), ".*the oldest backup is from .*")
		p.OK(recover(p, record.MoveRestore, record.RestoreOptions{}))
		p.PowerOn("m1")
		p.Want(kinds(p), "m1:kept m2:live m2:snap")
		p.Want(fmt.Sprint(lost(p)), `\d+ 0`)
	})
}
