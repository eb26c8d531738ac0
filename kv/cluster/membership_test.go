//go:build linux

package cluster_test

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
)

func wantIs(t testing.TB, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("got %v, want %v", err, want)
	}
}

// direct returns a client of the v2 API of the member on m.
func (m *machine) direct() *client.Client {
	return must(client.New(client.Config{Endpoints: []string{"https://" + m.self.Addr.String() + ":12379"}, Transport: memnet.Transport(m.t, m.id.Client())}))
}

func TestARemovalRightAfterAFailureKeepsTheQuorum(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a, ctx := create(t, 3), t.Context()
		b, c := a.admit("b"), a.admit("c")
		a.awaitMembers("a b c")
		b.stop()
		if a.direct().RemoveMember(ctx, c.Member().ID()) == nil {
			t.Fatal("the v2 API has removed c")
		}
		wantIs(t, a.Remove(ctx, c.id.Self()), cluster.ErrWouldLoseQuorum)
		a.awaitMembers("a b? c")

		// With a spare, the same removal is safe.
		b.start()
		a.awaitMembers("a b c")
		must(0, a.admit("d").Ready(ctx))
		b.stop()
		must(0, a.Remove(ctx, c.id.Self()))
		a.awaitMembers("a b? d")
	})
}

func TestTheMembersCompleteARecordedRemoval(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a, ctx := create(t, 3), t.Context()
		b := a.admit("b")
		a.awaitMembers("a b")
		must(a.Store().Set(ctx, "/_cluster/store/removals/"+b.id.Self().KeyHash, "", kv.SetOptions{}))
		a.await("1 0", func() string {
			return fmt.Sprint(len(a.id.Machines()), len(must(a.Store().Get(ctx, "/_cluster/store/removals", kv.GetOptions{})).Node.Nodes))
		})
		a.awaitMembers("a")
	})
}

func TestAWitnessPassesTheLeadershipOn(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a := create(t, 3)
		w := a.admit("witness")
		a.awaitMembers("a witness")
		must(0, a.Member().TransferLeadership(t.Context(), w.Member().ID()))
		a.await(fmt.Sprint(a.Member().ID()), func() string { return fmt.Sprint(a.Member().Leader()) })
	})
}

func TestACertificateFromAWrongClockIsAccepted(t *testing.T) {
	t.Parallel()
	a := create(t, 1)
	must(0, os.Remove(a.cfg.Dir+"/certificate.json"))
	var expired *tls.Certificate
	synctest.Test(t, func(*testing.T) { expired = must(must(trust.Load(a.cfg.Dir)).Certificate()) }) // in the year 2000
	if time.Now().Before(expired.Leaf.NotAfter) {
		t.Fatal("the certificate is still valid")
	}
	l := must(tls.Listen("tcp", a.self.Addr.String()+":12382", &tls.Config{Certificates: []tls.Certificate{*expired}}))
	defer l.Close()
	go http.Serve(l, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	settings := a.id.Client()
	settings.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return expired, nil }
	peer := http.Client{Transport: &http.Transport{TLSClientConfig: settings}}
	for _, port := range []string{":12379", ":12380", ":12382"} {
		response := must(peer.Get("https://" + a.self.Addr.String() + port + "/version"))
		if response.Body.Close(); response.StatusCode != http.StatusOK {
			t.Errorf("port %s: got %s", port, response.Status)
		}
	}
}

func TestARecoveryUsesTheLatestDataAndEndsOldWatches(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a, ctx := create(t, 5), t.Context()
		b, lost := a.admit("b"), []*machine{a.admit("c"), a.admit("d"), a.admit("e")}
		a.awaitMembers("a b c d e")
		_, err := a.PlanRecovery(ctx)
		wantIs(t, err, cluster.ErrHasQuorum)
		a.stop()
		b.awaitMembers("a? b c d e")
		must(b.Store().Set(ctx, "/color", "red", kv.SetOptions{}))
		must(0, b.Member().CheckHealth(ctx))
		b.stop()
		lost[0].awaitMembers("a? b? c d e")
		missed := must(lost[0].Store().Set(ctx, "/color", "blue", kv.SetOptions{}))
		for _, m := range lost {
			m.stop()
		}
		a.start()
		b.start()
		must(0, a.Recover(ctx, must(a.PlanRecovery(ctx))))
		a.awaitMembers("a b")
		_, err = a.Store().Watch(ctx, "/color", kv.WatchOptions{From: missed.Index + 1})
		wantIs(t, err, kv.ErrHistoryCleared)

		// The lost machines would have a quorum of their own.
		for _, m := range lost {
			m.start()
		}
		for _, m := range lost {
			m.await(cluster.ErrRemoved.Error(), func() string { return fmt.Sprint(m.Err()) })
		}
		if got := must(a.Store().Get(ctx, "/color", kv.GetOptions{})); got.Node.Value != "red" || got.Index <= missed.Index {
			t.Errorf("got %s at index %d, want red after %d", got.Node.Value, got.Index, missed.Index)
		}
	})
}

// loseHalf stops two of four members. It returns the plan of a recovery, its source and the other survivor.
func loseHalf(t testing.TB) (plan cluster.Recovery, source, other *machine, lost []*machine) {
	source = create(t, 4)
	other, lost = source.admit("b"), []*machine{source.admit("c"), source.admit("d")}
	source.awaitMembers("a b c d")
	for _, m := range lost {
		m.stop()
	}
	plan = must(source.PlanRecovery(t.Context()))
	if plan.Source != source.id.Self() {
		source, other = other, source
	}
	return plan, source, other, lost
}

// awaitPause starts the lost machines, and checks that m gives them no quorum while it waits for the source.
func (m *machine) awaitPause(source *machine, lost []*machine) {
	m.t.Helper()
	for _, l := range lost {
		l.start()
	}
	m.await("no quorum: waiting for the recovery on "+source.self.Name, func() string { return fmt.Sprint(m.Err()) })
	wantIs(m.t, lost[0].CheckQuorum(m.t.Context()), cluster.ErrNoQuorum)
}

func TestARecoveryIsDroppedIfItsSourceFailsBeforeTheCommit(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		plan, source, other, lost := loseHalf(t)
		other.afterPause.Store(new(source.stop))
		if other.Recover(t.Context(), plan) == nil {
			t.Fatal("the recovery has succeeded without its source")
		}
		source.stop()
		other.awaitPause(source, lost)
		source.start()
		source.awaitMembers("a b c d")
		for _, m := range []*machine{source, other} { // nothing stays that could hinder the next recovery
			m.await("[]", func() string { return fmt.Sprint(must(filepath.Glob(m.cfg.Dir + "/*recover*"))) })
		}
	})
}

// The other survivor misses the commit, and meets the lost machines first.
func TestASurvivorCompletesARecoveryWhoseCommitItHasMissed(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		plan, source, other, lost := loseHalf(t)
		ctx := t.Context()
		other.afterPause.Store(new(other.stopRun))
		must(0, source.Recover(ctx, plan))
		must(source.Store().Set(ctx, "/color", "red", kv.SetOptions{}))
		source.stop()
		other.stop()
		other.start()
		other.awaitPause(source, lost)
		source.start()
		other.awaitMembers("a b")
		must(other.Store().Get(ctx, "/color", kv.GetOptions{}))
	})
}

// recoverUnnoticed returns the stopped source of a recovery, and a survivor that has missed the commit.
func recoverUnnoticed(t testing.TB) (source, other *machine) {
	plan, source, other, _ := loseHalf(t)
	other.afterPause.Store(new(other.stopRun))
	must(0, source.Recover(t.Context(), plan))
	source.stop()
	other.stop()
	other.afterPause.Store(nil)
	other.start()
	return source, other
}

func TestARecoveryCanBeRepeatedWithoutItsSource(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		source, other := recoverUnnoticed(t)
		must(0, other.Recover(t.Context(), must(other.PlanRecovery(t.Context()))))
		source.start()
		source.await(cluster.ErrRemoved.Error(), func() string { return fmt.Sprint(source.Err()) })
		other.awaitMembers(other.self.Name)
	})
}
