//go:build linux

package diagnosis

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/schedule/record"
)

// maxImageAge is the age at which an image gets a warning. Debian fixes its kernel about once a month.
const maxImageAge = 60 * 24 * time.Hour

// OSFindings returns the findings about updates of the operating system, and about a halt of the reboots.
func (s Status) OSFindings(now time.Time) (all []record.Finding) {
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
		case !record.Built.IsZero() && now.Sub(record.Built) > maxImageAge:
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

func (s Status) rebootProblems() []record.Finding {
	if s.Halt == nil {
		return nil
	}
	halt, what := *s.Halt, reboot.ErrHalted.Error()
	for _, m := range s.Machines {
		if m.ID == halt.Holder {
			halt.Holder = m.Name
		}
	}
	if !halt.Time.IsZero() {
		what += " since " + halt.Time.Local().Format(time.DateTime)
	}
	return []record.Finding{{
		Code:    code.RebootsHalted,
		Text:    what + ": " + halt.String(),
		Advice:  cmp.Or(s.osHaltAdvice(), "When the next machine can reboot safely, run: locksmithctl resume"),
		Problem: true,
	}}
}

func (s Status) rebootWarnings() []record.Finding {
	var names []string
	for _, m := range s.Machines {
		if m.NoUpdateSource {
			names = append(names, m.Name)
		}
	}
	if names == nil {
		return nil
	}
	return []record.Finding{{
		Code:   code.RebootNoSource,
		Text:   "no known program asks for a reboot after an update on " + strings.Join(names, ", "),
		Advice: "Install unattended-upgrades or dnf's needs-restarting. Or set reboot.need-reboot-command or reboot.enabled in /etc/strake.yaml.",
	}}
}
