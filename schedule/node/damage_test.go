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
	"github.com/strakeproject/strake/schedule/record"
)

// Two machines have no quorum without the damaged member. But the other one has each acknowledged write.
func TestTwoMachinesOutliveABadDiskAndTellOfIt(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		ctx, second := limited(t), config(t, "b")
		a := start(t, config(t, "a"), nil)
		b := start(t, second, a)
		deployWeb(t, a, "MachineID=a\n")
		check(b.Close(ctx))
		for _, table := range must(filepath.Glob(second.Dir + "/store/member/state*/*.sst")) {
			content := must(os.ReadFile(table))
			content[10] ^= 1
			check(os.WriteFile(table, content, 0o600))
		}

		open(t, second)
		isReplaced := func(p record.Finding) bool { return p.Code == "store-replaced" && p.Machine == "b" }
		check(wait.Until(ctx, func() error {
			s := must(a.Status(ctx))
			events, err := a.Fleet().Events(ctx, time.Time{})
			isRecorded := func(e record.Event) bool {
				return e.Kind == record.EventStore && strings.HasPrefix(e.Text, "b has given up")
			}
			if len(s.Problems) > 0 || !slices.ContainsFunc(s.Warnings, isReplaced) || !slices.ContainsFunc(events, isRecorded) {
				return errors.Join(err, fmt.Errorf("got %v, %v and %v, want only a warning and an event", s.Problems, s.Warnings, events))
			}
			return nil
		}))
		awaitStatus(t, a, "a up; b up; web.service is working on a")

		check(os.RemoveAll(second.Dir + "/store.before-recovery"))
		time.Sleep(time.Second)
		if warnings := must(a.Status(ctx)).Warnings; slices.ContainsFunc(warnings, isReplaced) {
			t.Errorf("got %v, want no warning after the old data is deleted", warnings)
		}
	})
}
