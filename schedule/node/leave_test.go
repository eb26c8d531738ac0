//go:build linux

package node_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// departures returns the kinds of the events in which a machine has gone.
func departures(t testing.TB, n *node.Node, id string) (kinds []record.EventKind) {
	for _, e := range must(n.Fleet().Events(t.Context(), time.Time{})) {
		if e.Machine == id && (e.Kind == record.EventMachineDown || e.Kind == record.EventMachineLost) {
			kinds = append(kinds, e.Kind)
		}
	}
	return kinds
}

func TestEachWayOutIsRecordedAsARemoval(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		ctx := limited(t)
		a := start(t, config(t, "a"), nil)
		for _, way := range []struct {
			name string
			take func(*node.Node) error
		}{
			{"leaves", func(n *node.Node) error { return n.Leave(ctx) }},
			{"is-removed", func(*node.Node) error { _, err := a.Remove(ctx, "is-removed"); return err }},
			{"removes-itself", func(n *node.Node) error { _, err := n.Remove(ctx, "removes-itself"); return err }},
		} {
			cfg := config(t, way.name)
			cfg.TTL = time.Hour // only a removal ends the registration
			check(way.take(start(t, cfg, a)))
			err := wait.Until(ctx, func() error {
				if got, want := departures(t, a, way.name), []record.EventKind{record.EventMachineDown}; !slices.Equal(got, want) {
					return fmt.Errorf("the machine that %s: got the events %v, want %v", way.name, got, want)
				}
				if got := must(recordstore.New(a.Store(), recordstore.Config{}).Names(ctx)); len(got) != 1 {
					return fmt.Errorf("the machine that %s: got the names %v, want only a", way.name, got)
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		}
	})
}

func TestALeaveKeepsTheCopiesAndNamesThePointsThatStay(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		ctx := limited(t)
		a := start(t, config(t, "a"), nil)
		b := start(t, config(t, "b"), a)
		check(recordstore.New(a.Store(), recordstore.Config{}).UpdateVolumeGroup(ctx, "rows", func(g *record.VolumeGroup) error {
			*g = record.VolumeGroup{
				ID:         "rows",
				Volumes:    []unit.Volume{{Name: "rows"}},
				GroupRules: record.GroupRules{Copies: 2},
				Machine:    "a",
				Epoch:      "e",
				Holders:    []record.Holder{{Machine: "b", Snapshot: "rows/snap-e-1-1"}},
				Kept: []record.KeptData{
					{Name: "on-a", Machine: "a", Volumes: []string{"rows"}, Snapshot: "rows/kept-c-1-1"},
					{Name: "on-b", Machine: "b", Volumes: []string{"rows"}, Snapshot: "rows/kept-d-1-1"},
				},
			}
			return nil
		}))
		if err := b.Leave(ctx); !errors.Is(err, node.ErrFewerCopies) {
			t.Fatalf("got %v, want %v", err, node.ErrFewerCopies)
		}
		awaitStatus(t, a, "a up; b up")
		r := must(b.HandOver(ctx, node.HandOverOptions{FewerCopies: true}))
		if len(r.Points) != 1 || r.Points[0].Name != "on-b" || r.Points[0].Volume != "rows" {
			t.Errorf("got the points %+v, want on-b of the volume rows", r.Points)
		}
		if !must(b.ForceLeave(ctx)) {
			t.Error("the cluster may still list b")
		}
	})
}

func TestALeaveStrandsNoDataOfAUnitThatIsNotLoaded(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		ctx := limited(t)
		a := start(t, config(t, "a"), nil)
		deployWeb(t, a, "Pin=first\n[Service]\nStateDirectory=rows\n")
		b := start(t, config(t, "b"), a)
		check(recordstore.New(b.Store(), recordstore.Config{}).SetDesiredState(ctx, "web.service", record.Inactive))
		time.Sleep(10 * time.Second)
		_, err := a.HandOver(ctx, node.HandOverOptions{})
		wantError(t, err, "web.service needs the volume /var/lib/rows")

		check(b.Fleet().DestroyUnit(ctx, "web.service"))
		if data := must(a.HandOver(ctx, node.HandOverOptions{})).Data; len(data) != 1 {
			t.Errorf("got the data %+v, want the volume of the destroyed unit", data)
		}
	})
}

// The program strake calls Init, and another process calls Open.
func TestAMachineThatJoinsAgainTakesUnitsAndMovesNone(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		ctx := limited(t)
		a := start(t, config(t, "a"), nil)
		deployWeb(t, a, "HealthGrace=1s")
		b := start(t, config(t, "b"), a)
		check(a.Leave(ctx))

		again := config(t, "a")
		again.Join = must(b.Invite(ctx, time.Hour))
		check(node.Init(ctx, again))
		a = start(t, again, nil)
		if got := must(b.Fleet().MachineStatus(ctx, "a")).State; got != "open" {
			t.Errorf("a is ready and %s, want open", got)
		}
		for _, m := range must(b.Fleet().Moves(ctx)) {
			if m.To == "a" {
				t.Errorf("got the move %+v, want none to a", m)
			}
		}

		check(a.Fleet().Drain(ctx, "a"))
		check(a.Close(ctx))
		start(t, again, nil)
		if got := must(b.Fleet().MachineStatus(ctx, "a")).State; got != "draining" {
			t.Errorf("a is %s after a restart, want that only its first start ends a drain", got)
		}
	})
}

func TestAMissingDirectoryAppearsWholeOrNotAtAll(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		cfg := config(t, "a")
		parent := cfg.Dir
		cfg.Dir = filepath.Join(parent, "machine")
		want := func(names string) {
			t.Helper()
			var got []string
			for _, e := range must(os.ReadDir(parent)) {
				got = append(got, e.Name())
			}
			if strings.Join(got, " ") != names {
				t.Errorf("got the directories %v, want %s", got, names)
			}
		}
		check(os.MkdirAll(cfg.Dir+".enroll-"+strings.Repeat("A", 26)+"/interrupted", 0o700))
		check(os.Mkdir(cfg.Dir+".enrollment", 0o700))
		wantError(t, node.Restore(t.Context(), cfg, strings.NewReader("no backup"), node.RestoreOptions{Key: "key"}), "backup")
		want("machine.enrollment")
		check(node.Init(t.Context(), cfg))
		want("machine machine.enrollment")
	})
}
