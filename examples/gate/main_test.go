//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/memory"
)

// mainVariable makes the test program run main.
const mainVariable = "GATE_TEST_MAIN"

func TestMain(m *testing.M) {
	if os.Getenv(mainVariable) != "" {
		main()
		return
	}
	m.Run()
}

// The check always fails, so the program never reboots this machine.
func TestTheProgramWaitsForAnUpdateAndEndsOnASignal(t *testing.T) {
	store := memory.New()
	defer store.Close()
	server := httptest.NewServer(httpapi.New(httpapi.Config{Store: store}))
	defer server.Close()
	failing := httptest.NewServer(http.NotFoundHandler())
	defer failing.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	program := exec.CommandContext(ctx, os.Args[0], server.URL, failing.URL)
	program.Env = append(os.Environ(), mainVariable+"=1")
	output, err := program.StdoutPipe()
	if err = errors.Join(err, program.Start()); err != nil {
		t.Fatal(err)
	}
	var first, second string
	_, err = fmt.Fscan(output, &first, &second)
	if err = errors.Join(err, program.Process.Signal(syscall.SIGTERM), program.Wait()); err != nil || first+" "+second != "starting running" {
		t.Errorf("got the phases %q and %q, and the error %v; want starting and running", first, second, err)
	}
}

// machine goes down when it is told to reboot.
type machine struct{ down context.CancelFunc }

func (m machine) Reboot(context.Context) error { m.down(); return nil }

func TestTheSecondMachineWaitsForTheCheckAndForTheFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.New()
		defer store.Close()
		yes := func(context.Context) error { return nil }
		no := func(context.Context) error { return errors.New("no") }
		// boot reports whether a machine reboots within an hour.
		boot := func(name string, check, needsReboot func(context.Context) error) bool {
			hour, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			ctx, down := context.WithCancel(hour)
			defer down()
			if err := run(ctx, store, name, check, needsReboot, machine{down}); ctx.Err() == nil {
				t.Fatal(err)
			}
			return hour.Err() == nil
		}
		for i, step := range []struct {
			name               string
			check, needsReboot func(context.Context) error
			reboots            bool
		}{
			{"a", no, yes, false},
			{"a", yes, yes, true},
			{"b", yes, yes, false}, // a is down
			{"a", no, no, false},
			{"b", yes, yes, false}, // a is up, but fails its check
			{"a", yes, no, false},
			{"b", yes, yes, true},
		} {
			if got := boot(step.name, step.check, step.needsReboot); got != step.reboots {
				t.Errorf("step %d: %s reboots: %v, want %v", i+1, step.name, got, step.reboots)
			}
		}
	})
}
