package lookout_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/schedule/internal/machine/lookout"
)

// faults describe the network and the machines. Machines are numbered from 0.
type faults struct {
	off, frozen, closed []int // closed: its firewall drops new inbound connections
	old                 []int // its daemon knows no investigations
	cut                 [][2]int
	loss                float64 // of each packet
}

// world is a cluster in a synctest bubble.
type world struct {
	machines []lookout.Machine
	lookouts []*lookout.Lookout

	mu     sync.Mutex
	faults faults
	random *rand.Rand
	dead   []string
}

func (w *world) get() faults {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.faults
}

// delivers reports whether a packet arrives.
func (w *world) delivers(from, to int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	f := w.faults
	return !slices.Contains(f.off, from) && !slices.Contains(f.off, to) &&
		!slices.Contains(f.cut, [2]int{from, to}) && !slices.Contains(f.cut, [2]int{to, from}) && w.random.Float64() >= f.loss
}

// transmit repeats a packet as TCP does.
func (w *world) transmit(ctx context.Context, from, to int) error {
	for delay := 200 * time.Millisecond; !w.delivers(from, to) || slices.Contains(w.get().frozen, from); delay = min(2*delay, time.Minute) {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(delay):
		}
	}
	return ctx.Err()
}

type slowReader struct {
	io.Reader
	wait func() error
}

func (r slowReader) Read(b []byte) (int, error) {
	n, err := r.Reader.Read(b)
	return n, errors.Join(err, r.wait())
}

func start(t *testing.T, n int) *world {
	w := &world{random: rand.New(rand.NewPCG(1, 2))}
	for i := range n {
		w.machines = append(w.machines, lookout.Machine{ID: fmt.Sprint(i), Name: fmt.Sprint("m", i), Addr: fmt.Sprint(i)})
	}
	for i, self := range w.machines {
		w.lookouts = append(w.lookouts, &lookout.Lookout{
			Self: self, Machines: func() []lookout.Machine { return w.machines }, DeadAfter: lookout.MinDeadAfter, Logger: slog.New(slog.DiscardHandler),
			Dial: func(ctx context.Context, _, addr string) (net.Conn, error) {
				if to := int(addr[0] - '0'); w.delivers(i, to) && w.delivers(to, i) && !slices.Contains(w.get().closed, to) {
					return nil, syscall.ECONNREFUSED
				}
				deadline, _ := ctx.Deadline()
				select {
				case <-ctx.Done():
					return nil, ctx.Err()
				case <-time.After(time.Until(deadline) - time.Millisecond): // the socket has a timer of its own
					return nil, &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}
				}
			},
			Send: func(ctx context.Context, to lookout.Machine, pulses io.ReadCloser) error {
				j := slices.Index(w.machines, to)
				w.lookouts[j].Receive(ctx, self, slowReader{pulses, func() error { return w.transmit(ctx, i, j) }})
				return io.EOF
			},
			Ask: func(ctx context.Context, observer, suspect lookout.Machine, d time.Duration) (bool, error) {
				j := slices.Index(w.machines, observer)
				if err := w.transmit(ctx, i, j); err != nil || slices.Contains(w.get().old, j) {
					return false, errors.Join(err, errors.New("no answer"))
				}
				return w.lookouts[j].IsSilent(ctx, suspect, d), w.transmit(ctx, j, i)
			},
			Dead: func(_ context.Context, m lookout.Machine) error {
				w.mu.Lock()
				defer w.mu.Unlock()
				w.dead = append(w.dead, m.Name)
				return nil
			},
		})
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for _, l := range w.lookouts {
		running.Go(func() { l.Run(t.Context()) })
	}
	return w
}

func TestOnlyAMachineThatNoOtherReachesIsDead(t *testing.T) {
	for name, test := range map[string]struct {
		machines int
		faults
		want []string
	}{
		"power cut":                    {3, faults{off: []int{1}}, []string{"m1"}},
		"two power cuts":               {5, faults{off: []int{1, 3}}, []string{"m1", "m3"}},
		"frozen daemon":                {3, faults{frozen: []int{1}}, nil},
		"cut link":                     {3, faults{cut: [][2]int{{1, 2}}}, nil},
		"only one machine reaches it":  {5, faults{cut: [][2]int{{1, 2}, {1, 3}, {1, 4}}}, nil},
		"closed inbound ports":         {3, faults{closed: []int{1}}, nil},
		"30 % loss":                    {3, faults{loss: 0.3}, nil},
		"30 % loss, and frozen daemon": {3, faults{loss: 0.3, frozen: []int{1}}, nil},
		"dead switch":                  {3, faults{loss: 1}, nil},
		"no majority":                  {2, faults{off: []int{1}}, nil},
		"an observer cannot tell":      {5, faults{off: []int{1}, old: []int{4}}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := start(t, test.machines)
				time.Sleep(10*time.Second + time.Millisecond) // just after a pulse
				w.mu.Lock()
				w.faults = test.faults
				w.mu.Unlock()
				for _, wait := range []time.Duration{lookout.MinDeadAfter, time.Hour} {
					time.Sleep(wait)
					w.mu.Lock()
					if slices.Sort(w.dead); !slices.Equal(w.dead, test.want) {
						t.Errorf("after %v more: got %v, want %v", wait, w.dead, test.want)
					}
					w.mu.Unlock()
				}
			})
		})
	}
}

func TestAMachineThatDiesAfterItsPulsesHaveStalledIsDead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := start(t, 3)
		for _, f := range []faults{{frozen: []int{1}}, {off: []int{1}}} {
			time.Sleep(5 * time.Second)
			w.mu.Lock()
			w.faults = f
			w.mu.Unlock()
		}
		time.Sleep(lookout.MinDeadAfter)
		w.mu.Lock()
		defer w.mu.Unlock()
		if !slices.Equal(w.dead, []string{"m1"}) {
			t.Errorf("got %v, want m1", w.dead)
		}
	})
}
