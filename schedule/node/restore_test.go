//go:build linux

package node_test

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/schedule/internal/data/copies"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/schedule/record"
)

func TestARestoreChoosesAHistoryOnlyWithoutDoubt(t *testing.T) {
	for _, c := range []struct {
		name    string
		backups string // the history of each, from hour 0 on; d is a drill
		history string
		at      int64
		want    string
	}{
		{name: "one cluster", backups: "aaa", want: "a2"},
		{name: "a second loss", backups: "aabb", want: "b3"},
		{name: "the time before the first loss", backups: "aabb", at: 1, want: "a1"},
		{name: "two clusters at once", backups: "aba", want: "doubt: a 0-2 false, b 1-1 false"},
		{name: "a drill comes last", backups: "aad", want: "doubt: d 2-2 true, a 0-1 false"},
		{name: "a drill before the last loss", backups: "adabb", want: "b4"},
		{name: "a named history", backups: "aada", history: "d", want: "d2"},
		{name: "a named history and a time", backups: "aada", history: "a", at: 2, want: "a1"},
		{name: "a wrong name", backups: "ab", history: "x", want: `the repository has no history "x", only: b, a`},
		{name: "no backup", want: "the repository has no backup with the tag strake:store"},
	} {
		all := []restic.Snapshot{{ID: "of a volume", History: "v", Tags: []string{"rows"}}}
		for hour, history := range strings.Split(c.backups, "") {
			s := restic.Snapshot{ID: fmt.Sprint(history, hour), History: history, Time: time.Unix(int64(hour)*3600, 0), Tags: []string{copies.StoreTag}}
			if history == "d" {
				s.Tags = append(s.Tags, copies.DrillTag)
			}
			all = slices.Insert(all, 0, s)
		}
		var at time.Time
		if c.at > 0 {
			at = time.Unix(c.at*3600, 0)
		}
		s, err := node.ChooseBackup(all, c.history, at)
		got := s.ID
		if doubt, isInDoubt := errors.AsType[*node.HistoryError](err); isInDoubt {
			var spans []string
			for _, h := range doubt.Histories {
				spans = append(spans, fmt.Sprintf("%s %d-%d %v", h.Name, h.First.Unix()/3600, h.Last.Unix()/3600, h.Drill))
			}
			got = "doubt: " + strings.Join(spans, ", ")
		} else if err != nil {
			got = err.Error()
		}
		if got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

// restoreAs makes a new cluster from a backup of another one.
func restoreAs(t testing.TB, cfg node.Config, old *node.Node, isDrill bool) *node.Node {
	var backup bytes.Buffer
	check(old.Backup(limited(t), &backup))
	check(node.Restore(limited(t), cfg, &backup, node.RestoreOptions{Key: old.Identity().Secret(), Drill: isDrill}))
	return start(t, cfg, nil)
}

func historyOf(t testing.TB, n *node.Node) record.BackupHistory {
	return must(n.Status(t.Context())).Fleet.Repository.History
}

func TestEachRestoreBeginsAHistory(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a := start(t, config(t, "a"), nil)
		b := restoreAs(t, config(t, "b"), a, false)
		second := historyOf(t, b)
		if second.Beside != "a" || second.Drill {
			t.Errorf("got %+v, want a history beside a", second)
		}

		var backup bytes.Buffer
		check(b.Backup(limited(t), &backup))
		check(b.Close(limited(t)))
		cfg := config(t, "c")
		check(node.Restore(limited(t), cfg, &backup, node.RestoreOptions{Key: b.Identity().Secret(), NewKey: true}))
		third := historyOf(t, start(t, cfg, nil))
		if third.Beside != "" || third.Name == "" || third.Name == second.Name {
			t.Errorf("got %+v after the loss of %s, want a new name and no drill", third, second.Name)
		}
		if p := third.Parent; p.Name != second.Name || p.End.IsZero() || !p.IsOpen || *p.Parent != *second.Parent {
			t.Errorf("got the parent %+v, want %+v with an open end", p, second)
		}
	})
}

func TestADrillSendsNoAlerts(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		var calls atomic.Int32
		hook := serveWebhook(t, func(http.ResponseWriter, *http.Request) { calls.Add(1) })
		alerting := func(name string) node.Config {
			cfg := config(t, name)
			cfg.Alert = node.AlertConfig{URL: hook, After: 2 * time.Second}
			return cfg
		}
		b := restoreAs(t, alerting("b"), start(t, config(t, "a"), nil), true)
		c := start(t, alerting("c"), b)
		if s := must(c.Status(t.Context())); !slices.ContainsFunc(s.Warnings, func(p record.Finding) bool { return p.Code == "drill" }) {
			t.Errorf("got the warnings %v, want that of a drill", s.Warnings)
		}
		time.Sleep(time.Minute)
		check(b.Close(limited(t)))
		awaitStatus(t, c, ".*no quorum.*")
		time.Sleep(3 * time.Minute)
		if got := calls.Load(); got > 0 {
			t.Errorf("got %d alerts, want none", got)
		}
	})
}
