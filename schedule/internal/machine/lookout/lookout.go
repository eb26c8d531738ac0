// Package lookout finds a dead machine before its TTL ends, and never takes a slow one for dead.
//
//	m1 ──pulse──▶ m2 ──pulse──▶ m3 ──pulse──▶ m1
//
// Each machine keeps a connection to the next one, and sends a byte each second. If the bytes stop, the
// receiver investigates. The sender is dead only if all of this holds:
//
//  1. No byte arrives. So a machine whose firewall refuses new connections is alive.
//  2. No attempt to connect gets an answer. A refusal is an answer: it comes from the kernel, also while
//     the daemon restarts, hangs or gets no processor. There are ten attempts a second, against packet loss.
//  3. Each other machine finds the same, or is silent itself. So a single cut link proves nothing.
//  4. The machines that agree are a majority.
//
// The receiver repeats its first attempts while they get answers, because a machine can die after its pulses have
// stalled. It asks the others once for each silence. If that leaves any doubt, the machine keeps its TTL.
package lookout

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/wait"
)

const (
	pulseInterval = time.Second
	// lateAfter is the silence after which the receiver makes its first attempts, for firstLook.
	lateAfter = pulseInterval + 200*time.Millisecond
	firstLook = 300 * time.Millisecond
	// MinDeadAfter leaves each machine twenty attempts.
	MinDeadAfter    = lateAfter + firstLook + 20*attemptInterval
	attemptInterval = 100 * time.Millisecond
	// answerTime is the time for the requests of an investigation.
	answerTime = 2 * time.Second
)

// Machine is a machine of the cluster.
type Machine struct {
	ID, Name string
	Addr     string // host and TCP port of its daemon
}

// Lookout is the part of one machine. All fields are required.
type Lookout struct {
	Self Machine
	// Machines returns all machines, in the same order everywhere.
	Machines func() []Machine
	// DeadAfter is the time from the last pulse to the verdict. It must be at least MinDeadAfter.
	DeadAfter time.Duration
	Dial      func(ctx context.Context, network, addr string) (net.Conn, error)
	// Send delivers pulses to Receive on another machine, until the connection fails.
	Send func(ctx context.Context, to Machine, pulses io.ReadCloser) error
	// Ask calls IsSilent on another machine.
	Ask func(ctx context.Context, observer, suspect Machine, d time.Duration) (silent bool, err error)
	// Dead gets the verdict.
	Dead   func(ctx context.Context, m Machine) error
	Logger *slog.Logger
}

// Run sends the pulses of this machine until ctx ends. After a failure it takes the next machine that works.
func (l *Lookout) Run(ctx context.Context) {
	for {
		all := l.Machines()
		i := slices.Index(all, l.Self)
		for _, next := range slices.Concat(all[i+1:], all[:max(i, 0)]) {
			start := time.Now()
			sending, cancel := context.WithCancel(ctx)
			err := l.Send(sending, next, &pulses{ctx: sending, cancel: cancel})
			cancel()
			if l.Logger.Debug("the pulse has stopped", "to", next.Name, "err", err); time.Since(start) > time.Minute {
				break // a nearer machine may be back
			}
		}
		if wait.Sleep(ctx, pulseInterval) != nil {
			return
		}
	}
}

// pulses has a byte at once, and another one each second.
type pulses struct {
	ctx    context.Context
	cancel context.CancelFunc
	pause  time.Duration
}

func (p *pulses) Read(b []byte) (int, error) {
	if wait.Sleep(p.ctx, p.pause) != nil {
		return 0, io.EOF
	}
	p.pause = wait.UntilBeat(pulseInterval)
	return copy(b, "."), nil
}

func (p *pulses) Close() error { p.cancel(); return nil }

// Receive watches a machine until its pulses end with an error, or ctx ends. The caller must then close
// the connection.
func (l *Lookout) Receive(ctx context.Context, from Machine, pulses io.Reader) {
	var running sync.WaitGroup
	defer running.Wait()
	for b := make([]byte, 64); ctx.Err() == nil; {
		silence, end := context.WithCancel(ctx)
		running.Add(1)
		late := time.AfterFunc(lateAfter, func() {
			defer running.Done()
			l.investigate(silence, from)
		})
		_, err := pulses.Read(b)
		if end(); late.Stop() {
			running.Done()
		}
		if err != nil {
			return
		}
	}
}

var errDoubt = errors.New("it may be alive")

func (l *Lookout) investigate(ctx context.Context, suspect Machine) {
	for !l.IsSilent(ctx, suspect, firstLook) {
		if wait.Sleep(ctx, pulseInterval) != nil {
			return
		}
	}
	all, d := l.Machines(), l.DeadAfter-lateAfter-firstLook
	limited, cancel := context.WithTimeout(ctx, d+answerTime)
	defer cancel()
	var agreed atomic.Int64
	asking, limited := errgroup.WithContext(limited)
	for _, observer := range all {
		if observer != suspect {
			asking.Go(func() error {
				agrees, err := l.hear(limited, observer, suspect, d)
				if agrees {
					agreed.Add(1)
				}
				return err
			})
		}
	}
	if err := asking.Wait(); err != nil || int(agreed.Load()) <= len(all)/2 {
		l.Logger.Debug("a silent machine keeps its TTL", "machine", suspect.Name, "agreed", agreed.Load(), "err", err)
		return
	}
	l.Logger.Warn("no machine reaches this one, so its units move now", "machine", suspect.Name)
	// An election may be under way. A pulse still ends the attempts.
	ctx, cancel = context.WithTimeout(ctx, 2*answerTime)
	defer cancel()
	for err := l.Dead(ctx, suspect); err != nil; err = l.Dead(ctx, suspect) {
		if wait.Sleep(ctx, attemptInterval) != nil {
			l.Logger.Warn("failed to remove a dead machine, it will expire", "machine", suspect.Name, "err", err)
			return
		}
	}
}

// hear returns the opinion of one machine. A machine that is silent itself has none.
func (l *Lookout) hear(ctx context.Context, observer, suspect Machine, d time.Duration) (agrees bool, err error) {
	if observer == l.Self {
		if !l.IsSilent(ctx, suspect, d) {
			return false, errDoubt
		}
		return true, nil
	}
	asking, cancel := context.WithCancel(ctx)
	defer cancel()
	gone := make(chan bool, 1)
	go func() {
		isGone := l.IsSilent(asking, observer, d)
		if gone <- isGone; isGone {
			cancel()
		}
	}()
	switch agrees, err = l.Ask(asking, observer, suspect, d); {
	case err != nil && <-gone:
		return false, nil
	case err == nil && !agrees:
		return false, errDoubt
	}
	return agrees, err
}

// IsSilent reports whether a machine answers none of the attempts to connect in the given time. It counts
// the attempts, so it takes longer if this process gets no processor.
func (l *Lookout) IsSilent(ctx context.Context, m Machine, d time.Duration) bool {
	var attempts sync.WaitGroup
	defer attempts.Wait()
	ctx, answered := context.WithCancel(ctx)
	defer answered()
	for range d / attemptInterval {
		attempts.Go(func() {
			attempt, cancel := context.WithTimeout(ctx, answerTime)
			defer cancel()
			conn, err := l.Dial(attempt, "tcp", m.Addr)
			if err == nil {
				conn.Close()
			}
			// Other errors, such as a lack of file descriptors, say nothing about the machine.
			if isLost := attempt.Err() != nil || os.IsTimeout(err) || errors.Is(err, syscall.EHOSTUNREACH); err == nil || !isLost {
				answered()
			}
		})
		if wait.Sleep(ctx, attemptInterval) != nil {
			return false
		}
	}
	return true
}
