//go:build linux

package diagnosis

import (
	"fmt"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/record"
)

// ConfigFile has the settings of a machine.
const ConfigFile = "/etc/strake.yaml"

// Timers has the fields of node.Timers.
type Timers struct {
	Timing                          time.Duration
	TTL, DeadAfter, ElectionTimeout time.Duration
}

// timingWarnings names what is too short for a raised timing.
func (s Status) timingWarnings() (all []record.Finding) {
	want := s.Raised
	if want.Timing == 0 {
		return nil
	}
	for _, m := range s.Machines {
		if m.Timers.Timing != want.Timing { // it is out of reach, or is about to follow
			continue
		}
		if keys := m.Timers.shorterKeys(want); keys != nil {
			text := fmt.Sprintf("%s does not follow the timing of %v, because it has shorter settings: %s", m.Name, want.Timing, strings.Join(keys, ", "))
			advice := "Remove them from " + ConfigFile + " there, and run: systemctl restart strake"
			all = append(all, MachineWarning(code.TimingOverridden, m.Name, text, advice))
		}
	}
	// The machine must renew a lease 8 s before its end, and an election can take three timeouts.
	shortestLease := (3*want.ElectionTimeout + 8*time.Second + time.Second - 1).Truncate(time.Second)
	for _, u := range s.Fleet.Units {
		if lease := u.Options.AtMostOnce; lease > 0 && lease < shortestLease && u.DesiredState == record.Launched {
			all = append(all, record.Finding{
				Code:    code.LeaseTooShort,
				Subject: u.Name,
				Text:    fmt.Sprintf("%s has a lease of %v, so an election in the store can stop it at the timing of %v", u.Name, lease, want.Timing),
				Advice:  fmt.Sprintf("Give it AtMostOnce=%.0fs, or more", shortestLease.Seconds()),
			})
		}
	}
	return all
}

// shorterKeys returns the settings that make a timer shorter than wanted.
func (t Timers) shorterKeys(want Timers) (keys []string) {
	if t.TTL < want.TTL {
		keys = append(keys, "machine.ttl")
	}
	if t.DeadAfter < want.DeadAfter {
		keys = append(keys, "machine.dead-after")
	}
	if t.ElectionTimeout < want.ElectionTimeout {
		keys = append(keys, "store.election-timeout")
	}
	return keys
}
