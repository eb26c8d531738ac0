package deploy_test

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

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/data/copies"
	"github.com/strakeproject/strake/schedule/record"
)

const withFailover = "Copies=2\nFailover=1min"

// shopWith is a database with some options, and a tied service with data of its own.
func shopWith(options string) string {
	return dbOnM1 + options + "\n" + appOfDB + "[Service]\nStateDirectory=app\n[X-Fleet]\nPin=first\nPrefer=hostname=m1\n"
}

// open starts the shop on m1. Its copy is on m2.
func (p *pools) open(options string) {
	p.Helper()
	p.deploy(shopWith(options))
	time.Sleep(80 * time.Second)
}

func (p *pools) groups() record.VolumeGroups {
	all, err := p.reg.VolumeGroups(p.Context())
	p.ok(err)
	return all
}

func (p *pools) group() record.VolumeGroup {
	all := p.groups()
	return all[slices.IndexFunc(all, func(g record.VolumeGroup) bool { return g.Has("rows") })]
}

// holders returns the machines with a current copy.
func (p *pools) holders() (ids []string) {
	for _, h := range p.group().Holders {
		if h.IsCurrent() {
			ids = append(ids, h.Machine)
		}
	}
	return ids
}

// lost counts the acknowledged rows that the database lacks, and those that no kept data has, either.
func (p *pools) lost() (live, forGood int) {
	p.Helper()
	on, groups := p.where(db), p.groups()
	if len(on) != len("m1") {
		p.Fatalf("the database works on %q: %s", on, p.problems())
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for volume, rows := range p.rows {
		has := func(t *tree, row int) bool { _, ok := slices.BinarySearch(t.Rows[volume], row); return ok }
		rows = slices.DeleteFunc(slices.Clone(rows), func(row int) bool { return has(p.disks[on].at(volume), row) })
		live = max(live, len(rows))
		for _, g := range groups {
			for _, k := range g.Kept {
				if t := p.disks[k.Machine].trees[k.Snapshot]; t != nil {
					rows = slices.DeleteFunc(rows, func(row int) bool { return has(t, row) })
				}
			}
		}
		forGood += len(rows)
	}
	return live, forGood
}

// wantWhole requires that the shop works on a machine with all its rows, and that nothing needs attention.
func (p *pools) wantWhole(on string) {
	p.Helper()
	p.want(p.problems(), "")
	p.want(p.where(db)+" "+p.where("app.service"), on+" "+on)
	p.want(fmt.Sprint(p.lost()), "0 0")
}

func (p *pools) recover(cause record.MoveCause, o record.RestoreOptions) error {
	_, err := p.client.RecoverVolume(p.limited(), record.Recovery{Cause: cause, Volume: "rows", From: p.group().Machine, RestoreOptions: o}, nil)
	return err
}

func (p *pools) failOver() error { return p.recover(record.MoveFailover, record.RestoreOptions{}) }

func (p *pools) forgetKept() {
	for _, g := range p.groups() {
		for _, k := range g.Kept {
			p.ok(p.client.ForgetKept(p.Context(), k.Name))
		}
	}
}

// kinds returns the kinds of the subvolumes on all machines, after the sweeps.
func (p *pools) kinds() string {
	p.locked(func() { p.isIdle = true })
	defer p.locked(func() { p.isIdle = false })
	time.Sleep(100 * time.Second)
	var all []string
	for _, id := range []string{"m1", "m2", "m3"} {
		names, _ := p.disks[id].List(p.Context())
		for _, name := range names {
			all = append(all, id+":"+name[11:15])
		}
	}
	return strings.Join(all, " ")
}

func (p *pools) enableBackups() {
	p.ok(p.reg.SetSecret(p.Context(), copies.SecretName, []byte("{}")))
	p.ok(p.reg.UpdateRepository(p.Context(), func(r *record.Repository) {
		r.Address = "there"
		r.KeyFetched = true
		r.Round++
	}))
	time.Sleep(10 * time.Second)
}

func TestANewGroupStartsOnceAndInThePool(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open(withFailover)
		p.wantWhole("m1")
		p.want(p.countStarts(), `map\[app.service:1 db.container:1\]`)
		p.want(fmt.Sprint(len(p.groups()), len(p.group().Volumes), p.holders()), `1 3 \[m2\]`)
		p.want(p.kinds(), "m1:live m1:snap m2:snap")
		u, err := p.reg.Unit(p.Context(), db)
		if p.ok(err); !u.IsSupplied("m2") {
			p.Errorf("the holder lacks the image: %v", u.Stored.Supplies)
		}
	})
}

func TestDataEntersAndLeavesThePoolWithAllRows(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("")
		p.locked(func() { p.disks["m1"].isFull = true })
		_, err := p.apply(files(shopWith("Copies=1")), deploy.PlanOptions{})
		p.want(fmt.Sprint(err, p.startsOf(db)), ".*no space left on device 1")

		p.locked(func() { p.disks["m1"].isFull, p.copyTime = false, 150*time.Second }) // longer than a start may take
		p.deploy(shopWith("Copies=1"))
		p.locked(func() { p.copyTime = time.Second })
		folder, err := deploy.Read(files(shopWith("")))
		p.ok(err)
		plan, err := deploy.NewPlan(p.Context(), p.client, folder, deploy.PlanOptions{})
		p.ok(err)
		p.want(plan.Warnings, ".*the unit loses Copies=, so its volumes leave the pool.*")
		for _, options := range []string{withFailover, "Copies=3", ""} {
			p.open(options)
			p.wantWhole("m1")
		}
		p.forgetKept()
		p.want(p.kinds(), "")
	})
}

const wiki = "-- wiki.container --\n[Container]\nImage=db\nVolume=pages:/p\n[X-Fleet]\nCopies=1\nPrefer=hostname=m1\n"

func TestDataOnItsWayFailsNoRollout(t *testing.T) {
	for seed := range uint64(6) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			simulatePools(t, func(p *pools) {
				p.locked(func() { p.pauses = rand.New(rand.NewPCG(seed, 2)) })
				plain, pooled := shopWith(""), shopWith("Copies=1")
				for _, text := range []string{pooled, plain, pooled, plain, pooled + wiki, pooled + wiki + "[Unit]\nRequires=db.service\n"} {
					p.deploy(text)
					time.Sleep(20 * time.Second)
					p.wantWhole("m1")
				}
			})
		})
	}
}

func TestAUnitJoinsTwoGroups(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.deploy(shopWith(withFailover) + wiki)
		p.want(len(p.groups()), "2")
		p.deploy(shopWith(withFailover) + wiki + "[Unit]\nRequires=db.service\n")
		p.wantWhole("m1")
		p.ok(p.client.Drain(p.limited(), "m1"))
		p.wantWhole(p.where("wiki.container"))
		p.want(fmt.Sprint(len(p.group().Volumes), p.group().Failover), "4 1m0s")
	})
}

func TestAFormerUserOfTwoGroupsBlocksNoFailover(t *testing.T) {
	simulatePools(t, func(p *pools) {
		const wiki = "-- wiki.container --\n[Container]\nImage=db\nVolume=pages:/p\n[X-Fleet]\nPrefer=hostname=m1\n"
		p.locked(func() { p.isIdle = true })
		p.deploy(shopWith("") + wiki + "-- job.container --\n[Container]\nImage=db\nVolume=pages:/p\nVolume=rows:/r\n")
		p.ok(p.client.DestroyUnit(p.Context(), "job.container"))
		p.open(withFailover)
		p.locked(func() { p.isIdle = false })
		time.Sleep(time.Minute)
		p.powerOff("m1")
		time.Sleep(90 * time.Second)
		p.want(p.where(db), "m2")

		p.powerOn("m1")
		time.Sleep(time.Minute)
		p.ok(p.recover(record.MoveRestore, record.RestoreOptions{Kept: p.group().Kept[1].Name})) // the first is from before Copies=
		p.want(p.where(db)+p.problems(), "m1")
	})
}

func TestTheCopiesOutliveTheirUnits(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open(withFailover)
		p.ok(p.client.DestroyUnit(p.Context(), db))
		p.want(p.kinds(), "m1:live m1:snap m2:snap")
		p.open(withFailover)
		p.wantWhole("m1")
	})
}

func TestAMachineThatIsBackInTimeLosesNothing(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open(withFailover)
		p.powerOff("m1")
		p.want(p.problems(), "volume .* fails over to m2 at about .*, because it is out of reach on m1: the machine is down .*volume failover.*")
		p.powerOn("m1")
		time.Sleep(2 * time.Minute)
		p.wantWhole("m1")
	})
}

func TestTheStatusTellsTheTimeOfAFailOver(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open(withFailover)
		source := p.group().Machine
		p.powerOff(source)
		defer p.powerOn(source)
		_, rest, _ := strings.Cut(p.problems(), " at about ")
		text, _, _ := strings.Cut(rest, " UTC")
		announced, err := time.Parse(time.DateTime, text)
		p.ok(err)
		time.Sleep(time.Until(announced) - 5*time.Second)
		p.want(p.group().Machine, source)
		time.Sleep(15 * time.Second)
		p.want(p.group().Machine, "m2")
	})
}

func TestTheTimeOfAFailOverCountsEarlierAbsences(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=2\nFailover=5min")
		p.powerOff("m1")
		time.Sleep(3 * time.Minute)
		p.powerOn("m1")
		time.Sleep(30 * time.Second)
		p.powerOff("m1")
		defer p.powerOn("m1")
		_, rest, _ := strings.Cut(p.problems(), " at about ")
		text, _, _ := strings.Cut(rest, " UTC")
		announced, err := time.Parse(time.DateTime, text)
		p.ok(err)
		time.Sleep(time.Until(announced) - 11*time.Second)
		p.want(p.group().Machine, "m1")
		time.Sleep(21 * time.Second)
		p.want(p.group().Machine, "m2")
	})
}

func TestAGroupFailsOverAndKeepsTheUnsentRows(t *testing.T) {
	faults := map[string]func(p *pools, on bool){
		"power": func(p *pools, on bool) { map[bool]func(string){true: p.powerOff, false: p.powerOn}[on]("m1") },
		"link":  func(p *pools, on bool) { p.setCut("m1", on) },
		"pool":  func(p *pools, on bool) { p.locked(func() { p.disks["m1"].failsWrites = on }) },
		"daemon": func(p *pools, on bool) {
			if p.daemons["m1"](); !on {
				p.powerOn("m1")
			}
		},
	}
	for name, fault := range faults {
		t.Run(name, func(t *testing.T) {
			simulatePools(t, func(p *pools) {
				p.open(withFailover)
				time.Sleep(time.Duration(50-time.Now().Second()%30) * time.Second) // 20 s after a snapshot
				fault(p, true)
				time.Sleep(90 * time.Second)
				if lost, _ := p.lost(); p.where(db) != "m2" || lost == 0 || lost > 60 {
					p.Errorf("got the database on %q without %d rows, want m2 and 1 to 60", p.where(db), lost)
				}
				p.want(p.problems(), `volume \S+ has failed over at .*: it lacks what was written on m1 after 2000-01-01 00:0\d:[03]0 UTC.*`)
				fault(p, false)
				time.Sleep(2 * time.Minute)
				p.want(fmt.Sprint(p.lost()), `\d+ 0`)
				p.want(p.problems(), ".*has failed over.*--kept.*")
				p.forgetKept()
				p.want(p.kinds()+p.problems(), "m2:live m2:snap m3:snap")
			})
		})
	}
}

// A timer that came before its job would not start.
func TestAFailoverPlacesItsUnitsTogether(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.deploy(dbOnM1 + withFailover + "\n-- dump.timer --\n[Timer]\nOnCalendar=daily\n[X-Model]\nLoads=dump.container\n" +
			"-- dump.container --\n[Container]\nImage=db\nVolume=rows:/rows\nVolume=/srv/wal:/wal\n[Service]\nType=oneshot\n")
		time.Sleep(time.Minute)
		p.slowVolumes.Store(true)
		p.powerOff(p.where(db))
		p.want(p.problems(), ".*out of reach.*")
		for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
			o, err := p.reg.Overview(p.Context())
			p.ok(err)
			if job, timer := o.Units[1], o.Units[2]; !timer.Stored.InBatch && timer.Machine != job.Machine {
				p.Fatalf("%s is on %q, and %s on %q", timer.Name, timer.Machine, job.Name, job.Machine)
			}
		}
		p.want(p.where("dump.timer"), p.group().Machine)
	})
}

func TestAReturningMachineGetsOnlyTheDifference(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open(withFailover + "\nRequire=hostname!=m3")
		p.ok(p.machines["m1"].agent.PreparePowerOff(p.limited())) // it sends the last rows
		p.powerOff("m1")
		time.Sleep(3 * time.Minute)
		p.powerOn("m1")
		p.wantWhole("m2")
		p.want(fmt.Sprint(p.holders(), p.kinds(), p.fullCopies), `\[m1\]m1:snap m2:live m2:snap1`)
	})
}

func TestWithoutFailoverTheUnitsWaitForACommand(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=2")
		p.want(p.failOver(), ".*m1 is up, and has the data.*")
		p.daemons["m1"]()
		time.Sleep(3 * time.Minute)
		p.want(p.problems(), ".*go on with the copy from .*: fleetctl volume failover .*")
		p.want(p.client.AcceptVolume(p.Context(), "rows", "m1", "m1"), ".*is in the pool of m1.*")
		p.want(p.failOver(), ".*the old machine still answers.*")
		p.powerOff("m1")
		p.want(p.client.AcceptVolume(p.Context(), "rows", "m1", "m2"), ".*use fleetctl volume failover.*")
		p.ok(p.failOver())

		p.setCut("m1", true)
		p.powerOn("m1") // alone, it must start nothing
		time.Sleep(time.Minute)
		p.setCut("m1", false)
		time.Sleep(time.Minute)
		p.want(fmt.Sprint(p.lost()), `\d+ 0`)
	})
}

func TestAGroupWithOneCopyStartsWithoutAQuorum(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=1")
		p.powerOff("m1")
		p.setCut("m1", true)
		p.powerOn("m1")
		time.Sleep(time.Minute)
		p.want(p.startsOf(db), "2")
		p.setCut("m1", false)
		p.wantWhole("m1")
	})
}

func TestACopyThatIsBehindIsNamedAndNotUsed(t *testing.T) {
	for name, c := range map[string]struct {
		harm func(p *pools)
		want string
	}{
		"full holder": {func(p *pools) { p.disks["m2"].isFull = true }, "the copy of volume .* on m2 is behind: .*no space left.*"},
		"slow link":   {func(p *pools) { p.copyTime = 4 * time.Minute }, ".*is behind: .*too slow.*"},
		"hung source": {func(p *pools) { p.disks["m1"].isStalled = true }, ".*gets no new copies and backups: the pool is busy.*"},
	} {
		t.Run(name, func(t *testing.T) {
			simulatePools(t, func(p *pools) {
				p.open(withFailover)
				p.locked(func() { c.harm(p) })
				time.Sleep(130 * time.Second)
				p.want(p.problems(), c.want)
				overview := func(ctx context.Context) (record.Overview, error) {
					o, err := p.reg.Overview(ctx)
					return o.Overview, err
				}
				p.want((&api.RebootGuard{Overview: overview}).Admit(p.Context(), "m3", nil), ".* on m2 is not current")
				p.powerOff("m1")
				time.Sleep(3 * time.Minute)
				p.want(p.where(db), "")
				p.ok(p.failOver())
			})
		})
	}
}

func TestHoldersRecoverWithoutAPerson(t *testing.T) {
	for name, c := range map[string]struct {
		harm  func(p *pools)
		after time.Duration
		want  string
	}{
		"lost for long":  {func(p *pools) { p.powerOff("m2") }, 16 * time.Minute, "m3"},
		"read-only pool": {func(p *pools) { p.kinds(); p.locked(func() { p.disks["m2"].failsWrites = true }) }, time.Minute, "m3"},
		"lost pool":      {func(p *pools) { p.locked(func() { clear(p.disks["m2"].trees) }) }, time.Minute, "m2"},
		"bad difference": {func(p *pools) { p.locked(func() { p.disks["m2"].refusesDifferences = true }) }, 3 * time.Minute, "m2"},
		"cut in a copy": {func(p *pools) {
			time.Sleep(time.Duration(30500-time.Now().UnixMilli()%30000) * time.Millisecond)
			before := p.group().Holders[0].Snapshot
			p.setCut("m2", true)
			time.Sleep(5 * time.Second)
			p.want(p.group().Holders[0].Snapshot, before)
			p.setCut("m2", false)
		}, time.Minute, "m2"},
	} {
		t.Run(name, func(t *testing.T) {
			simulatePools(t, func(p *pools) {
				p.open(withFailover)
				c.harm(p)
				time.Sleep(c.after)
				if h := p.group().Holders; len(h) != 1 || h[0].Machine != c.want || !h[0].IsCurrent() || time.Since(h[0].Time) > time.Minute {
					p.Errorf("got the holders %+v, want a fresh copy on %s", h, c.want)
				}
			})
		})
	}
}

func TestACutLinkCausesNoWholeCopy(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=2")
		p.locked(func() { p.cutCopies = 2 })
		time.Sleep(3 * time.Minute)
		h := p.group().Holders[0]
		p.locked(func() { p.want(fmt.Sprint(h.IsCurrent(), p.cutCopies, p.fullCopies), "true 0 1") })
	})
}

// rival takes the port of the shop on a machine.
func rival(machine string) string {
	return "-- rival-" + machine + ".service --\n[Service]\nExecStart=/rival\n[X-Fleet]\nPorts=80\nMachineID=" + machine + "\n"
}

func TestAHolderWithoutRoomIsReplacedSoon(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open(withFailover + "\nPorts=80")
		p.deploy(rival("m2"))
		p.want(p.notices(), ".*would find no machine for a fail-over: m2 has no room for db.container: port: held by rival-m2.service.*")
		time.Sleep(time.Minute)
		p.want(p.holders(), `\[m3\]`)
		p.powerOff("m1")
		time.Sleep(2 * time.Minute)
		p.want(p.where(db), "m3")
	})
}

func TestWithoutRoomTheStatusLeadsToTheCopyAndNotToTheBackup(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open(withFailover + "\nPorts=80")
		p.enableBackups()
		p.deploy(rival("m2") + rival("m3"))
		time.Sleep(20 * time.Minute)
		p.want(p.holders(), `\[m2\]`) // another copy would not help
		p.powerOff("m1")
		time.Sleep(2 * time.Minute)
		p.want(p.problems(), ".*rival-m2.* m2 has a copy from .* Move or unload the units that are in the way, and run: fleetctl volume failover.*")
		p.ok(p.client.DestroyUnit(p.Context(), "rival-m2.service"))
		time.Sleep(time.Minute)
		p.want(p.where(db), "m2")
	})
}

func TestADrainMovesDataWithCopies(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open(withFailover)
		p.ok(p.client.Drain(p.limited(), "m1"))
		p.want(p.where(db), "m2")
		p.ok(p.client.Undrain(p.limited(), "m1"))
		p.wantWhole("m2")
		p.want(fmt.Sprint(p.kinds(), p.fullCopies), "m1:snap m2:live m2:snap1")

		p.setBroken("m1", true)
		p.want(p.client.Drain(p.limited(), "m2"), "drain of .* from m2 to m1: failed: .* on m1.*the data is back, with all writes")
		p.wantWhole("m2")
		p.ok(p.client.MoveVolume(p.limited(), "rows", "m2", "m3", nil))
		p.wantWhole("m3")
	})
}

func TestAGroupSurvivesALossInEachPhaseOfItsMove(t *testing.T) {
	for _, phase := range []record.MovePhase{record.MovePreparing, record.MoveStopping, record.MoveCopying, record.MoveStarting} {
		for _, lost := range []string{"m1", "m2"} {
			t.Run(fmt.Sprint(phase, " ", lost), func(t *testing.T) {
				simulatePools(t, func(p *pools) {
					p.open("Copies=2")
					_, err := p.reg.RequestVolumeMove(p.Context(), "rows", "m1", "m2")
					p.ok(err)
					p.awaitPhase(phase)
					p.powerOff(lost)
					time.Sleep(time.Minute)
					p.powerOn(lost)
					time.Sleep(time.Minute)
					p.wantWhole(map[bool]string{false: "m1", true: "m2"}[phase == record.MoveStarting])
					p.want(p.group().Kept, `\[\]`)
				})
			})
		}
	}
}

// The fail-over uses a copy from before the move, so only the dead target has all rows.
func TestATargetThatDiesBeforeItsFirstStartKeepsTheData(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=3\nFailover=20s")
		p.startDaemon("m2", false) // m1 leads
		p.setCut("m3", true)
		time.Sleep(15 * time.Second)
		_, err := p.reg.RequestVolumeMove(p.Context(), "rows", "m1", "m2")
		p.ok(err)
		for !p.awaitPhase(record.MoveCopying).Done {
			time.Sleep(10 * time.Millisecond)
		}
		p.setCut("m2", true)
		p.awaitPhase(record.MoveStarting)
		time.Sleep(time.Second)
		p.powerOff("m2")
		p.powerOff("m1")
		p.setCut("m2", false)
		p.setCut("m3", false)
		time.Sleep(90 * time.Second)
		p.powerOn("m1")
		p.powerOn("m2")
		time.Sleep(2 * time.Minute)
		p.want(fmt.Sprint(p.lost()), `[1-9]\d* 0`)
	})
}

func TestUnitsNeverStartOnAMissingOrOldPool(t *testing.T) {
	for name, want := range map[string]string{"missing": "the pool lacks its data", "old": "the pool has an old copy"} {
		t.Run(name, func(t *testing.T) {
			simulatePools(t, func(p *pools) {
				p.open("Copies=2")
				old := map[string]*tree{}
				p.locked(func() {
					for key, t := range p.disks["m1"].trees {
						old[key] = t.clone()
					}
				})
				time.Sleep(time.Minute)
				p.powerOff("m1")
				maps.DeleteFunc(old, func(string, *tree) bool { return name == "missing" })
				p.locked(func() { p.disks["m1"].trees = old })
				p.powerOn("m1")
				p.want(p.problems(), "volume .* is out of reach on m1: "+want+".*fleetctl volume failover.*waits for its data.*")
				p.want(p.startsOf(db), "1")
				p.ok(p.failOver())
				p.want(p.problems(), ".*has failed over.*")
			})
		})
	}
}

func TestARestoredStoreDeletesNoNewerData(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=2")
		old := p.group()
		p.ok(p.client.MoveVolume(p.limited(), "rows", "m1", "m2", nil))
		p.ok(p.client.MoveVolume(p.limited(), "rows", "m2", "m1", nil))
		p.powerOff("m1")
		p.ok(p.reg.UpdateVolumeGroup(p.Context(), old.ID, func(g *record.VolumeGroup) error { *g = old; return nil }))
		p.powerOn("m1")
		time.Sleep(2 * time.Minute)
		p.want(p.problems(), ".*waits for its data.*")
		p.want(p.problems(), ".*The newest point is the kept data on m1 .*, but its origin is unknown.*")
		kept := slices.MaxFunc(p.group().Kept, func(a, b record.KeptData) int { return a.Time.Compare(b.Time) })
		p.ok(p.recover(record.MoveRestore, record.RestoreOptions{Kept: kept.Name}))
		p.wantWhole("m1")
	})
}

func TestBackupsFollowTheDataAndThenRest(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=2")
		p.want(p.notices(), `\[volume \S+ \(with \S+, \S+\) gets no backups\]`)
		p.enableBackups()
		p.want(p.notices(), `\[\]`)
		first := time.Now()
		p.kinds()
		p.locked(func() { p.isIdle = true })
		time.Sleep(135 * time.Minute)
		count := func() (text string) {
			root, err := p.store.Get(p.Context(), "/", kv.GetOptions{})
			p.ok(err)
			p.locked(func() { text = fmt.Sprint(root.Index, len(p.backups), p.disks["m1"].writes, p.disks["m2"].writes) })
			return text
		}
		before := count()
		time.Sleep(70 * time.Minute)
		p.want(count(), before)
		p.locked(func() {
			p.want(len(slices.DeleteFunc(slices.Clone(p.backups), func(b savedBackup) bool { return b.tree == nil || b.machine != "m2" })), "2")
		})

		p.ok(p.recover(record.MoveRestore, record.RestoreOptions{At: first}))
		p.want(p.kinds(), "m1:kept m1:live m1:snap m2:snap")
		p.want(fmt.Sprint(p.lost()), `[1-9]\d* 0`)
	})
}

func TestTheStatusNamesBackupsThatFail(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=2")
		p.locked(func() { p.isIdle = true })
		p.enableBackups()
		age := func(d time.Duration) {
			back := func(b *record.Backup) { b.Time, b.Tested = b.Time.Add(-d), b.Tested.Add(-d) }
			p.ok(p.reg.UpdateVolumeGroup(p.Context(), p.group().ID, func(g *record.VolumeGroup) error { back(&g.Backup); return nil }))
			p.ok(p.reg.UpdateRepository(p.Context(), func(r *record.Repository) { back(&r.Store) }))
		}
		const week = 7 * 24 * time.Hour
		p.locked(func() { p.garbles = true })
		age(2 * week)
		p.want(p.problems(), `the backup of volume \S+ fails its test: on m2: the restored files differ.*`)
		time.Sleep(11 * time.Minute)
		p.locked(func() {
			p.want(len(slices.DeleteFunc(slices.Clone(p.backups), func(b savedBackup) bool { return b.tree == nil })), "2")
		})

		snapshot := p.group().Latest
		p.locked(func() { p.garbles, p.disks["m2"].trees[snapshot].Rows["rows"] = false, nil })
		p.enableBackups() // finds the damaged copy
		p.enableBackups()
		p.want(p.notices(), `\[\]`)
		p.locked(func() {
			p.want(fmt.Sprint(p.thinned, p.fullCopies, len(p.disks["m2"].trees[snapshot].Rows["rows"]) > 0), "4 2 true")
		})

		p.locked(func() { p.repoFailure, p.isIdle = errors.New("access denied"), false })
		age(4 * time.Hour)
		time.Sleep(time.Minute)
		p.want(p.notices(), `.*the backup of volume \S+ fails: on m2: access denied.*the backup of the store is old.*`)
	})
}

func TestHoldersRecoverFromDamageWithoutBackups(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=3")
		p.locked(func() { p.isIdle = true })
		time.Sleep(2 * time.Minute)
		snapshot := p.group().Latest
		p.locked(func() { p.disks["m2"].trees[snapshot].Rows["rows"] = nil })
		time.Sleep(time.Hour)
		p.want(p.holders(), `\[m2 m3\]`)
		p.locked(func() {
			p.want(fmt.Sprint(p.fullCopies, len(p.disks["m2"].trees[snapshot].Rows["rows"]) > 0), "3 true")
		})
	})
}

func TestADifferenceThatIsUnderWayHealsNoDamagedCopy(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=2")
		time.Sleep(time.Duration(30500-time.Now().UnixMilli()%30000) * time.Millisecond)
		p.ok(p.reg.UpdateVolumeGroup(p.Context(), p.group().ID, func(g *record.VolumeGroup) error {
			g.Holders[0].Damaged, g.Holders[0].Filling = true, true
			return nil
		}))
		time.Sleep(time.Minute)
		h := p.group().Holders[0]
		p.locked(func() { p.want(fmt.Sprint(h.Machine, " ", h.IsCurrent(), p.fullCopies), "m2 true 2") })
	})
}

func TestABadBlockOnTheSourceCostsNoCopyAndNoBackup(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=3")
		p.locked(func() { p.isIdle, p.disks["m1"].hasBadBlock = true, true })
		p.enableBackups()
		p.want(p.problems(), ".*fails its test: .*m1 cannot read its data: on the source: input/output error.*")
		p.want(fmt.Sprint(p.holders(), p.fullCopies, p.group().Backup.Time.IsZero()), `\[m2 m3\] 2 false`)
	})
}

func TestARestoreTellsVolumesWithOneNameApart(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.locked(func() { p.isIdle = true })
		const file = "[Container]\nImage=db\nVolume=rows:/rows\n[X-Fleet]\nCopies=1\nUntie=rows\nMachineID="
		p.deploy("-- a.container --\n" + file + "m1\n-- b.container --\n" + file + "m2\n")
		for i, id := range []string{"m1", "m2"} {
			p.locked(func() { t := p.disks[id].at("rows"); t.Rows["rows"], t.Version = []int{i}, t.Version+1 })
		}
		p.enableBackups()
		for i, id := range []string{"m1", "m2"} {
			_, err := p.client.RecoverVolume(p.limited(), record.Recovery{Cause: record.MoveRestore, Volume: "rows", From: id}, nil)
			p.ok(err)
			p.locked(func() { p.want(p.disks[id].at("rows").Rows["rows"][0], fmt.Sprint(i)) })
		}
	})
}

func TestTheNextTryTakesAnotherTarget(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=3\nFailover=1min")
		p.setBroken("m2", true)
		p.want(p.client.Drain(p.limited(), "m1"), ".*to m2: failed.*")
		p.ok(p.client.Drain(p.limited(), "m1"))
		p.ok(p.client.Undrain(p.limited(), "m1"))
		p.setBroken("m2", false)
		p.wantWhole("m3")

		p.kinds()
		p.powerOff("m3")
		p.locked(func() { p.disks["m1"].failsWrites = true })
		time.Sleep(2 * time.Minute)
		p.want(p.where(db), "m2")
	})
}

func TestAForgottenVolumeKeepsItsLastRows(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.deploy("-- db.container --\n[Container]\nImage=db\nVolume=rows:/rows\n[X-Model]\nStopTime=9s\n[X-Fleet]\nCopies=1\nMachineID=m1\n")
		p.ok(p.client.DestroyUnit(p.Context(), db))
		p.ok(p.client.ForgetVolume(p.Context(), "rows", "m1"))
		time.Sleep(time.Minute)
		kept := p.groups()[0].Kept
		p.locked(func() {
			p.want(len(p.disks["m1"].trees[kept[0].Snapshot].Rows["rows"]), fmt.Sprint(len(p.rows["rows"])))
		})
	})
}

func TestTheStatusTellsThatACopyIsFromBeforeARestore(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open(withFailover)
		p.enableBackups()
		go p.recover(record.MoveRestore, record.RestoreOptions{})
		p.awaitPhase(record.MoveStarting)
		time.Sleep(time.Second)
		p.powerOff("m1")
		time.Sleep(5 * time.Minute)
		p.want(p.problems(), "(?s).*the last backup: fleetctl volume restore.*from before the last restore.*")
	})
}

func TestALostGroupReturnsFromItsBackup(t *testing.T) {
	simulatePools(t, func(p *pools) {
		p.open("Copies=1")
		p.enableBackups()
		p.powerOff("m1")
		p.want(p.problems(), ".*go on with the last backup: fleetctl volume restore.*")
		p.want(p.recover(record.MoveRestore, record.RestoreOptions{At: time.Unix(1, 0)}), ".*the oldest backup is from .*")
		p.ok(p.recover(record.MoveRestore, record.RestoreOptions{}))
		p.powerOn("m1")
		p.want(p.kinds(), "m1:kept m2:live m2:snap")
		p.want(fmt.Sprint(p.lost()), `\d+ 0`)
	})
}
