//go:build linux

package node

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/host/oschannel"
	"github.com/strakeproject/strake/reboot/host"
	"github.com/strakeproject/strake/reboot/updateengine"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/internal/status/diagnosis"
	"github.com/strakeproject/strake/schedule/record"
)

// OSFindings returns the part of Problems and Warnings that concerns updates of the operating system.
// A halt of the reboots is among them.
func (s Status) OSFindings() (problems, warnings []record.Finding) {
	return diagnosis.Split(s.seen.OSFindings(time.Now()))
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
		} else if m.seen.NoOSUpdates {
			row.State = "off"
		}
		if ok || m.OS != "" {
			all = append(all, row)
		}
	}
	return all
}

func describeOS(ctx context.Context, r *fullReport) {
	if !oschannel.IsImage("/") {
		return
	}
	r.OS, _, _ = oschannel.Running("/") // the update service reports a failure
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
	image, isInstalled := host.Image()
	if !isInstalled {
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
