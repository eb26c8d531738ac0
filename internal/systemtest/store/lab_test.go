//go:build linux

// The tests of this folder run clusters of real processes while networks, disks and processes fail.
//
//	export STRAKE_LAB=on
//	go test ./internal/systemtest/store                                takes a minute
//	go test ./internal/systemtest/store -lab.long=10m -timeout 0       runs each scenario for 10 minutes
//	go test ./internal/systemtest/store -lab.seed=7                    repeats the faults of an earlier run
//	go test ./internal/systemtest/store -artifacts -outputdir /tmp     keeps histories and logs of failures
//
// There are two clusters: examples/counter on raftstore, and three members of cmd/etcd with
// clients over HTTP. The tests cut links, kill and pause processes, fill or break disks, change the
// membership, set a wrong clock and send messages from a process that is not a member.
//
// Clients record all operations. Afterwards the tests check that
//
//   - the history is linearizable: one machine could have produced the same results,
//   - each watcher has received every change once and in order,
//   - no key has expired before its TTL.
//
// A failed test logs the operations that are not linearizable. The tests need root. With -race the
// members are built with the race detector, too.
package store_test

import (
	"flag"
	"fmt"
	"iter"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/labtest"
)

var (
	long = flag.Duration("lab.long", 0, "minimum duration of each scenario; default is a few rounds")
	seed = flag.Uint64("lab.seed", 0, "seed of the random choices; 0 means a new seed")
)

// counter and etcd are the paths of the compiled programs.
var counter, etcd string

func TestMain(m *testing.M) {
	if ahead := os.Getenv(asMember); ahead != "" {
		fmt.Fprintln(os.Stderr, runMember(ahead, os.Args[1:]))
		os.Exit(1)
	}
	flag.Parse()
	if err := setParallel(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(runTests(m))
}

// setParallel sets how many scenarios run in parallel. With few CPUs this is more than their
// number, because scenarios mostly wait for elections.
func setParallel() error {
	given := false
	flag.Visit(func(f *flag.Flag) { given = given || f.Name == "test.parallel" })
	if given {
		return nil
	}
	return flag.Set("test.parallel", fmt.Sprint(max(minParallel, runtime.GOMAXPROCS(0))))
}

func runTests(m *testing.M) int {
	if *seed == 0 {
		*seed = rand.Uint64()
	}
	if !labtest.Enabled() {
		return m.Run() // the scenarios skip
	}
	dir, err := os.MkdirTemp("", "strake-lab-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(dir)
	counter, etcd = filepath.Join(dir, "counter"), filepath.Join(dir, "etcd")
	args := append([]string{"build", "-o", dir}, buildFlags...)
	const module = "github.com/strakeproject/strake/"
	build := exec.Command("go", append(args, module+"examples/counter", module+"cmd/etcd")...)
	if out, err := build.CombinedOutput(); err != nil {
		fmt.Fprintf(os.Stderr, "build the programs: %v\n%s", err, out)
		return 1
	}
	return m.Run()
}

// scenario begins a test that runs in parallel to others and needs root. It returns the random
// source of the test.
func scenario(t *testing.T) *rand.Rand {
	t.Helper()
	labtest.Require(t)
	t.Parallel()
	t.Logf("seed %d", *seed)
	return rand.New(rand.NewPCG(*seed, uint64(len(t.Name()))))
}

// rounds yields the round numbers of a scenario: the given number of rounds, and more until the
// time of -lab.long is over.
func rounds(some int) iter.Seq[int] {
	end := time.Now().Add(*long)
	return func(yield func(int) bool) {
		for n := 0; n < some || time.Now().Before(end); n++ {
			if !yield(n) {
				return
			}
		}
	}
}
