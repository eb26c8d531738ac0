//go:build linux

package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"path"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/raftstore"
)

// RecoveryPath begins the path of each request to [Node.RecoveryHandler].
const RecoveryPath = "/cluster/v1/recovery/"

// The requests below RecoveryPath. Each posts a recoveryRecord, and gets a machineState.
const (
	askState  = "state"
	askSurvey = "survey" // also sets HasQuorum
	askPause  = "pause"
	askLead   = "lead"
)

// machineState is what a machine says about itself.
type machineState struct {
	Version   uint64 // of its list of machines
	Untrusted bool   // the caller is not in that list; the fields below are empty

	Machines     []trust.Machine
	Position     position
	PlannedEpoch uint64 // of its recoveryRecord
	Damaged      bool
	// Readable ranks a member with bad data, see controller.rankRemains. Only a survey sets it.
	Readable   position `json:",omitzero"`
	HasQuorum  bool
	Recovering bool // it may still commit or complete a plan
}

var errNoAnswer = errors.New("does not respond")

func (n *Node) ask(ctx context.Context, m trust.Machine, question string, r recoveryRecord) (s machineState, err error) {
	limits := map[string]time.Duration{askState: n.scale(requestTimeout), askSurvey: 20 * time.Second, askPause: time.Minute, askLead: recoveryTimeout}
	ctx, cancel := context.WithTimeout(ctx, limits[question])
	defer cancel()
	body, _ := json.Marshal(r) // cannot fail for this type
	status, body, err := n.send(ctx, http.MethodPost, "https://"+netip.AddrPortFrom(m.Addr, n.cfg.RecoveryPort).String()+RecoveryPath+question, body)
	switch {
	case err != nil:
		return s, fmt.Errorf("%s %w: %w", m.Name, errNoAnswer, err)
	case status == http.StatusConflict:
		return s, fmt.Errorf("on %s: %s", m.Name, bytes.TrimSpace(body))
	case status != http.StatusOK || json.Unmarshal(body, &s) != nil:
		return s, fmt.Errorf("%s responds with status %d, and not with its state", m.Name, status)
	case s.Untrusted && s.Version >= friend.Of(n.id).Version():
		return s, ErrRemoved
	case s.Untrusted:
		return s, fmt.Errorf("%s was down when %s joined, and does not trust it: turn one of them off", m.Name, n.id.Self().Name)
	}
	return s, nil
}

// RecoveryHandler serves the requests of a [Recovery] while Run runs. Serve it at RecoveryPath and
// Config.RecoveryPort, with [trust.Identity.Server] and tls.VerifyClientCertIfGiven. It checks its clients
// itself, because it tells former machines that they are out.
func (n *Node) RecoveryHandler() http.Handler {
	trusted := n.id.Require(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if s, err := n.answer(r); err != nil {
			http.Error(w, err.Error(), http.StatusConflict)
		} else {
			_ = json.NewEncoder(w).Encode(s) // the client reports a lost connection
		}
	}))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if version := friend.Of(n.id).Version(); r.TLS != nil && len(r.TLS.VerifiedChains) > 0 && n.id.Verify(*r.TLS) != nil {
			_ = json.NewEncoder(w).Encode(machineState{Version: version, Untrusted: true})
			return
		}
		trusted.ServeHTTP(w, r)
	})
}

func (n *Node) answer(request *http.Request) (s machineState, err error) {
	var r recoveryRecord
	if err := json.NewDecoder(io.LimitReader(request.Body, 4<<20)).Decode(&r); err != nil {
		return s, err
	}
	question := path.Base(request.URL.Path)
	if question == askSurvey {
		n.awaitStart(request.Context())
	}
	c := n.running.Load()
	if c == nil {
		return s, errStarting
	}
	ctx, cancel := c.untilStop(context.WithoutCancel(request.Context()))
	defer cancel()
	switch question {
	case askLead:
		return s, c.lead(ctx, r.Recovery)
	case askSurvey:
		return c.survey(ctx)
	case askPause:
		if err := c.pause(ctx, r); err != nil {
			return s, err
		}
	case askState:
	default:
		return s, fmt.Errorf("unknown request %q", question)
	}
	return c.state()
}

// untilStop returns a context that ends with Run, or after recoveryTimeout.
func (c *controller) untilStop(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(parent, recoveryTimeout)
	go func() {
		select {
		case <-c.stopped:
			cancel()
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}

var errStarting = errors.New("the store is still starting: try again")

// awaitStart waits for a member that starts, because it may complete the quorum or have the most data.
func (n *Node) awaitStart(ctx context.Context) {
	starting, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	_ = wait.Until(starting, func() error {
		c := n.running.Load()
		if c == nil {
			return errStarting
		}
		if _, err := c.state(); errors.Is(err, errStarting) {
			return err
		}
		return nil
	})
}

func (c *controller) survey(ctx context.Context) (s machineState, err error) {
	hasQuorum := c.CheckQuorum(ctx) == nil
	s, err = c.state()
	s.HasQuorum = hasQuorum
	if err == nil && s.Damaged && errors.Is(c.Damaged(), raftstore.ErrCorrupt) {
		s.Readable, err = c.rankRemains(ctx)
	}
	return s, err
}

// state reads the flag, the record and the version in the order in which a commit passes through them.
// So a committed plan never looks dropped.
func (c *controller) state() (s machineState, err error) {
	s.Recovering = c.recovering.Load()
	r, err := c.cfg.readRecord()
	if err != nil {
		return s, err
	}
	s.Version, s.Machines = friend.Of(c.id).Version(), c.id.Machines()
	if r != nil && r.LockedOut {
		return s, ErrRemoved
	}
	if r != nil {
		s.Position, s.PlannedEpoch, s.Recovering = r.Position, r.Epoch, s.Recovering || r.Committed
		return s, nil
	}
	if m := c.Member(); m != nil {
		if m.Err() != nil { // the next check tells whether it starts again
			return s, errStarting
		}
		last, err := friend.Of(m).Node().LastEntry()
		s.Position = position{c.epoch(), last.Term, last.Index}
		return s, err
	}
	if s.Damaged, err = member.Exists(c.cfg.dataDir()); s.Damaged && !c.broken.Load() {
		return s, errStarting
	}
	return s, err
}
