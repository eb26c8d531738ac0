package raftstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/strakeproject/strake/internal/raft/raftstats"
)

// counters are the counters of Stats.
type counters struct {
	applied, lost, unknown, refused                     atomic.Uint64
	entries, commands, iterations, leaderChanges        atomic.Uint64
	readRounds, readRequests, truncations, diskReads    atomic.Uint64
	snapshotsSent, snapshotsUnsent, snapshotsIn, change atomic.Uint64
	implausible                                         atomic.Uint64
	append, apply, commit                               histogram
}

type histogram struct {
	buckets [20]atomic.Uint64
	sum     atomic.Int64
}

func (h *histogram) observe(d time.Duration) {
	h.buckets[raftstats.BucketOf(d)].Add(1)
	h.sum.Add(int64(d))
}

func (h *histogram) read() (out raftstats.Histogram) {
	for i := range h.buckets {
		out.Buckets[i] = h.buckets[i].Load()
		out.Count += out.Buckets[i]
	}
	out.Sum = time.Duration(h.sum.Load())
	return out
}

// note counts a command by its outcome.
func (c *counters) note(err error) {
	switch {
	case err == nil:
		c.applied.Add(1)
	case errors.Is(err, ErrOutcomeUnknown):
		c.unknown.Add(1)
	case errors.Is(err, ErrTooLarge), errors.Is(err, ErrOverloaded), errors.Is(err, ErrLevel):
		c.refused.Add(1)
	default:
		c.lost.Add(1)
	}
}

// Stats returns the counters. They are read one after the other, so a command that completes
// meanwhile may be missing in some of them.
func (n plumbing) Stats() raftstats.Stats {
	c := &n.counters
	return raftstats.Stats{
		Applied: c.applied.Load(), Lost: c.lost.Load(), Unknown: c.unknown.Load(), Refused: c.refused.Load(),
		QueuedBytes: n.proposals.size() + n.forwards.queue.size(),
		Entries:     c.entries.Load(), Commands: c.commands.Load(), Iterations: c.iterations.Load(),
		LeaderChanges: c.leaderChanges.Load(), ReadRounds: c.readRounds.Load(), ReadRequests: c.readRequests.Load(),
		Truncations: c.truncations.Load(), DiskReads: c.diskReads.Load(),
		SnapshotsSent: c.snapshotsSent.Load(), SnapshotsUnsent: c.snapshotsUnsent.Load(), SnapshotsReceived: c.snapshotsIn.Load(),
		Changes: c.change.Load(), Implausible: c.implausible.Load(),
		Append: c.append.read(), Apply: c.apply.read(), Commit: c.commit.read(),
	}
}

// recorderSize is the number of events that the flight recorder keeps.
const recorderSize = 256

// recorder is a flight recorder for bug reports: the latest messages and changes of the raft
// core. It formats them only when they are read.
type recorder struct {
	mu    sync.Mutex
	steps [recorderSize]recorded
	next  int
}

// recorded is a message, or a change of term or leader.
type recorded struct {
	at         time.Time
	what       string
	kind       raftpb.MessageType
	from, to   uint64
	term       uint64
	index      uint64
	entries    int
	isMessage  bool
	commit     uint64
	reject     bool
	noteNumber uint64
}

func (r *recorder) add(s recorded) {
	s.at = time.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.steps[r.next%recorderSize] = s
	r.next++
}

func (r *recorder) message(what string, m *raftpb.Message) {
	r.add(recorded{
		what: what, isMessage: true, kind: m.GetType(), from: m.GetFrom(), to: m.GetTo(), term: m.GetTerm(),
		index: m.GetIndex(), entries: len(m.GetEntries()), commit: m.GetCommit(), reject: m.GetReject(),
	})
}

func (r *recorder) note(what string, number uint64) { r.add(recorded{what: what, noteNumber: number}) }

func (s recorded) String() string {
	at := s.at.UTC().Format("15:04:05.000000")
	if !s.isMessage {
		return fmt.Sprintf("%s %s %d", at, s.what, s.noteNumber)
	}
	text := fmt.Sprintf("%s %s %s %x->%x term %d index %d commit %d entries %d", at, s.what, s.kind, s.from, s.to, s.term, s.index, s.commit, s.entries)
	if s.reject {
		text += " reject"
	}
	return text
}

// Recording yields the latest messages and changes of the raft core, oldest first, as lines
// for a bug report.
func (n *Node) Recording() iter.Seq[string] {
	return func(yield func(string) bool) {
		n.recorder.mu.Lock()
		first := max(0, n.recorder.next-recorderSize)
		steps := make([]recorded, 0, recorderSize)
		for i := first; i < n.recorder.next; i++ {
			steps = append(steps, n.recorder.steps[i%recorderSize])
		}
		n.recorder.mu.Unlock()
		for _, s := range steps {
			if !yield(s.String()) {
				return
			}
		}
	}
}

// The watchdog. Heartbeats need no disk, so a leader whose disk hangs would lead for ever
// and commit nothing. Every tick checks how long the current write to the log and the current
// call of Apply have taken:
//
//	over stallAlarm             the member publishes an event and logs a line
//	over 2 election timeouts    the leader transfers its leadership
//	over 4 election timeouts    the leader sends no heartbeats, so that the others elect another
//
// When the disk has recovered the member takes part again. The time in which Apply waits for the save of [InMemory]
// does not count up to longestSave: the next leader would have to save the same state.
const (
	stallAlarm  = time.Second
	longestSave = 10 * time.Minute
)

// saveGauge times the saves of [InMemory]. It travels in a context, because programs wrap their state machine.
type saveGauge struct {
	running gauge
	ended   atomic.Pointer[time.Time] // nil before the first end
}

type saveGaugeKey struct{}

func (g *saveGauge) addTo(ctx context.Context) context.Context {
	return context.WithValue(ctx, saveGaugeKey{}, g)
}

func saveGaugeOf(ctx context.Context) *saveGauge {
	g, _ := ctx.Value(saveGaugeKey{}).(*saveGauge)
	return cmp.Or(g, &saveGauge{})
}

func (g *saveGauge) during(save func()) {
	g.running.during(func() {
		save()
		g.ended.Store(new(time.Now()))
	})
}

// without returns the part of an age for which no save is to blame.
func (g *saveGauge) without(age time.Duration) time.Duration {
	if running := g.running.age(); running > 0 && running < longestSave {
		return 0
	}
	if ended := g.ended.Load(); ended != nil {
		return min(age, time.Since(*ended))
	}
	return age
}

// gauge tells the watchdog how long the current operation has been running. It uses the
// monotonic clock, so that a jump of the wall clock does not look like a stall.
type gauge struct{ since atomic.Pointer[time.Time] } // nil when idle

// during runs the operation f and returns its duration.
func (g *gauge) during(f func()) time.Duration {
	start := time.Now()
	g.since.Store(&start)
	defer g.since.Store(nil)
	f()
	return time.Since(start)
}

// age returns the time since the operation started; 0 if there is none.
func (g *gauge) age() time.Duration {
	since := g.since.Load()
	if since == nil {
		return 0
	}
	return max(time.Since(*since), 1)
}

// watchStall is called at every tick.
func (n *Node) watchStall(st *loopState) {
	age := max(n.appending.age(), n.saving.without(n.applying.age()))
	timeout := n.electionTimeout()
	if stalled := age > stallAlarm; stalled != st.stalled {
		st.stalled = stalled
		ev := Event{Kind: EventStall, Time: time.Now()}
		if stalled {
			ev.Stalled = age
			n.log.Warn("raftstore: disk or state machine hangs", "member", fmt.Sprintf("%x", n.id),
				"append", n.appending.age(), "apply", n.applying.age())
		} else {
			n.log.Info("raftstore: disk and state machine have recovered", "member", fmt.Sprintf("%x", n.id))
		}
		n.events.publish(ev)
	}
	if st.role == raft.StateLeader && age > 2*timeout && st.transferTerm != st.term {
		st.transferTerm = st.term // once a term
		n.transfer(0)
	}
	st.heartbeatsSuppressed = age > 4*timeout
}

// raftLogger logs the messages of raft. It logs information and warnings at debug level,
// because the loop itself logs the changes that operators act on.
type raftLogger struct{ log *slog.Logger }

var _ raft.Logger = raftLogger{}

func (l raftLogger) Debug(v ...any) {}

func (l raftLogger) Debugf(format string, v ...any) {}

func (l raftLogger) Info(v ...any) { l.log.Debug(fmt.Sprint(v...)) }

func (l raftLogger) Infof(format string, v ...any) { l.log.Debug(fmt.Sprintf(format, v...)) }

func (l raftLogger) Warning(v ...any) { l.log.Debug(fmt.Sprint(v...)) }

func (l raftLogger) Warningf(format string, v ...any) {
	l.log.Debug(fmt.Sprintf(format, v...))
}

func (l raftLogger) Error(v ...any) { l.log.Error(fmt.Sprint(v...)) }

func (l raftLogger) Errorf(format string, v ...any) { l.log.Error(fmt.Sprintf(format, v...)) }

func (l raftLogger) Fatal(v ...any) { panic(fmt.Sprint(v...)) }

func (l raftLogger) Fatalf(format string, v ...any) { panic(fmt.Sprintf(format, v...)) }

func (l raftLogger) Panic(v ...any) { panic(fmt.Sprint(v...)) }

func (l raftLogger) Panicf(format string, v ...any) { panic(fmt.Sprintf(format, v...)) }
