package simulation

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/sweep"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
)

var (
	seeds     = flag.Int("simulation.seeds", sweep.Pick(1, 4), "number of simulated clusters")
	firstSeed = flag.Int("simulation.seed", 0, "seed of the first simulated cluster")
)

const (
	rounds    = 10
	storyTime = "01-02 15:04:05"
	// commandLimit is the time in which a command must end after the last fault.
	commandLimit = 25 * time.Minute
)

// A cluster of three to five machines runs a shop with a database, a migration, a site and a nightly job, and a random
// neighbour. In each round its operator begins one command, and up to two faults hit chosen phases of the work. The engines,
// agents, API servers, keepers of copies and monitors of sites are real.
//
//	simulation_linux_test.go   the rounds, and their story
//	cluster_linux_test.go      the machines, their proxies, and the visitors
//	operator_linux_test.go     the applications, and the commands
//	faults_linux_test.go       the faults
//	phases_linux_test.go       the phases, and which of them have met which faults
//	checks_linux_test.go       the invariants
//	cases_linux_test.go        single rounds, as named tests
//
// The seed fixes the commands and the faults. The order of goroutines varies, so repeat a seed with -count.
func TestSimulatedClustersKeepTheirPromises(t *testing.T) {
	met := &coverage{pairs: map[pair]int{}}
	t.Cleanup(func() { t.Log(met) })
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			simulateCluster(t, uint64(seed), func(s *simulation) {
				s.met = met
				for range rounds {
					s.play(s.drawRound())
				}
				s.checkEnd()
			})
		})
	}
}

// simulation is one cluster. Only the goroutine of the test draws random numbers.
type simulation struct {
	*fakecluster.Pools
	fakecluster.Builder
	met   *coverage // may be nil
	cache *recordstore.Cache

	// The fields below are guarded by world.mu.
	story []string
	cluster
	shop
	books
}

// plan has the settings of a cluster.
type plan struct {
	size     int
	copies   int // 0 if the shop has no options
	failover time.Duration
	isOnce   bool // the migration has Once=yes
}

// simulateCluster runs a test on a random cluster whose applications work.
func simulateCluster(t *testing.T, seed uint64, test func(*simulation)) {
	random := rand.New(rand.NewPCG(seed, 0))
	plans := []plan{
		{size: 3, copies: 2, failover: 30 * time.Second},
		{size: 5, copies: 3, failover: time.Minute},
		{size: 3, copies: 3, failover: 20 * time.Second, isOnce: true},
		{size: 3},
		{size: 4, copies: 2, failover: time.Minute, isOnce: true},
		{size: 5, copies: 2, failover: 30 * time.Second},
	}
	simulatePlan(t, plans[seed%uint64(len(plans))], random, test)
}

func simulatePlan(t *testing.T, chosen plan, random *rand.Rand, test func(*simulation)) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		s := &simulation{Pools: p, Builder: fakecluster.Builder{Rand: random}}
		s.plan = chosen
		defer s.tellStory()
		defer s.boot()()
		s.tell("%d machines, Copies=%d, Failover=%v, Once=%t", chosen.size, chosen.copies, chosen.failover, chosen.isOnce)
		s.moveIn()
		test(s)
	})
}

// round is one command with its faults.
type round struct {
	command
	strikes []strike
}

func (s *simulation) drawRound() round {
	r := round{command: s.drawCommand()}
	count := []int{0, 1, 1, 1, 2, 2, 2, 2, 2, 2}[s.IntN(10)]
	if r.isCalm {
		count = 0
	}
	for i := range count {
		candidates := r.phases
		if i > 0 {
			candidates = slices.Concat(r.phases, failoverPhases, []phase{anyTime})
		}
		r.strikes = append(r.strikes, s.drawStrike(candidates[s.IntN(len(candidates))]))
	}
	return r
}

// play runs a round until the cluster has settled, and checks the result.
func (s *simulation) play(r round) {
	s.Helper()
	s.beginRound()
	ctx, kill := context.WithCancel(s.Context())
	defer kill()
	s.Locked(func() { s.killClient = kill })
	s.tell("the operator %s, through %s", r.text, s.entry)
	ended := make(chan struct{})
	var result error
	go func() {
		defer close(ended)
		client := s.connect()
		defer client.Close()
		result = r.run(ctx, client)
		s.tell("the command ends: %v", result)
	}()

	var faults sync.WaitGroup
	for _, k := range r.strikes {
		s.awaitStrike(k, r.command, ended)
		s.strike(k, r.command, ended, &faults)
	}
	faults.Wait()
	select {
	case <-ended:
	case <-time.After(commandLimit):
		s.Errorf("the command has not ended %v after the last fault", commandLimit)
		kill()
		<-ended
	}
	if r.finish != nil && !s.Failed() {
		r.finish(result)
	}
	s.settle()
	s.checkRound(r.command, result)
	if s.Failed() {
		s.FailNow()
	}
}

func (s *simulation) tell(format string, args ...any) {
	s.Locked(func() { s.note(format, args...) })
}

// note is tell for a caller that holds the lock.
func (s *simulation) note(format string, args ...any) {
	line := time.Now().Format(storyTime) + " " + fmt.Sprintf(format, args...)
	s.story = append(s.story, line)
	if *fakecluster.Verbose {
		s.Log(line)
	}
}

// tellStory prints the settings and the last round of a test that has failed.
func (s *simulation) tellStory() {
	if !s.Failed() {
		return
	}
	events, _ := s.Registry.Events(s.Context(), time.Time{}) // the story is of use without them
	s.Locked(func() {
		begin := s.roundBegin.Format(storyTime)
		lines := slices.DeleteFunc(slices.Clone(s.story[1:]), func(line string) bool { return line < begin })
		told := map[string]bool{} // the units of a group share most events
		for _, e := range events {
			gist := e.Time.Format(storyTime) + strings.Replace(e.Text, e.Unit, "", 1)
			if !e.Time.Before(s.roundBegin) && !told[gist] {
				told[gist] = true
				lines = append(lines, e.Time.Format(storyTime)+"   "+e.Text)
			}
		}
		slices.SortStableFunc(lines, func(a, b string) int { return strings.Compare(a[:len(storyTime)], b[:len(storyTime)]) })
		for _, u := range s.cache.Overview().Units {
			if u.RollingOut() {
				lines = append(lines, fmt.Sprintf("in the end, %s %s; its rollout is %s: %s", u.Name, u.Verdict, u.Rollout.State, u.Rollout.Message))
			}
		}
		s.Logf("%s\n%s", s.story[0], strings.Join(lines, "\n"))
	})
}
