//go:build linux

package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/release"
	"github.com/strakeproject/strake/reboot/sysupdate"
	"github.com/strakeproject/strake/reboot/updateengine"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/record"
)

// maxImageAge is the age at which an image gets a warning. Debian fixes its kernel about once a month.
const maxImageAge = 60 * 24 * time.Hour

// OSFindings returns the part of Problems and Warnings that concerns updates of the operating system.
// A halt of the reboots is among them.
func (s Status) OSFindings() (problems, warnings []record.Finding) {
	return splitFindings(s.judgeOS())
}

func (s Status) judgeOS() (all []record.Finding) {
	const log = "On that machine, see: journalctl -u update-engine"
	var names [][]string // for each finding: machines with the same finding share a line
	add := func(kind record.FindingCode, m MachineStatus, text, advice string) {
		n := record.Finding{Code: kind, Text: text, Advice: advice, Problem: kind == code.OSUpdateFailed}
		i := slices.IndexFunc(all, func(other record.Finding) bool { return isSame(n, other) })
		if i < 0 {
			i = len(all)
			all = append(all, n)
			names = append(names, nil)
		}
		names[i] = append(names[i], m.Name)
	}
	for _, m := range s.Machines {
		record, _ := s.OS.Machine(m.ID)
		switch bad, isBad := s.OS.Rollouts[record.Channel].IsBad(record.Running); {
		case m.NoOSUpdates:
			add(code.OSUpdatesOff, m, "update-engine.service does not run", log)
		case record.Err != "":
			add(code.OSUpdateFailed, m, record.Err, "It retries every 5 minutes. To retry now: strake os update")
		case record.Next != "" && record.Manual:
			add(code.OSAwaitsReboot, m, "reboots are off, so the rollout waits", "On that machine, run: systemctl reboot")
		case isBad && (!bad.Back || record.Previous == ""):
			add(code.OSVersionBad, m, fmt.Sprintf("version %s is bad: %s", bad.Version, bad.ReasonFor(m.ID)), "Publish a corrected version, or see: strake os rollback")
		case !record.Built.IsZero() && time.Since(record.Built) > maxImageAge:
			add(code.OSVersionOld, m, "it has no security fixes since "+record.Built.Format(time.DateOnly), "Build and publish a new version.")
		}
	}
	for i, n := range all {
		all[i].Text = fmt.Sprintf("operating system of %s: %s", strings.Join(names[i], ", "), n.Text)
	}
	for _, channel := range slices.Sorted(maps.Keys(s.OS.Rollouts)) {
		if s.OS.Rollouts[channel].Paused {
			all = append(all, record.Finding{
				Code:    code.OSUpdatesPaused,
				Subject: channel,
				Text:    "the updates of the channel " + channel + " are paused",
				Advice:  "To go on: strake os resume",
			})
		}
	}
	return append(s.rebootProblems(), all...)
}

// osHaltAdvice returns "" unless an update has failed.
func (s Status) osHaltAdvice() string {
	for _, channel := range slices.Sorted(maps.Keys(s.OS.Rollouts)) {
		if f := s.OS.Rollouts[channel].Failure; f.Version != "" {
			return "On that machine, see: journalctl -b -1, and journalctl -u update-engine\n" +
				"  Publish a version above " + f.Version + ". Or try it again: strake os resume. Or skip it: locksmithctl resume"
		}
	}
	return ""
}

// Systems returns a row for each machine that runs the image.
func (s Status) Systems() (all []page.System) {
	for _, m := range s.Machines {
		record, ok := s.OS.Machine(m.ID)
		row := page.System{Machine: m.Name, Version: cmp.Or(m.OS, record.Running), Built: "-", Channel: cmp.Or(record.Channel, "-"), State: s.OS.Describe(record)}
		if !record.Built.IsZero() && row.Version == record.Running {
			row.Built = record.Built.Format(time.DateOnly)
		}
		if m.Err != nil {
			row.State = m.State + "; last: " + row.State
		} else if m.NoOSUpdates {
			row.State = "off"
		}
		if ok || m.OS != "" {
			all = append(all, row)
		}
	}
	return all
}

func describeOS(ctx context.Context, r *Report) {
	if !release.IsImage("/") {
		return
	}
	r.OS, _, _ = release.Running("/") // the update service reports a failure
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	conn, err := updateengine.Dial(ctx)
	if err == nil {
		defer conn.Close()
		_, err = conn.Status(ctx)
	}
	r.NoOSUpdates = err != nil && ctx.Err() == nil
}

// osHold holds the cluster level while the next boot may run an older version.
type osHold struct {
	reading sync.Mutex
	isFinal atomic.Bool
}

// check must not block, so it returns the last result, and reads the disk in the background.
func (h *osHold) check() error {
	image := sysupdate.Image{}
	if !image.IsInstalled() {
		return nil
	}
	if h.reading.TryLock() {
		go func() {
			v, err := image.Versions(context.Background()) // it has a time limit
			h.isFinal.Store(err == nil && !v.Trial && (v.Next == "" || v.Next != v.Previous))
			time.AfterFunc(hostInterval, h.reading.Unlock)
		}()
	}
	if !h.isFinal.Load() {
		return errors.New("its operating system may still go back")
	}
	return nil
}
