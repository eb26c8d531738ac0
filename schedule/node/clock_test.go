//go:build linux

package node_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/schedule/internal/data/copies"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/node"
)

func TestMachinesWitnessTheClocksOfEachOther(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		const year = 365 * 24 * time.Hour
		a := start(t, config(t, "a"), nil)
		yearAgo := time.Now().Add(-year)
		if got := must(node.RegistryOf(a.Client).AgreedTime(limited(t))).Age(yearAgo); got > time.Hour {
			t.Errorf("a single machine vouches for the age %v, want no more than it has run", got)
		}
		start(t, config(t, "b"), a)
		if now := must(node.RegistryOf(a.Client).AgreedTime(limited(t))); !now.IsUnanimous || now.Age(yearAgo) < year {
			t.Errorf("two machines give %+v and the age %v, want a year", now, now.Age(yearAgo))
		}
	})
}

func TestARestoreOfTheStoreTakesNoBackupForItsTimeInTheFuture(t *testing.T) {
	for _, c := range []struct {
		hasNumbers bool
		want       string
	}{
		{true, "backup 1"},
		{false, "is from the future, and may not be the latest"},
	} {
		var all []restic.Snapshot
		for i, at := range []time.Time{time.Now().Add(8 * 24 * time.Hour), time.Now()} {
			s := restic.SaveOptions{Time: at, Tags: []string{copies.StoreTag}}.Next(all)
			s.ID = fmt.Sprint("backup ", i)
			if !c.hasNumbers {
				s.Tags = s.Tags[:1]
			}
			all = append(all, s)
		}
		restic.Sort(all, time.Time{})
		if s, err := node.ChooseBackup(all, "", time.Time{}); !strings.Contains(fmt.Sprint(s.ID, err), c.want) {
			t.Errorf("with numbers %v: got %q and %v, want %q", c.hasNumbers, s.ID, err, c.want)
		}
	}
}
