package raftstore

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/strakeproject/strake/raftstore/internal/durable"
)

// Config configures a Node. A field that is zero gets the default named in its comment.
type Config struct {
	// Dir is the data directory. Open makes it if it is missing. If it holds a member, Open
	// restarts that member, else it starts a new one.
	Dir string
	// Name is this member's name in Initial. Only a new member needs it.
	Name string
	// Initial lists all members of a new cluster, this one included. All of them need the same
	// list and Token. Ignored if Dir holds a member.
	Initial []InitialMember
	// Join is the existing cluster that a new member joins. Set it instead of Initial. Before
	// Open, add the member to the cluster with AddLearner and one of its URLs. Ignored if Dir
	// holds a member.
	Join *Cluster
	// URLs are the URLs under which the other members reach this one. Only a member that joins
	// needs them. ErrNoLeader tells if the cluster knows none of them.
	URLs []string
	// Token distinguishes clusters with the same members. Default "etcd-cluster".
	Token string

	// StateMachine, Log and Transport are required. The node closes them when it ends, or when
	// Open fails.
	StateMachine StateMachine
	Log          LogStore
	Transport    Transport

	// Levels tells which commands this version knows. Default: all commands count as known,
	// and the cluster stays at level 0.
	Levels Levels
	// HoldLevel keeps the cluster's level from rising while it returns an error, for example while
	// this member may still go back to its previous version. It must not block. Default: no hold.
	HoldLevel func() error
	// RollbackWindow is how long after Open the level cannot rise, so that an operator can go back to
	// the previous version. It does not apply to a member that was founded or joined with this
	// version's MaxLevel, because that has no previous version. Default: no window.
	RollbackWindow time.Duration

	// Lead, if not nil, is called when this member is elected and has applied all entries of
	// earlier leaders. Its context ends with the leadership. The next call begins after this
	// one has returned.
	Lead func(ctx context.Context, term uint64)
	// Answer serves the requests of [Node.AskLeader] on the leader of a term. It is called concurrently,
	// possibly before Lead, and must not block. Default: no request is answered.
	Answer func(term uint64, request []byte) []byte

	// TickInterval is the unit of the raft clock. Default 100 ms.
	TickInterval time.Duration
	// HeartbeatTicks is the time between two heartbeats of a leader, in ticks. Default 1.
	HeartbeatTicks int
	// ElectionTicks is the election timeout in ticks. A member that receives no heartbeat for
	// one to two election timeouts, chosen at random, starts an election. Default 10.
	ElectionTicks int

	// MaxCommandBytes is the maximum size of one command. Default 10 MiB.
	MaxCommandBytes int64
	// MaxQueueBytes is the maximum size of the queue of commands that wait for the log. When
	// the queue is full, Propose fails with ErrOverloaded. Default 32 MiB.
	MaxQueueBytes int64
	// MaxUncommittedBytes limits the commands in the log that are not applied yet. Above the
	// limit new commands wait in the queue. Default 64 MiB.
	MaxUncommittedBytes int64
	// TailCacheBytes is the maximum size of the recent log entries in memory. Default 32 MiB.
	TailCacheBytes int64

	// LogRetainBytes is how much of the log every member keeps, for members that lag. Default 64 MiB.
	// Node.ShrinkLog keeps less. A member calls it by itself if its log has a 16th of this size, and has
	// grown by less than a 64th during a FlushInterval.
	LogRetainBytes int64
	// LogCapBytes is how much of the log a leader keeps at most while an active member needs
	// it. A member that lags even more gets a snapshot. Default 1 GiB.
	LogCapBytes int64
	// FlushBytes is how much the log may grow before the state is flushed. A restart replays
	// about that much at most. Default 128 MiB.
	FlushBytes int64
	// FlushInterval is the maximum time between two flushes of a changed state. Default 10 min.
	FlushInterval time.Duration

	// VerifyInterval is the time between two checks of all data, see [Verifier]. Default 24 h.
	VerifyInterval time.Duration

	// FS is the file system of Dir. Default: the operating system's.
	FS FS
	// Rand is the source of ids. Default: crypto/rand.Reader.
	Rand io.Reader
	// Now returns the time of the wall clock, for Command.Wall. Default time.Now.
	Now func() time.Time
	// Elapsed returns the time of a monotonic clock, for Command.Stamp. Default: the time
	// since Open.
	Elapsed func() time.Duration
	// Logger gets a line for each event that an operator acts on. Default: none.
	Logger *slog.Logger
}

// InitialMember is a member of a new cluster.
type InitialMember struct {
	Name string
	// URLs are the URLs under which the other members reach it, like
	// "http://10.0.0.1:2380".
	URLs []string
}

// Size limits of one log entry and of one call of Apply. Large entries save syncs, because
// syncing tens of KiB is as fast as syncing a few bytes. Above 1 MiB they add latency.
const (
	maxEntryBytes    = 1 << 20
	maxEntryCommands = 4096
	// maxAppendsInFlight limits the appends that wait for the disk. Commands that arrive
	// meanwhile share the next entry.
	maxAppendsInFlight = 2
)

func (c *Config) fill() error {
	switch {
	case c.Dir == "":
		return errors.New("raftstore: Config.Dir is empty")
	case c.StateMachine == nil:
		return errors.New("raftstore: Config.StateMachine is nil")
	case lacksFunction(c.StateMachine):
		return errors.New("raftstore: InMemory needs all three functions")
	case c.Log == nil:
		return errors.New("raftstore: Config.Log is nil")
	case c.Transport == nil:
		return errors.New("raftstore: Config.Transport is nil")
	}
	c.Token = cmp.Or(c.Token, "etcd-cluster")
	c.TickInterval = cmp.Or(c.TickInterval, 100*time.Millisecond)
	c.HeartbeatTicks = cmp.Or(c.HeartbeatTicks, 1)
	c.ElectionTicks = cmp.Or(c.ElectionTicks, 10)
	c.MaxCommandBytes = cmp.Or(c.MaxCommandBytes, 10<<20)
	c.MaxQueueBytes = cmp.Or(c.MaxQueueBytes, 32<<20)
	c.MaxUncommittedBytes = cmp.Or(c.MaxUncommittedBytes, 64<<20)
	c.TailCacheBytes = cmp.Or(c.TailCacheBytes, 32<<20)
	c.LogRetainBytes = cmp.Or(c.LogRetainBytes, 64<<20)
	c.LogCapBytes = cmp.Or(c.LogCapBytes, 1<<30)
	c.FlushBytes = cmp.Or(c.FlushBytes, 128<<20)
	c.FlushInterval = cmp.Or(c.FlushInterval, 10*time.Minute)
	c.VerifyInterval = cmp.Or(c.VerifyInterval, 24*time.Hour)
	if c.VerifyInterval < 0 {
		return fmt.Errorf("raftstore: Config.VerifyInterval is %v, must not be negative", c.VerifyInterval)
	}
	if c.ElectionTicks <= c.HeartbeatTicks {
		return fmt.Errorf("raftstore: Config.ElectionTicks is %d, must exceed HeartbeatTicks, which is %d", c.ElectionTicks, c.HeartbeatTicks)
	}
	c.fillSeams()
	return nil
}

// fillSeams sets the defaults of the fields that tests replace: file system, clocks, random
// numbers and logger.
func (c *Config) fillSeams() {
	c.FS = cmp.Or[FS](c.FS, durable.OS())
	if s, ok := c.StateMachine.(*inMemory); ok {
		s.files = c.FS
	}
	c.Rand = cmp.Or(c.Rand, rand.Reader)
	if c.Now == nil {
		c.Now = time.Now
	}
	if c.Elapsed == nil {
		start := time.Now()
		c.Elapsed = func() time.Duration { return time.Since(start) }
	}
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
}
