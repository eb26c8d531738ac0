package sitecheck

import (
	"context"
	"net/netip"
	"sync"
	"time"

	"github.com/strakeproject/strake/unit"
)

// ownPatience is the time after which a machine without a response asks the others, too.
const ownPatience = 500 * time.Millisecond

// Probe is a call of [AskRoot] that any machine can make. Other versions read it as JSON.
type Probe struct {
	Site    unit.Frontend
	Backend netip.AddrPort
	Limit   time.Duration
}

// Run makes the call on this machine.
func (p Probe) Run(ctx context.Context) Result {
	ctx, cancel := context.WithTimeout(ctx, p.Limit)
	defer cancel()
	return AskRoot(ctx, p.Site, p.Backend)
}

// Prober runs probes on other machines.
type Prober interface {
	// ProbeFrom fails if the machine does not answer soon after the limit of the probe.
	ProbeFrom(ctx context.Context, machineID string, p Probe) (Result, error)
}

// Inquiry finds out whether a backend answers, and not whether this machine reaches it.
type Inquiry struct {
	Probe
	// Host is the ID of the backend's machine. It is empty if the probe of this machine decides.
	Host string
	// Others are the IDs of further machines that may reach the backend.
	Others []string
}

// Testimony is the result of an Inquiry.
type Testimony struct {
	// Result is zero if no machine has got a response, and the backend's machine has not confirmed that.
	Result
	// IsLinkBad is true if this machine may be cut off from the backend. The visits at its proxy then prove nothing.
	IsLinkBad bool
}

// Ask takes the first response that any machine gets. A lack of responses counts only on the word of the backend's machine.
func (q Inquiry) Ask(ctx context.Context, prober Prober) Testimony {
	if q.Host == "" {
		return Testimony{Result: q.Run(ctx)}
	}
	var probes sync.WaitGroup
	defer probes.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type report struct {
		machine string // "" for this one
		Result
	}
	probers := append([]string{q.Host}, q.Others...)
	reports := make(chan report, len(probers)+1)
	ownFailure := make(chan struct{})
	probes.Go(func() {
		own := q.Run(ctx)
		reports <- report{Result: own}
		if own.Status == 0 {
			close(ownFailure)
		}
	})
	for _, machine := range probers {
		probes.Go(func() {
			r := report{machine: machine}
			defer func() { reports <- r }()
			select {
			case <-ctx.Done():
				return
			case <-ownFailure:
			case <-time.After(ownPatience):
			}
			if result, err := prober.ProbeFrom(ctx, machine, q.Probe); err == nil {
				r.Result = result
			}
		})
	}
	for range len(probers) + 1 {
		switch r := <-reports; {
		case r.Status != 0:
			return Testimony{Result: r.Result, IsLinkBad: r.machine != ""}
		case r.machine == q.Host && r.Fails():
			return Testimony{Result: r.Result}
		}
	}
	return Testimony{IsLinkBad: true}
}
