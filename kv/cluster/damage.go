//go:build linux

package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/raftstore"
)

// Damage describes a member whose data was bad or gone. A machine replaces such a member as soon as the other
// members have a quorum without it. Otherwise it needs a [Recovery], which the machines run by themselves if
// all of them answer and no write can be lost.
type Damage struct {
	// Time is when the machine gave up the member.
	Time   time.Time
	Reason string
	// Kept is the folder with the old data, or "" if there was none. The data of the next such member replaces it.
	Kept string `json:",omitempty"`
	// Salvaged is true if no other machine had the data, so that a recovery has used the readable part.
	// Losses then has the result of [member.Salvage].
	Salvaged bool     `json:",omitempty"`
	Losses   []string `json:",omitempty"`
}

// Damaged returns why the member on this machine cannot run with its data, or nil. It needs Run.
func (n *Node) Damaged() error {
	if err := n.damage.Load(); err != nil {
		return *err
	}
	return nil
}

// LastDamage returns the last member that this machine has given up. It needs Run.
func (n *Node) LastDamage() (d Damage, found bool) {
	if last := n.lastDamage.Load(); last != nil {
		return *last, true
	}
	return d, false
}

// isDamage reports whether a member has ended, or does not start, because of its data.
func isDamage(err error) bool {
	return errors.Is(err, raftstore.ErrCorrupt) || errors.Is(err, raftstore.ErrOtherStorage)
}

// noteStart records whether the start of the member has failed because of its data.
func (c *controller) noteStart(ctx context.Context, err error) {
	if ctx.Err() != nil { // an interrupted start tells nothing
		return
	}
	if !isDamage(err) {
		c.forgetDamage()
		return
	}
	err = flagtext.Innermost(err, raftstore.ErrCorrupt)
	if c.damage.Swap(&err) == nil {
		c.cfg.Logger.Error("the data of the store is bad on this machine, replacing the member", "err", err)
	}
}

func (c Config) damageFile() string { return filepath.Join(c.Dir, "damage.json") }

// loadDamage reads the record of an earlier run.
func (c *controller) loadDamage() {
	var d Damage
	text, err := os.ReadFile(c.cfg.damageFile())
	if err == nil && json.Unmarshal(text, &d) == nil { // the record only informs
		c.lastDamage.Store(&d)
	}
}

// recordDamage keeps the record in memory even if the disk refuses it.
func (c *controller) recordDamage(d Damage) {
	c.lastDamage.Store(&d)
	encode := func(w io.Writer) error { return json.NewEncoder(w).Encode(d) }
	if err := atomicfile.WriteFunc(c.cfg.damageFile(), encode, atomicfile.Options{Mode: 0o600, Sync: true}); err != nil {
		c.cfg.Logger.Warn("failed to record the replacement of the member", "err", err)
	}
}

// setAside moves the data of a damaged member to another folder, and records that with the time.
func (c *controller) setAside(folder string, d Damage) error {
	d.Time = time.Now()
	if _, err := os.Stat(c.cfg.dataDir()); err == nil || d.Salvaged { // a recovery may repeat this step
		d.Kept = folder
	}
	c.recordDamage(d)
	if err := c.moveData(folder); err != nil {
		return err
	}
	c.forgetDamage()
	return nil
}

// noteDeletedData takes the folder out of the last record if the user has deleted it. Otherwise the good data that
// a later recovery puts there would count as the damaged data.
func (c *controller) noteDeletedData() {
	d, found := c.LastDamage()
	if !found || d.Kept == "" {
		return
	}
	if _, err := os.Stat(d.Kept); errors.Is(err, os.ErrNotExist) {
		d.Kept = ""
		c.recordDamage(d)
	}
}

func (c *controller) forgetDamage() {
	c.damage.Store(nil)
	c.rating.Store(nil)
}

// A rating is one run of Remains in package member.
type rating struct {
	done   chan struct{}
	points uint64 // valid when done is closed
}

// ratingPatience keeps a survey within its time limit. Otherwise this machine would count as lost.
const ratingPatience = 5 * time.Second

// rankRemains returns the epoch and the result of Remains in package member. That reads the whole store, so it runs
// once for each damage, and may outlast a survey.
func (c *controller) rankRemains(ctx context.Context) (position, error) {
	fresh := &rating{done: make(chan struct{})}
	if c.rating.CompareAndSwap(nil, fresh) {
		go c.rate(fresh)
	}
	r := cmp.Or(c.rating.Load(), fresh)
	ctx, cancel := context.WithTimeout(ctx, ratingPatience)
	defer cancel()
	select {
	case <-r.done:
		return position{c.epoch(), max(r.points, 1)}, nil
	case <-ctx.Done():
		return position{}, errors.New("the damaged data is still being read: try again")
	}
}

func (c *controller) rate(r *rating) {
	ctx, cancel := c.untilStop(context.Background())
	defer cancel()
	points, err := friend.Of(new(member.Member)).Remains(ctx, c.cfg.dataDir())
	if err != nil {
		c.rating.CompareAndSwap(r, nil)
		return
	}
	r.points = points
	close(r.done)
}

// recoverFromDamage runs a [Recovery] by itself, if bad data has ended the quorum and nothing can be lost. That
// is so if all machines answer, and exactly half of the voters have their data: each majority that has
// acknowledged a write includes one of those voters. A store has two voters on two machines, and for a moment
// while it replaces a member.
func (c *controller) recoverFromDamage(ctx context.Context) {
	for c.cfg.RecoveryPort != 0 {
		select {
		case <-ctx.Done():
			return
		case <-wait.Beat(5 * c.interval()):
		}
		voters := c.votersAmong(c.id.Machines())
		if !c.cutOff.Load() || len(voters) == 0 || len(voters)%2 != 0 {
			continue
		}
		r, err := c.planRecovery(ctx, c.id.Machines())
		if err != nil || r.Source != c.id.Self() || len(r.Lost) > 0 {
			continue
		}
		// A member that does not start for another reason may have data that a later start can use.
		isAllCorrupt := slices.Equal(c.votersAmong(r.corrupt), r.Damaged)
		bad := len(r.Damaged) + len(c.votersAmong(r.empty))
		if !isAllCorrupt || 2*bad != len(voters) {
			continue
		}
		c.cfg.Logger.Warn("half of the members have bad data or none, recovering the store from the data of this machine")
		if err := c.lead(ctx, r.Recovery); err != nil && ctx.Err() == nil {
			c.cfg.Logger.Warn("the recovery has failed, retrying", "err", err)
		}
	}
}

// votersAmong returns the machines that have a voter, as far as the member on this machine knows.
func (c *controller) votersAmong(machines []trust.Machine) (voters []trust.Machine) {
	local := c.Member()
	if local == nil {
		return nil
	}
	members := local.Members()
	for _, machine := range machines {
		votes := func(m kv.Member) bool { return !m.Learner && slices.Equal(m.PeerURLs, c.cfg.peerURLs(machine)) }
		if slices.ContainsFunc(members, votes) {
			voters = append(voters, machine)
		}
	}
	return voters
}
