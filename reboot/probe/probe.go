//go:build linux

// Package probe has checks and hooks for a reboot.Coordinator:
//
//	cfg.Source = probe.Poll{Checks: []probe.Func{probe.RebootRequired("/")}}
//	cfg.Drain = probe.Command("lb-admin disable $(hostname)")
//	cfg.Ready = probe.All(probe.Systemd("running"), probe.HTTP(healthURL))
//
// # Stability
//
// This package is stable: later versions only add to its API.
package probe

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os/exec"
	"slices"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/wait"
)

// Func returns nil if a condition holds or an action has succeeded. Otherwise it returns the reason.
type Func = func(context.Context) error

// Poll is a reboot.UpdateSource: the machine needs a reboot when one of the checks succeeds.
type Poll struct {
	Checks []Func
	// Interval is the time between checks. Default: 10 s.
	Interval time.Duration
	// Wake makes Poll check immediately. It may be nil.
	Wake <-chan struct{}
}

// WaitNeedReboot implements reboot.UpdateSource. Each check may take a minute.
func (p Poll) WaitNeedReboot(ctx context.Context) error {
	if len(p.Checks) == 0 {
		return errors.New("probe: Poll has no checks")
	}
	succeeds := func(check Func) bool {
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		return check(ctx) == nil
	}
	for !slices.ContainsFunc(p.Checks, succeeds) {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-p.Wake:
		case <-wait.Beat(cmp.Or(p.Interval, 10*time.Second)):
		}
	}
	return nil
}

// All calls functions in order, and stops at the first error.
func All(funcs ...Func) Func {
	return func(ctx context.Context) error {
		for _, f := range funcs {
			if err := f(ctx); err != nil {
				return err
			}
		}
		return nil
	}
}

// Command runs a shell command, and succeeds if its exit status is 0. When the context ends, it kills
// the command with its children.
func Command(script string) Func {
	return func(ctx context.Context) error {
		cmd := command.New(ctx, "/bin/sh", "-c", script)
		cmd.SysProcAttr, cmd.WaitDelay = &syscall.SysProcAttr{Setpgid: true}, time.Second
		cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
		if out, err := cmd.CombinedOutput(); err != nil && err != exec.ErrWaitDelay {
			return fmt.Errorf("%s: %w: %s", script, cmp.Or(ctx.Err(), err), bytes.TrimSpace(out[max(0, len(out)-500):]))
		}
		return nil
	}
}

// HTTP succeeds if a GET returns a status from 200 to 299 within 10 seconds.
func HTTP(url string) Func {
	return func(ctx context.Context) error {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		if err != nil {
			return err
		}
		response, err := (&http.Client{Timeout: 10 * time.Second}).Do(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		if response.StatusCode/100 != 2 {
			return fmt.Errorf("GET %s: %s", url, response.Status)
		}
		return nil
	}
}

// Systemd succeeds if "systemctl is-system-running" prints one of the states.
func Systemd(states ...string) Func {
	return func(ctx context.Context) error {
		out, err := command.New(ctx, "systemctl", "is-system-running").Output()
		switch state := string(bytes.TrimSpace(out)); {
		case state == "":
			return fmt.Errorf("systemctl is-system-running: %w", err)
		case !slices.Contains(states, state):
			return fmt.Errorf("system is %s", state)
		}
		return nil
	}
}
