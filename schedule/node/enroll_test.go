//go:build linux

package node_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/config/jointoken"
	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/node"
)

// unattended is a machine whose Enrollment starts it in this process.
type unattended struct {
	node.Enrollment
	t    testing.TB
	cfg  node.Config
	node *node.Node
}

func newUnattended(t testing.TB, name string) *unattended {
	m := &unattended{t: t, cfg: config(t, name)}
	m.Dir, m.cfg.Dir = filepath.Join(m.cfg.Dir, "record"), filepath.Join(m.cfg.Dir, "machine")
	m.Start = func(context.Context) error {
		if m.node == nil {
			m.node = open(t, m.cfg)
		}
		return nil
	}
	return m
}

func (m *unattended) boot() error { return m.Run(limited(m.t), m.cfg) }

func (m *unattended) address() string { return m.cfg.Self.Addr.String() }

func (m *unattended) use(i node.Invite) { m.Join, m.Token = []string{i.Address}, i.Token }

func (m *unattended) awaitProblem(want string) {
	m.t.Helper()
	err := wait.Until(limited(m.t), func() error {
		if got := must(m.Problem()); !strings.Contains(got, want) {
			return fmt.Errorf("got the problem %q, want %q", got, want)
		}
		return nil
	})
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *unattended) leave() {
	check(m.node.Leave(limited(m.t)))
	check(os.RemoveAll(m.cfg.Dir))
	m.node = nil
}

func (m *unattended) wantOutside(problem string) {
	m.t.Helper()
	if _, err := os.Stat(m.cfg.Dir); err == nil {
		m.t.Errorf("%s exists, want no machine", m.cfg.Dir)
	}
	m.awaitProblem(problem)
}

func TestEnrolledMachinesFormOneClusterOnce(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a, b := newUnattended(t, "a"), newUnattended(t, "b")
		key := must(jointoken.NewKey(1, time.Now().Add(time.Hour)))
		a.JoinKey, a.Peers = key.String(), []string{b.address()}
		b.Join, b.Token = []string{b.address(), a.address()}, key.Tokens()[0].String() // only the second address answers
		joined := make(chan error, 1)
		go func() { joined <- b.boot() }()
		b.awaitProblem("it keeps trying: check the address")
		check(a.boot())
		check(<-joined)
		awaitStatus(t, a.node, "a up; b up")

		for _, m := range []*unattended{a, b} {
			again := m.Enrollment
			again.Start = func(context.Context) error { t.Error("a later boot calls Start"); return nil }
			check(again.Run(t.Context(), m.cfg))
		}
		a.leave()
		check(a.boot())
		a.wantOutside("it has left its cluster")

		check(os.RemoveAll(a.Dir)) // a new disk
		if err := a.boot(); !errors.Is(err, node.ErrClusterExists) {
			t.Errorf("got %v, want ErrClusterExists", err)
		}
		a.Peers = nil // as if they were off
		check(a.boot())
		a.wantOutside("a cluster exists already at " + b.address())

		a.JoinKey = ""
		a.use(must(b.node.Invite(t.Context(), time.Hour)))
		check(a.boot())
		awaitStatus(t, b.node, "b up; a up")
		a.leave()
		check(a.boot())
		a.wantOutside("it has left its cluster")
	})
}

func TestAnEnrollmentReportsARefusal(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a, b := start(t, config(t, "a"), nil), newUnattended(t, "b")
		b.use(must(a.Invite(t.Context(), -time.Second)))
		if err := b.boot(); !errors.Is(err, trust.ErrRefused) {
			t.Errorf("got %v, want ErrRefused", err)
		}
		b.wantOutside("the token is wrong, used or expired")
		b.use(must(a.Invite(t.Context(), time.Hour)))
		check(b.boot())
		awaitStatus(t, a, "a up; b up")
	})
}

func TestAnEnrollmentContinuesAfterAPowerCut(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a, b := newUnattended(t, "a"), newUnattended(t, "b")
		// cutBeforeStart leaves a machine that is in the cluster and has never run.
		cutBeforeStart := func(m *unattended) trust.Machine {
			ctx, cut := context.WithCancel(limited(t))
			e := m.Enrollment
			e.Start = func(context.Context) error { cut(); return errors.New("no power") }
			if err := e.Run(ctx, m.cfg); !errors.Is(err, context.Canceled) {
				t.Fatalf("got %v, want context.Canceled", err)
			}
			return must(trust.Load(m.cfg.Dir)).Self()
		}
		check(os.MkdirAll(a.cfg.Dir+".enroll/half", 0o700))
		self := cutBeforeStart(a)
		if check(a.boot()); a.node.Identity().Self() != self {
			t.Errorf("got %v, want the machine of the first boot, %v", a.node.Identity().Self(), self)
		}

		// The cluster admits b, but the result does not reach its place.
		b.use(must(a.node.Invite(t.Context(), time.Hour)))
		ctx, cut := context.WithCancel(limited(t))
		e, attempts := b.Enrollment, 0
		e.Prepare = func(context.Context, *node.Config) error {
			if attempts++; attempts > 1 {
				cut()
				return ctx.Err()
			}
			return os.Symlink("missing", b.cfg.Dir)
		}
		if err := e.Run(ctx, b.cfg); !errors.Is(err, context.Canceled) || len(a.node.Identity().Machines()) != 2 {
			t.Fatalf("got %v and the machines %v, want context.Canceled and two", err, a.node.Identity().Machines())
		}
		check(os.Remove(b.cfg.Dir))
		cutBeforeStart(b)
		check(b.boot())
		awaitStatus(t, a.node, "a up; b up")
		if files := must(os.ReadDir(b.Dir)); len(files) != 1 {
			t.Errorf("got the files %v, want only the record", files)
		}
	})
}

func TestAnEnrollmentReplacesNoFilesAndTrustsNoDamagedRecord(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		m := newUnattended(t, "a")
		data := filepath.Join(m.cfg.Dir, "data")
		check(os.MkdirAll(data, 0o700))
		check(m.boot())
		if _, err := os.Stat(data); err != nil || m.node != nil {
			t.Errorf("got %v and the node %v, want the old files and no node", err, m.node)
		}
		check(os.RemoveAll(m.cfg.Dir))
		check(os.WriteFile(filepath.Join(m.Dir, "record.json"), []byte("{"), 0o600))
		wantError(t, m.boot(), "record.json")
	})
}
