package fleetctl

import (
	"os"
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// newScript returns an app without a terminal and without a cluster, and its output.
func newScript(t *testing.T) (*app, *strings.Builder) {
	in, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { in.Close() })
	out := &strings.Builder{}
	return &app{in: in, out: out, err: out, names: record.Names{"m1": {Name: "m1"}}}, out
}

func TestARollbackAsksIfItPutsDataAtStake(t *testing.T) {
	m := record.Move{From: "m1", Volumes: []unit.Volume{{Name: "rows"}}, Risks: []record.Risk{{Kind: record.RiskUndo}}}
	m.Group.Undo = &record.Undo{}
	for _, c := range []struct {
		plan     record.RollbackPlan
		needsYes bool
		says     string
	}{
		{record.RollbackPlan{}, false, ""},
		{record.RollbackPlan{Restores: []record.Move{m}}, true, "The application loses its later writes"},
		{record.RollbackPlan{Downgrades: []string{"db.container"}}, true, "add --keep db.container"},
		{record.RollbackPlan{Downgrades: []string{"db.container"}, Restores: []record.Move{m}}, true, "db.container would get an older image"},
	} {
		for _, yes := range []bool{false, true} {
			a, out := newScript(t)
			err := (&rollbackCmd{Yes: yes}).confirm(t.Context(), a, &deploy.Rollback{RollbackPlan: c.plan})
			if isRefused := c.needsYes && !yes; (err != nil) != isRefused || !strings.Contains(out.String(), c.says) {
				t.Errorf("%+v with yes=%v: got %v after %q, want a refusal (%v) after %q", c.plan, yes, err, out, isRefused, c.says)
			}
		}
	}
}

func TestAFailureNamesTheServicesThatHaveNotGoneBack(t *testing.T) {
	a, out := newScript(t)
	a.printGoneBack(t.Context(), &deploy.ReleaseError{
		Release: record.Release{Application: "shop", Number: 5, Base: 4, State: record.ReleaseFailed},
		Back:    record.Release{Application: "shop", Number: 6, Like: 4, State: record.ReleaseSucceeded, Kept: []string{"db.container"}},
	})
	const want = `Release 5 of shop has failed, and the rest of the application has gone back to release 4.
  db.container keeps its new version, because it already works on its data with a new image
`
	if out.String() != want {
		t.Errorf("got\n%s\nwant\n%s", out, want)
	}
}

func TestTheNextStepIsACommandThatTheClusterAccepts(t *testing.T) {
	for want, r := range map[string]record.Release{
		"fleetctl rollback shop":        {Application: "shop", Base: 4, Cause: record.ByApply},
		`fleetctl rollback 'a'\''s $x'`: {Application: "a's $x", Base: 4, Cause: record.ByScale},
		"fleetctl rollback shop 4":      {Application: "shop", Base: 4, Cause: record.ByRollback},
		"fleetctl releases first":       {Application: "first", Cause: record.ByApply},
		"fleetctl releases shop":        {Application: "shop", Base: 4, Cause: record.ByFailure},
	} {
		if got := nextStep(r); !strings.HasSuffix(got, " "+want) {
			t.Errorf("%+v: got %q, want %q", r, got, want)
		}
	}
}
