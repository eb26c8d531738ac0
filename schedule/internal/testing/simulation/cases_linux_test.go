package simulation

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

// This file has single rounds of the simulation. Its checks judge them, so a case adds only what is special.

const firstShopImage = "docker.io/library/app1:latest-v1"

// simulateCase runs a test on three machines, whose leader is not the source.
func simulateCase(t *testing.T, copies int, test func(*simulation)) {
	chosen := plan{size: 3}
	if copies > 1 {
		chosen = plan{size: 3, copies: copies, failover: 30 * time.Second}
	}
	simulatePlan(t, chosen, rand.New(rand.NewPCG(1, 1)), func(s *simulation) {
		for s.cast()["leader"] == s.cast()["source"] {
			s.PowerOn(s.cast()["leader"])
			time.Sleep(5 * time.Second)
		}
		test(s)
	})
}

func hit(name, role string, p phase, duration time.Duration) strike {
	return strike{fault: faultNamed(name), role: role, phase: p, blow: blow{duration: duration}}
}

func TestADrainWhoseTargetDiesFailsOverToTheDrainedMachine(t *testing.T) {
	simulateCase(t, 2, func(s *simulation) {
		source := s.shopGroup().Machine
		k := hit("isolation", "target", "data move starting", 5*time.Minute)
		k.delay = time.Second
		s.play(round{s.drainSource(), []strike{k}})
		s.Want(s.DataEvents(), ".*fail-over of volume shop_rows: "+source+" goes on.*")
	})
}

func TestAFlappingSourceFailsOver(t *testing.T) {
	for _, away := range []int{13, 17, 22, 26} {
		t.Run(fmt.Sprint(away, "s"), func(t *testing.T) {
			simulateCase(t, 2, func(s *simulation) {
				source := s.shopGroup().Machine
				k := hit("flapping", "source", anyTime, 4*time.Minute)
				k.variant = away - 12
				s.play(round{s.wait(), []strike{k}})
				s.Want(s.shopGroup().Machine == source, "false")
			})
		})
	}
}

func TestABadLinkFailsNoGoodRelease(t *testing.T) {
	for _, k := range []strike{
		hit("cut link", "leader", standIn, 3*time.Minute),
		hit("one-way link", "source", standIn, 3*time.Minute),
		hit("one-way link", "source", releasePending, 3*time.Minute),
	} {
		t.Run(k.name+" in "+string(k.phase), func(t *testing.T) {
			simulateCase(t, 2, func(s *simulation) {
				s.play(round{s.deployGood(), []strike{k}})
				s.Want(s.running, "2")
			})
		})
	}
}

func TestAHolderMendsItsImagesBeforeItNeedsThem(t *testing.T) {
	simulateCase(t, 2, func(s *simulation) {
		holder := s.cast()["target"]
		s.play(round{s.wait(), []strike{hit("damaged image", "target", anyTime, time.Second)}})
		s.Locked(func() {
			_, hasImage := s.Local[holder][firstShopImage]
			s.Want(fmt.Sprint(hasImage, s.Damaged[[2]string{holder, firstShopImage}]), "true false")
		})
	})
}

func TestAUnitThatFailsMendsItsImage(t *testing.T) {
	simulateCase(t, 2, func(s *simulation) {
		source := s.shopGroup().Machine
		time.Sleep(5 * time.Minute)
		s.Locked(func() { s.Damaged[[2]string{source, firstShopImage}] = true })
		time.Sleep(5 * time.Second)
		s.play(round{command: s.wait()})
		s.Locked(func() { s.Want(s.Damaged, `map\[\]`) })
	})
}

func TestAFullDiskMovesTheDataWithAllRows(t *testing.T) {
	simulateCase(t, 2, func(s *simulation) {
		source := s.shopGroup().Machine
		s.play(round{s.wait(), []strike{hit("full disk", "source", anyTime, 5*time.Minute)}})
		s.Want(fmt.Sprint(s.shopGroup().Machine == source, s.DataEvents()), `false \[\]`)
	})
}

func TestAMigrationThatHasSucceededIsRepeatedAfterAFailure(t *testing.T) {
	simulateCase(t, 1, func(s *simulation) {
		s.play(round{s.restoreShop(), []strike{hit("full disk", "source", "restore starting", 20*time.Second)}})
		s.Want(s.StartsOf(shopMigrate) > 2, "true")
	})
}

func TestARollbackRefusesAPointThatADiskHasTaken(t *testing.T) {
	simulateCase(t, 2, func(s *simulation) {
		s.play(round{command: s.deployGood()})
		s.play(round{s.wait(), []strike{hit("lost disk", "source", anyTime, time.Second)}})
		_, err := deploy.NewRollbackPlan(s.Context(), s.Client, "shop", deploy.RollbackOptions{Data: true})
		s.Want(err, `.*the pool of m\d has lost .*`)
	})
}

func TestARebootAfterAFailedReleaseTakesNoPoint(t *testing.T) {
	simulateCase(t, 1, func(s *simulation) {
		countPoints := func() int {
			return len(slices.DeleteFunc(slices.Clone(s.shopGroup().Kept), func(k record.KeptData) bool { return k.Update == nil }))
		}
		s.beginNight()
		s.play(round{command: s.deployFlaw("migrate", "Fault=exit")})
		before := countPoints()
		s.play(round{s.wait(), []strike{hit("power cut", "source", anyTime, time.Second)}})
		s.Want(countPoints(), fmt.Sprint(before))
	})
}

func TestANewLeaderGoesOnWithTheTimeOfAFailover(t *testing.T) {
	simulateCase(t, 2, func(s *simulation) {
		source := s.shopGroup().Machine
		s.cutPower(source)
		time.Sleep(fakecluster.TTL + 25*time.Second)
		s.PowerOn(s.cast()["leader"])
		time.Sleep(25 * time.Second)
		s.Want(s.shopGroup().Machine == source, "false")
	})
}

func TestAnOutageLetsNoBadReleasePass(t *testing.T) {
	for _, away := range []time.Duration{11 * time.Second, 25 * time.Second} {
		for _, name := range []string{"power cut", "isolation"} {
			t.Run(fmt.Sprint(name, " for ", away), func(t *testing.T) {
				simulateCase(t, 2, func(s *simulation) {
					s.play(round{s.deployFlaw("web", "Root=500"), []strike{hit(name, "source", releasePending, away)}})
					s.Want(s.running, "1")
				})
			})
		}
	}
}

func TestTheFaultOfAnotherUnitKeepsNoFailedRelease(t *testing.T) {
	simulateCase(t, 2, func(s *simulation) {
		s.play(round{s.deployFlaw("web", "Root=500"), []strike{hit("damaged image", "source", standIn, 10*time.Second)}})
	})
}

func TestASourceThatReturnsWithoutItsDataSpoilsNoCopy(t *testing.T) {
	simulateCase(t, 2, func(s *simulation) {
		source := s.shopGroup().Machine
		s.Locked(func() { s.CutCopies = 1 })
		for s.shopGroup().Holders[0].Lacks.IsZero() {
			time.Sleep(100 * time.Millisecond)
		}
		s.play(round{s.wait(), []strike{hit("power cut", "target", anyTime, 3*time.Minute), hit("lost disk", "source", anyTime, 150*time.Second)}})
		s.Locked(func() { s.Want(s.needsPerson, "false") })
		s.Want(s.shopGroup().Machine == source, "false")
	})
}

func TestTheLastCopyOfDataThatARestoreHasReplacedIsKept(t *testing.T) {
	simulateCase(t, 2, func(s *simulation) {
		time.Sleep(time.Minute)
		s.play(round{s.restoreShop(), []strike{hit("lost disk", "source", "restore starting", time.Minute)}})
		s.Locked(func() { s.Want(s.needsPerson, "true") })
		s.Want(s.keptNews, `(?s).*keeps unused data as .*it is a copy that lacks all later writes.*`)
	})
}

func TestALostAnswerOfTheStoreFailsNoRecoveryPoint(t *testing.T) {
	simulateCase(t, 2, func(s *simulation) {
		for range 4 {
			s.play(round{s.deployGood(), []strike{hit("lost answers", "source", releasePending, 20*time.Second)}})
			s.Want(s.running, fmt.Sprint(s.latest))
		}
	})
}

func TestTheOldVersionIsHealedBesideItsStandIn(t *testing.T) {
	simulateCase(t, 1, func(s *simulation) {
		c := s.deployFlaw("web", "Root=500")
		k := hit("power cut", "bystander", standIn, time.Second)
		k.harm = func(s *simulation, _ blow) {
			s.Locked(func() {
				m := s.Machines[s.shopGroup().Machine]
				m.Set(m.Units[fakecluster.WebUnit], "failed", "failed", "exit-code")
			})
		}
		s.play(round{c, []strike{k}})
		s.Want(s.running, "1")
	})
}

func TestAWayBackDoesNotWaitForTheLoadOfTheFailedFile(t *testing.T) {
	simulateCase(t, 1, func(s *simulation) {
		k := hit("power cut", "source", releaseRolling, time.Second)
		k.harm = func(s *simulation, b blow) {
			for u, _ := s.cache.Unit(shopMigrate); u.Rollout.State == record.RolloutPending; u, _ = s.cache.Unit(shopMigrate) {
				time.Sleep(time.Millisecond)
			}
			s.cutPower(b.machine)
			for s.cache.History("shop").Present().Cause != record.ByFailure {
				time.Sleep(time.Millisecond)
			}
			s.restorePower(b.machine)
		}
		s.play(round{s.deployGood(), []strike{k}})
	})
}

func TestAFailoverDoesNotWaitForAStandIn(t *testing.T) {
	simulateCase(t, 2, func(s *simulation) {
		source := s.shopGroup().Machine
		s.play(round{s.deployGood(), []strike{hit("lost disk", "source", standIn, time.Second)}})
		s.Want(s.shopGroup().Machine == source, "false")
	})
}

func TestANewDaemonTakesNoOldUnitForAHungStart(t *testing.T) {
	simulateCase(t, 1, func(s *simulation) {
		time.Sleep(3 * time.Minute)
		s.play(round{s.wait(), []strike{hit("crash", "source", anyTime, fakecluster.TTL+time.Second)}})
		events, err := s.Registry.Events(s.Context(), time.Time{})
		s.OK(err)
		s.Want(slices.ContainsFunc(events, func(e record.Event) bool { return strings.Contains(e.Text, "has not become healthy") }), "false")
	})
}

func TestAFullDiskKeepsNoUnitOfAFailedRelease(t *testing.T) {
	for _, copies := range []int{1, 2} {
		t.Run(fmt.Sprint(copies), func(t *testing.T) {
			simulateCase(t, copies, func(s *simulation) {
				s.play(round{command: s.deployGood()})
				s.play(round{s.rollBack(deploy.RollbackOptions{To: 1, Data: true}), []strike{hit("full disk", "source", "restore copying", 20*time.Second)}})
				s.Want(s.running, "2")
			})
		})
	}
}

func TestADeployEndsAlthoughItsServerDoesNotReachTheUnits(t *testing.T) {
	simulateCase(t, 2, func(s *simulation) {
		c := s.deployGood()
		apply, begin := c.run, time.Now()
		c.run = func(ctx context.Context, client *api.Client) error {
			err := apply(ctx, client)
			if err != nil || time.Since(begin) > 2*time.Minute {
				s.Errorf("got %v after %v, want a success while the link is bad", err, time.Since(begin))
			}
			return err
		}
		roles := s.cast()
		s.fixedEntry = s.members[slices.IndexFunc(s.members, func(id string) bool { return id != roles["source"] && id != roles["leader"] })]
		k := hit("cut link", "source", standIn, 5*time.Minute)
		k.harm = func(s *simulation, b blow) {
			s.cutLink(blow{machine: b.machine, other: s.fixedEntry, duration: b.duration})
		}
		s.play(round{c, []strike{k}})
	})
}

func TestAFullPoolEndsInAMoveToTheCopy(t *testing.T) {
	simulateCase(t, 2, func(s *simulation) {
		source := s.shopGroup().Machine
		s.play(round{s.wait(), []strike{hit("full pool", "source", anyTime, 10*time.Minute)}})
		s.Want(s.shopGroup().Machine == source, "false")
		s.Want(strings.Contains(s.keptNews, "writes-lost"), "false")
	})
}

func TestTheShopOutlastsFailedWritesWithoutAPerson(t *testing.T) {
	simulateCase(t, 0, func(s *simulation) {
		s.play(round{s.wait(), []strike{hit("failed writes", "source", anyTime, 10*time.Second)}})
		s.Want(s.needsPerson, "false")
	})
}
