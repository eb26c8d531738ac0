//go:build linux

package systemd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/unit"
)

// start is the last call of Start for a unit. systemd forgets a unit that has ended, and reports the
// result of a job only in a signal. So a marker file saves the exported fields for the next Runner.
// All fields are guarded by Runner.mu.
type start struct {
	At time.Time // see unit.State.LastStart
	// Failure tells why the unit has not run. It is empty as soon as there is proof that it has.
	Failure string `json:",omitempty"`

	queued bool // this Runner waits for the result of the job
}

// unknownResult is the Failure of a start whose job has ended while no Runner was connected.
const unknownResult = "systemd has not reported the result of its start"

func (r *Runner) startedFile(name string) string { return filepath.Join(r.cfg.Dir, ".started", name) }

// readStart reads a marker file. It returns nil if there is none.
func (r *Runner) readStart(name string) *start {
	text, err := os.ReadFile(r.startedFile(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	s := &start{At: time.Now().Round(0)}
	if json.Unmarshal(text, s) != nil { // the first format is an empty file
		r.updateStart(name, s)
	}
	return s
}

// saveStart writes the marker file, or removes it if s is nil. The caller must hold mu.
func (r *Runner) saveStart(name string, s *start) error {
	if s == nil {
		return atomicfile.Remove(r.startedFile(name))
	}
	text, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return writeFile(r.startedFile(name), string(text))
}

func (r *Runner) setStart(name string, u *loaded, s *start) error {
	defer r.markDirty(name)
	r.mu.Lock()
	defer r.mu.Unlock()
	u.start = s
	if state := r.states.Get(name); state.Name != "" {
		state.Started, state.Pending = s != nil, s != nil
		r.states.Set(state)
	}
	return r.saveStart(name, s)
}

// Start implements [unit.Runner].
func (r *Runner) Start(ctx context.Context, names ...string) error {
	if slices.ContainsFunc(r.paths(names), isMissing) {
		r.restoreFiles(ctx)
	}
	r.reading.Lock()
	defer r.reading.Unlock()
	return r.forEach("start", names, func(name string, u *loaded) error {
		b := r.connection()
		r.mu.Lock()
		countsAllStarts := strings.Contains(u.text, "\nStartLimitIntervalSec=infinity\n")
		r.mu.Unlock()
		if r.states.Get(name).Active == "failed" || countsAllStarts { // else the start limit may refuse the job
			if err := b.ResetFailedUnitContext(ctx, name); err != nil && !isNoSuchUnit(err) {
				return err
			}
		}
		s, result := &start{At: time.Now().Round(0), Failure: unknownResult, queued: true}, make(chan string, 1)
		if _, err := b.StartUnitContext(ctx, name, "replace", result); err != nil {
			return err
		}
		err := r.setStart(name, u, s)
		go r.awaitJob(context.WithoutCancel(ctx), b, name, s, result)
		return err
	})
}

// awaitJob records the result of a start job. It ends with the connection at the latest.
func (r *Runner) awaitJob(ctx context.Context, b *bus, name string, s *start, result <-chan string) {
	word := ""
	select {
	case word = <-result:
	case <-b.lost:
	}
	failure := ""
	switch word {
	case "", "done", "failed", "skipped": // the state of the unit tells the rest
	case "dependency":
		failure = "a unit that it requires has failed"
		states, _ := r.Dependencies(ctx, name) // only for the text
		for _, active := range []string{"inactive", "failed"} {
			if i := slices.IndexFunc(states, func(s unit.State) bool { return s.Active == active }); i >= 0 {
				failure = fmt.Sprintf("it requires %s, which is %s", states[i].Name, active)
			}
		}
	default:
		failure = "its start job has ended with the result " + word
	}
	defer r.markDirty(name)
	r.reading.Lock()
	defer r.reading.Unlock()
	r.mu.Lock()
	defer r.mu.Unlock()
	s.queued = false
	if u := r.units[name]; u != nil && u.start == s && word != "" && s.Failure != "" {
		s.Failure = failure
		r.updateStart(name, s)
	}
}

// addStart completes the state of a started unit. The caller must hold mu.
func (r *Runner) addStart(state *unit.State, s *start) {
	if before := *s; state.IsActive() || state.Active == "activating" {
		if s.Failure = ""; state.Since.After(s.At) {
			s.At = state.Since
		}
		if *s != before {
			r.updateStart(state.Name, s)
		}
	}
	state.Started, state.LastStart, state.Pending = true, s.At, state.Pending || s.queued
	if s.Failure != "" && state.IsDown() && state.Active == "inactive" && state.Error == "" {
		state.Result, state.Error, state.Since = "dependency", s.Failure, s.At
	}
}

func (r *Runner) updateStart(name string, s *start) {
	if err := r.saveStart(name, s); err != nil {
		r.log.Warn("failed to save the result of a start", "unit", name, "err", err)
	}
}

// Dependencies implements [unit.DependencyLister]. The list includes sysinit.target, which a soft
// reboot stops and starts.
func (r *Runner) Dependencies(ctx context.Context, name string) ([]unit.State, error) {
	b, names := r.connection(), []string{"sysinit.target"}
	for _, property := range []string{"Requires", "BindsTo", "Requisite", "PartOf"} {
		p, err := b.GetUnitPropertyContext(ctx, name, property)
		if err != nil {
			return nil, fmt.Errorf("dependencies of %s: %w", name, err)
		}
		list, _ := p.Value.Value().([]string)
		names = append(names, list...)
	}
	slices.Sort(names)
	// systemd starts the slice of an instance together with the instance.
	names = slices.DeleteFunc(slices.Compact(names), func(n string) bool { return filepath.Ext(n) == ".slice" })
	listed, err := b.ListUnitsByNamesContext(ctx, names)
	if err != nil {
		return nil, fmt.Errorf("dependencies of %s: %w", name, err)
	}
	var states []unit.State
	for _, status := range listed {
		s := unit.State{Name: status.Name, Load: status.LoadState, Active: status.ActiveState, Sub: status.SubState}
		if s.IsActive() && status.JobType == "stop" {
			s.Active = "deactivating"
		}
		if s.IsActive() {
			p, err := b.GetUnitPropertyContext(ctx, s.Name, timestamps[s.Active])
			if err != nil {
				return nil, fmt.Errorf("dependencies of %s: %w", name, err)
			}
			microseconds, _ := p.Value.Value().(uint64)
			s.Since = time.UnixMicro(int64(microseconds))
		}
		states = append(states, s)
	}
	return states, nil
}
