package api_test

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
)

func addr(id string) netip.Addr { return netip.MustParseAddr("fd00::" + id) }

// overview has the machines a to d, and a unit for each word NAME:MACHINE:VERDICT.
func overview(units string) (o record.Overview) {
	for id := range strings.SplitSeq("abcd", "") {
		o.Machines = append(o.Machines, record.Machine{ID: id, PublicIP: addr(id), Facts: map[string]string{"hostname": id}})
	}
	for word := range strings.FieldsSeq(units) {
		f := strings.Split(word, ":")
		v := record.Verdict{Machine: f[1], Kind: record.Kind(f[2]), OK: f[2] == "working" || f[2] == "stopped", Reason: "is " + f[2]}
		o.Units = append(o.Units, record.UnitSummary{Unit: record.Unit{Name: f[0] + ".service"}, Verdict: v, Verdicts: []record.Verdict{v}})
	}
	return o
}

func TestTheQuorumAndTheLastWorkingInstanceStayUp(t *testing.T) {
	for _, c := range []struct{ units, holder, others, want string }{
		{"", "a", "", "<nil>"},
		{"", "a", "b", "quorum"},
		{"", "A", "B", "quorum"},
		{"", "a", "d", "<nil>"},
		{"", "d", "a", "<nil>"},
		{"w@1:a:working w@2:b:failing", "a", "", "a has the last working instance of w@.service"},
		{"w@1:a:working w@2:b:failing", "b", "", "<nil>"},
		{"w@1:a:working w@2:b:failing w@3:c:working", "a", "", "<nil>"},
		{"w@1:a:working w@2:d:working", "a", "d", "last working"},
		{"w@1:a:working w@2:a:working w@3::stopped db:a:working x:b:failing", "a", "", "<nil>"},
	} {
		g := api.RebootGuard{
			Overview: func(context.Context) (record.Overview, error) { return overview(c.units), nil }, Alias: strings.ToUpper,
			Members: func(context.Context) ([]netip.Addr, error) { return []netip.Addr{addr("a"), addr("b"), addr("c")}, nil },
		}
		if err := g.Admit(t.Context(), c.holder, strings.Fields(c.others)); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

func TestAllThatWorkedMustWorkAgain(t *testing.T) {
	// The first step is before the reboot of a. Each later step lasts 10 seconds.
	for _, c := range []struct{ steps, dns, want string }{
		{"w:a:working x:a:failing, w:a:failing, w:a:working x:a:failing", "", "<nil>"},
		{"w:a:working, w:a:starting, w:b:working", "", "<nil>"},
		{"w:a:working, w:a:working, w:a:failing", "", "w.service is failing on a"},
		{"w:b:working, w:b:unhealthy", "", "w.service is unhealthy on b"},
		{"w:a:working, w:a:working", "no port", "DNS: no port"},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			steps, start, parts := strings.Split(c.steps, ","), time.Now(), map[string]string{"DNS": "", "overlay": "down"}
			g := api.RebootGuard{Parts: func() map[string]string { return parts }, Overview: func(context.Context) (record.Overview, error) {
				return overview(steps[min(int(time.Since(start).Seconds())/10, len(steps)-1)]), nil
			}}
			before, _ := g.Baseline(ctx)
			time.Sleep(10 * time.Second)
			parts["DNS"] = c.dns
			if err := g.Verify(ctx, "a", before); fmt.Sprint(err) != c.want {
				t.Errorf("%+v: got %v", c, err)
			}
		})
	}
}

func TestAWitnessNeedNotRegister(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, noAgent := range []bool{false, true} {
			g := api.RebootGuard{NoAgent: noAgent, Overview: func(context.Context) (record.Overview, error) { return overview(""), nil }}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			if err := g.Verify(ctx, "witness", `{"Parts": ["store"]}`); (err == nil) != noAgent {
				t.Errorf("with NoAgent %v: got %v", noAgent, err)
			}
			cancel()
		}
	})
}
