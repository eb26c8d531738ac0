package agent_test

import (
	"context"
	"errors"
	"io/fs"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/testing/containertest"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const withVolume = "[Container]\nImage=a\nVolume=rows:/rows\n"

// host has one volume, and lacks the image "missing" and all paths.
type host struct {
	unit.Runner
	containertest.Base
	mark atomic.Pointer[volumeMark]
}

var _ unit.Containers = (*host)(nil)

type volumeMark struct {
	text string
	err  error
}

func (h *host) VolumeMark(context.Context, unit.Volume) (string, error) {
	mark := h.mark.Load()
	return mark.text, mark.err
}

func (h *host) MarkVolume(_ context.Context, _ unit.Volume, text string) error {
	h.mark.Store(&volumeMark{text: text})
	return nil
}

func (*host) Supply(_ context.Context, u unit.Unit, _ unit.SupplyOptions) (unit.Images, error) {
	time.Sleep(time.Millisecond)
	lacksPath := len(unit.ProfileOf(u.Name, u.File).Paths) > 0
	if lacksPath || u.File.Value("Container", "Image") == "missing" {
		return nil, &unit.LackError{Reason: "it is not here", Path: lacksPath}
	}
	return unit.Images{"a": {}}, nil
}

// stateWrites counts the published states.
type stateWrites struct {
	kv.Store
	n atomic.Int64
}

func (s *stateWrites) Set(ctx context.Context, key, value string, opts kv.SetOptions) (kv.Event, error) {
	if strings.Contains(key, "/states/") && !opts.Refresh {
		s.n.Add(1)
	}
	return s.Store.Set(ctx, key, value, opts)
}

// launchOnHost restarts the agent with a host, and launches a.container.
func (e *env) launchOnHost(text string) (*host, *stateWrites) {
	e.stop()
	e.ok(<-e.ended)
	h := &host{Runner: e.runner}
	h.mark.Store(&volumeMark{})
	writes := &stateWrites{Store: e.store.Store}
	e.store = &unreliableStore{Store: writes}
	e.startAgentWith(h)
	e.create("a.container", record.Launched, text)
	e.ok(e.reg.Schedule(e.Context(), "a.container", "m1"))
	return h, writes
}

func (e *env) wantHold(want record.FindingCode) record.UnitState {
	e.Helper()
	time.Sleep(2 * ttl)
	states, err := e.reg.States(e.Context(), "a.container")
	e.ok(err)
	if len(states) != 1 || states[0].Run.BlockedBy != string(want) {
		e.Fatalf("got %+v, want the hold %q", states, want)
	}
	if runs := len(e.runner.Running()) > 0; runs != (want == "") {
		e.Errorf("got running=%t with the hold %q", runs, want)
	}
	return states[0]
}

func TestARefusedUnitHasTheCodeOfItsCheck(t *testing.T) {
	for lines, want := range map[string]record.FindingCode{
		"Image=missing":                                "unit-no-image",
		"Volume=/srv/a:/a:ro":                          "unit-no-path",
		"[X-Fleet]\nSecrets=key":                       "unit-no-secret",
		"[X-Fleet]\nAtMostOnce=yes":                    "unit-no-lease",
		"[X-Fleet]\nCopies=2":                          "unit-unsupported",
		"[Service]\nType=oneshot\n[X-Fleet]\nOnce=yes": "unit-unsupported",
	} {
		withAgent(t, func(e *env) {
			e.launchOnHost(withVolume + lines)
			if s := e.wantHold(want).State; s.Load != "error" || s.Error == "" {
				e.Errorf("%q: got %+v, want a load error", lines, s)
			}
		})
	}
}

func TestAHoldEndsWithItsFault(t *testing.T) {
	withAgent(t, func(e *env) {
		e.launchOnHost(withVolume + "[X-Fleet]\nSecrets=key")
		e.wantHold("unit-no-secret")
		e.ok(e.reg.SetSecret(e.Context(), "key", []byte("x")))
		e.wantHold("")
	})
}

func TestAFaultOfDataHasItsCode(t *testing.T) {
	for mark, want := range map[volumeMark]record.FindingCode{
		{err: fs.ErrNotExist}:            "data-missing",
		{text: ""}:                       "data-missing",
		{text: "1999-01-01T00:00:00Z/X"}: "data-replaced",
		{text: "2001-01-01T00:00:00Z/X"}: "data-replaced",
		{text: "left for m2"}:            "data-moved",
		{err: errors.New("I/O error")}:   "data-unreadable",
	} {
		withAgent(t, func(e *env) {
			h, _ := e.launchOnHost(withVolume)
			e.wantHold("")
			own := h.mark.Swap(&mark)
			e.runner.set("a.container", "failed")
			if got := e.wantHold(want).Run.Data; got.Code != string(want) {
				e.Errorf("%+v: got the fault %+v, want the code %q", mark, got, want)
			}
			h.mark.Store(own)
			e.wantHold("")
		})
	}
}

func TestTheWaitsOfANormalStartAreNotPublished(t *testing.T) {
	withAgent(t, func(e *env) {
		_, writes := e.launchOnHost(withVolume)
		time.Sleep(2 * time.Second) // no engine records the volume
		e.want("waiting", "")
		time.Sleep(3 * time.Second)
		e.want("started", "a.container active launched")
		if got := writes.n.Load(); got < 1 || got > 2 {
			e.Errorf("got %d writes of the state, want at most one for the load, and one for the start", got)
		}
	})
}
