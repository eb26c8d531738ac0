//go:build linux

package node

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/config/jointoken"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/kv/trust"
)

// Enrollment starts a cluster or joins one without an operator. It is safe to run at each boot, and to
// interrupt at any time. A record in Dir has the phase:
//
//	waiting ──> entered ──> done       after Config.Dir exists, and after the machine is ready
//	   └──> refused                    the next Run tries again
//
// A machine that was in a cluster never starts another one, and joins again only with another token.
type Enrollment struct {
	// Dir keeps the record. It must outlast Config.Dir, and lie outside of it. Required.
	Dir string
	// Join has the addresses at which to try Token. Default: the machine starts a cluster.
	Join  []string
	Token string
	// JoinKey has tokens that the new cluster accepts, see [trust.Identity.AcceptJoinKey]. Default: none.
	JoinKey string
	// Peers are the addresses of the other machines. If one of them is in a cluster, the machine starts
	// none: it has probably lost its disk. Default: none.
	Peers []string

	// Prepare runs before each attempt, and may change the Config. Default: nothing.
	Prepare func(context.Context, *Config) error
	// Start runs the machine in Config.Dir, for example as a service. It may be called again. Required.
	Start func(context.Context) error
}

// The files in Enrollment.Dir.
const (
	recordFile = "record.json"
	newKeyFile = "key.json" // only during a join
)

// enrollRecord is the content of recordFile.
type enrollRecord struct {
	Phase enrollPhase
	// Used is true once the machine has been in a cluster, or has found one at its peers.
	Used bool `json:",omitempty"`
	// TokenHash is the hash of the token that the Enrollment had while the machine was in a cluster.
	TokenHash string `json:",omitempty"`
	Problem   string `json:",omitempty"`
}

type enrollPhase string

const (
	phaseWaiting enrollPhase = "waiting"
	phaseRefused enrollPhase = "refused"
	phaseEntered enrollPhase = "entered"
	phaseDone    enrollPhase = "done"
)

// ErrClusterExists means that a machine in Enrollment.Peers is in a cluster. A retry starts none, either.
var ErrClusterExists = errors.New("a cluster exists already")

// enrollment is one call of Enrollment.Run.
type enrollment struct {
	Enrollment
	cfg    Config
	record enrollRecord
}

// Run returns nil when the machine in cfg.Dir is ready, or if there is nothing to do. It retries until ctx
// ends, except after [trust.ErrRefused] and [ErrClusterExists]. It ignores cfg.Join.
func (e Enrollment) Run(ctx context.Context, cfg Config) error {
	if err := cmp.Or(cfg.fill(), e.check()); err != nil {
		return err
	}
	if err := os.MkdirAll(e.Dir, 0o700); err != nil {
		return err
	}
	lock, err := lockDir(e.Dir)
	if err != nil {
		return err
	}
	defer lock.Close()
	r := &enrollment{Enrollment: e, cfg: cfg}
	if r.record, err = readRecord(e.Dir); err != nil {
		return err
	}
	switch phase := r.record.Phase; {
	case r.isInCluster() && phase != phaseWaiting && phase != phaseEntered:
		cfg.Logger.Info("this machine is in a cluster already")
		return r.markUsed(phaseDone)
	case r.isInCluster():
	case r.record.Used && (len(e.Join) == 0 || r.record.TokenHash == r.tokenHash()):
		cfg.Logger.Warn("not entering a cluster", "reason", cmp.Or(r.record.Problem, hasLeft))
		return nil
	default:
		if err := r.retry(ctx, phaseWaiting, r.enter); err != nil {
			return err
		}
	}
	if err := r.markUsed(phaseEntered); err != nil {
		return err
	}
	if err := r.retry(ctx, phaseEntered, r.start); err != nil {
		return err
	}
	return r.markUsed(phaseDone)
}

const hasLeft = "it has left its cluster, and enters none by itself without a new token"

// Problem tells why the Enrollment in Dir has not put the machine into a cluster. Call it only for a
// machine that is in none. It returns "" if there is no record.
func (e Enrollment) Problem() (string, error) {
	r, err := readRecord(e.Dir)
	switch {
	case r.Phase == phaseWaiting:
		return "it keeps trying: " + cmp.Or(r.Problem, "the first attempt is running"), err
	case r.Phase == phaseRefused:
		return r.Problem, err
	case r.Used:
		return hasLeft, err
	}
	return "", err
}

func (e Enrollment) check() (err error) {
	switch {
	case e.Dir == "" || e.Start == nil:
		err = errors.New("an enrollment needs Dir and Start")
	case len(e.Join) > 0 || e.Token != "":
		if _, err = trust.ParseToken(e.Token); len(e.Join) == 0 || e.JoinKey != "" {
			err = errors.New("an enrollment with Token needs Join, and has no JoinKey")
		}
	case e.JoinKey != "":
		_, err = jointoken.ParseKey(e.JoinKey)
	}
	return err
}

// retry repeats a step, and records and logs each new error.
func (r *enrollment) retry(ctx context.Context, phase enrollPhase, step func(context.Context) error) error {
	r.record.Phase, r.record.Problem = phase, ""
	for delay := 250 * time.Millisecond; ; delay = min(2*delay, 5*time.Second) {
		if err := r.save(); err != nil {
			return err
		}
		err := step(ctx)
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, trust.ErrRefused), errors.Is(err, ErrClusterExists):
			r.record.Phase, r.record.Problem = phaseRefused, flagtext.Of(err)
			r.record.Used = r.record.Used || errors.Is(err, ErrClusterExists)
			return errors.Join(err, r.save())
		case flagtext.Of(err) != r.record.Problem:
			r.record.Problem = flagtext.Of(err)
			r.cfg.Logger.Warn("failed to enter the cluster, retrying", "err", r.record.Problem)
		}
		select {
		case <-ctx.Done():
			return errors.Join(ctx.Err(), r.save())
		case <-time.After(delay):
		}
	}
}

// enter makes one attempt.
func (r *enrollment) enter(ctx context.Context) error {
	if r.isInCluster() { // an operator was faster
		return nil
	}
	cfg := r.cfg
	if r.Prepare != nil {
		if err := r.Prepare(ctx, &cfg); err != nil {
			return err
		}
	}
	cfg.Dir, cfg.Join = r.cfg.Dir, Invite{}
	if cfg.Notify == nil {
		cfg.Notify = r.cfg.Notify
	}
	atomicfile.RemoveEmpty(cfg.Dir) // only a missing directory is safe in a power cut
	if len(r.Join) > 0 {
		return r.join(ctx, cfg)
	}
	return cfg.enter(ctx, nil, func(ctx context.Context) (*trust.Identity, error) { // fails until the network is up
		if err := r.checkPeers(ctx); err != nil {
			return nil, err
		}
		r.cfg.Logger.Info("starting a new cluster")
		return cfg.create(ctx)
	})
}

func (r *enrollment) join(ctx context.Context, cfg Config) (failed error) {
	for _, address := range r.Join {
		cfg.Join = Invite{address, r.Token}
		err := initWith(ctx, cfg, filepath.Join(r.Dir, newKeyFile))
		if err == nil {
			r.cfg.Logger.Info("joined the cluster", "at", address)
			return nil
		}
		if errors.Is(err, trust.ErrRefused) {
			return fmt.Errorf("%s: %w", address, err)
		}
		failed = errors.Join(failed, err)
	}
	return failed
}

func (r *enrollment) checkPeers(ctx context.Context) error {
	probing, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	var probes errgroup.Group
	for _, peer := range r.Peers {
		probes.Go(func() error {
			if trust.IsServer(probing, net.JoinHostPort(peer, fmt.Sprint(r.cfg.Ports.API))) {
				return fmt.Errorf("%w at %s, so this machine starts no second one", ErrClusterExists, peer)
			}
			return nil
		})
	}
	return cmp.Or(probes.Wait(), ctx.Err())
}

// start runs the machine, and waits until it is ready.
func (r *enrollment) start(ctx context.Context) error {
	if !r.isInCluster() { // an operator has taken it out
		return nil
	}
	if err := r.Start(ctx); err != nil {
		return err
	}
	cfg := r.cfg
	cfg.Self = trust.Machine{ID: cfg.Self.ID} // an operator may have chosen another name
	c, err := Connect(cfg)
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := c.Ready(ctx); err != nil {
		return fmt.Errorf("this machine is in the cluster, but not ready: %w", err)
	}
	self := c.id.Self()
	if r.JoinKey != "" && c.id.Machines()[0] == self {
		if err := c.id.AcceptJoinKey(ctx, c.Store(), r.JoinKey); err != nil {
			return err
		}
	}
	r.cfg.Logger.Info("this machine is ready", "machine", self.Name, "address", self.Addr)
	return nil
}

// isInCluster also counts a damaged or unreadable directory, so that Run never replaces one.
func (r *enrollment) isInCluster() bool {
	entries, err := os.ReadDir(r.cfg.Dir)
	return len(entries) > 0 || err != nil && !errors.Is(err, fs.ErrNotExist)
}

func (r *enrollment) tokenHash() string { return jointoken.Hash([]byte(r.Token)) }

// markUsed records that the machine is in a cluster, and deletes the keys of interrupted attempts.
func (r *enrollment) markUsed(phase enrollPhase) error {
	r.record = enrollRecord{Phase: phase, Used: true, TokenHash: r.tokenHash()}
	removeAttempts(filepath.Clean(r.cfg.Dir))
	return errors.Join(r.save(), os.RemoveAll(filepath.Join(r.Dir, newKeyFile)))
}

func (r *enrollment) save() error {
	if saved, err := readRecord(r.Dir); err == nil && saved == r.record {
		return nil
	}
	text, _ := json.Marshal(r.record) // cannot fail
	return atomicfile.Write(filepath.Join(r.Dir, recordFile), bytes.NewReader(text), atomicfile.Options{Mode: 0o600, Sync: true})
}

func readRecord(dir string) (r enrollRecord, err error) {
	path := filepath.Join(dir, recordFile)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	}
	if err != nil {
		return r, err
	}
	if err := json.Unmarshal(text, &r); err != nil {
		return enrollRecord{}, fmt.Errorf("%s: %w", path, err)
	}
	return r, nil
}
