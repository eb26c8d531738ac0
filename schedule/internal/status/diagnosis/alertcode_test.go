//go:build linux

package diagnosis

import (
	"context"
	"errors"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/status/alert"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// alerts is the saved state of the alerts about problems, or about warnings.
type alerts struct {
	state string
	warns bool
}

// look shows a status to a new sender without delays. It returns the status and the code of all that is sent.
func (a *alerts) look(t *testing.T, s Status) (sent []string) {
	t.Helper()
	tracker := alert.Tracker{
		Warns: a.warns,
		Load:  func(context.Context) (string, error) { return a.state, nil },
		Save: func(_ context.Context, state string) error {
			a.state = state
			return nil
		},
		Send: func(_ context.Context, m alert.Message) error {
			for _, p := range m.Problems {
				sent = append(sent, m.Status+" "+p.Code)
			}
			return nil
		},
	}
	view := s.AlertView()
	check := alert.Check{Problems: view.Problems, IsHidden: view.IsHidden}
	if a.warns {
		check.Problems = view.Warnings
	}
	if _, err := tracker.Update(t.Context(), check); err != nil {
		t.Fatal(err)
	}
	return sent
}

// recordedAlerts returns what 762f4f21 has saved for manyFaults.
func recordedAlerts(t *testing.T, name string) *alerts {
	state, err := os.ReadFile("testdata/762f4f21/" + name + ".json")
	if err != nil {
		t.Fatal(err)
	}
	return &alerts{state: string(state), warns: name == "warnings"}
}

func reworded(s Status) Status {
	for _, list := range [][]record.Finding{s.Problems, s.Warnings} {
		for i := range list {
			list[i].Text = "something is wrong"
			list[i].Advice = "Mend it."
		}
	}
	return s
}

func TestARewordedFindingBeginsAndEndsNoAlert(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, a := range []alerts{{}, {warns: true}} {
			if sent := a.look(t, reworded(manyFaults().status(t))); len(sent) < 10 {
				t.Fatalf("got only the alerts %q", sent)
			}
			if sent := a.look(t, manyFaults().status(t)); sent != nil {
				t.Errorf("got the alerts %q for other words", sent)
			}
		}
	})
}

func TestTheOpenAlertsOf762f4f21AreSentOnceMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, a := range []*alerts{recordedAlerts(t, "alerts"), recordedAlerts(t, "warnings")} {
			want := (&alerts{warns: a.warns}).look(t, manyFaults().status(t))
			if got := a.look(t, manyFaults().status(t)); !slices.Equal(got, want) {
				t.Errorf("got the alerts %q after the upgrade, want %q", got, want)
			}
			if sent := a.look(t, manyFaults().status(t)); sent != nil {
				t.Errorf("got the alerts %q a third time", sent)
			}
		}
	})
}

func TestAnAlertEndsWhenItsFaultEndsAndNotWhenItGetsWorse(t *testing.T) {
	now := time.Now()
	long := now.AddDate(0, -1, 0)
	good := record.Backup{Tested: now}
	rows := func(b record.Backup, holders ...record.Holder) scene {
		return scene{groups: []record.VolumeGroup{group("rows", b, holders...)}}
	}
	behind := record.Holder{Machine: "m2", Behind: true}
	lost := rows(good, behind)
	lost.groups[0].Fault = "the pool is gone"
	web := func(s unit.State, run stored.Run) scene {
		return scene{states: []record.UnitState{{Unit: "web.service", State: s, Run: run}}}
	}
	shop := func(c ingress.Certificate) scene {
		return scene{change: func(s *Status) { s.Services = []ServiceStatus{site("shop", c)} }}
	}
	badDNS := scene{change: func(s *Status) { s.Machines[1].Failures = map[string]string{"DNS server": "address in use"} }}
	type step struct {
		scene scene
		want  []string
	}
	then := func(c scene, want ...string) step { return step{c, want} }
	for name, steps := range map[string][]step{
		"a bad backup grows old": {
			then(rows(record.Backup{TestError: "differs"}), "problem backup-test-failed"),
			then(rows(record.Backup{TestError: "differs", Lacks: long}), "problem backup-old"),
			then(rows(record.Backup{TestError: "differs"}), "resolved backup-old"),
			then(rows(good), "resolved backup-test-failed"),
		},
		"a second copy fails": {
			then(rows(good, failingCopy("m2"), record.Holder{Machine: "m3"}), "problem copies-missing"),
			then(rows(good, failingCopy("m2"), failingCopy("m3"))),
			then(rows(good, record.Holder{Machine: "m2", Filling: true})),
			then(rows(good, record.Holder{Machine: "m2"}), "resolved copies-missing"),
		},
		"the source of a slow copy fails": {
			then(rows(good, behind), "problem copy-behind"),
			then(lost, "problem volume-unreachable"),
			then(rows(good, record.Holder{Machine: "m2", Filling: true}), "resolved volume-unreachable"),
			then(rows(good, record.Holder{Machine: "m2"}), "resolved copy-behind"),
		},
		"a unit is down for changing reasons": {
			then(web(unit.State{Active: "inactive"}, stored.Run{NoLease: "m2 has it"}), "problem unit-no-lease"),
			then(web(unit.State{Active: "failed"}, stored.Run{})),
			then(web(unit.State{Active: "active"}, stored.Run{}), "resolved unit-no-lease"),
		},
		"a certificate expires": {
			then(shop(ingress.Certificate{Expires: now.Add(time.Hour), Renews: long}), "problem certificate-ends"),
			then(shop(ingress.Certificate{Problem: "it has expired"}), "problem certificate-invalid"),
			then(shop(ingress.Certificate{Expires: now.AddDate(0, 3, 0)}), "resolved certificate-ends", "resolved certificate-invalid"),
		},
		"a faulty machine dies": {
			then(badDNS, "problem part-failed"),
			then(scene{change: func(s *Status) { s.Machines[1].Err = errors.New("timeout") }}, "problem machine-unreachable"),
			then(badDNS, "resolved machine-unreachable"),
			then(scene{change: func(s *Status) { s.AddressErr = errors.New("the address is gone") }}, "problem machine-no-address"),
			then(scene{}, "resolved machine-no-address", "resolved part-failed"),
		},
	} {
		var a alerts
		for i, step := range steps {
			if got := a.look(t, step.scene.status(t)); !slices.Equal(got, step.want) {
				t.Errorf("%s, step %d: got %q, want %q", name, i+1, got, step.want)
			}
		}
	}
}
