//go:build linux

package diagnosis

import (
	"encoding/json"
	"errors"
	"net/netip"
	"regexp"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/reboot/rollout"
	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/sites/router"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/internal/status/alert"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// wantFindings judges a status that no cluster in a test could reach in time.
func wantFindings(t *testing.T, s Status, now time.Time, want string) {
	t.Helper()
	s.Judge(now)
	got := ""
	for _, f := range s.Findings() {
		got += map[bool]string{true: "Problem: ", false: "Warning: "}[f.Problem] + f.Message() + " | " + f.Advice + "\n"
	}
	if !regexp.MustCompile("^" + want + "$").MatchString(got) {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func TestAFailedRenewalIsAnnouncedLongBeforeTheEnd(t *testing.T) {
	const day = 24 * time.Hour
	const nextStep = "  To try earlier, apply the folder again, or run: strake https\n"
	ends := time.Date(2030, 6, 1, 0, 0, 0, 0, time.UTC)
	file, err := unit.Parse([]byte(proxyWithACME))
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		left    time.Duration
		failure string
		want    string
	}{
		{29 * day, "", ""},
		{29 * day, "refused", "Warning: the order of the certificate of shop has failed: refused; the old one ends .*\n" + nextStep},
		{14 * day, "refused", "Problem: the order of the certificate of shop has failed: refused; the old one ends .*\n" + nextStep},
		{14 * day, "", "Problem: the certificate of shop is not renewed, and ends .*\n"},
	} {
		s := Status{
			Fleet: status.Overview{Overview: record.Overview{Units: []record.UnitSummary{{Unit: record.Unit{Name: router.ProxyUnit, File: file, DesiredState: record.Launched}}}}},
			Services: []ServiceStatus{{
				Service:     record.Service{Frontend: unit.Frontend{Host: "shop"}},
				Certificate: &ingress.Certificate{Expires: ends, Renews: ends.Add(-30 * day), Failure: c.failure},
			}},
			Alerts: &alert.Stored{Settings: alert.Settings{URL: "https://alerts.example.com"}},
		}
		wantFindings(t, s, ends.Add(-c.left), c.want)
	}
}

func TestTheCauseComesFirst(t *testing.T) {
	s := Status{StoreErr: errors.New("no quorum")}
	for _, name := range []string{"m1", "m2"} {
		s.Machines = append(s.Machines, MachineStatus{
			Machine:  trust.Machine{Name: name},
			Failures: map[string]string{PartStore: "no space"},
			Details:  Details{Conditions: record.Conditions{record.CannotWrite: "the disk is full"}},
		})
	}
	wantFindings(t, s, time.Now(), `Problem: m1 cannot write: the disk is full .*
Problem: m2 cannot write.*
Problem: this machine reaches no quorum.* \| Bring back a majority of the members, or the network to them.
(Problem: store on m.*\n){2}`)
}

func TestALostQuorumIsOneProblemFromTheFirstSecond(t *testing.T) {
	m1 := MachineStatus{Machine: trust.Machine{Name: "m1"}, Details: Details{V3: &mvcc.Status{}}}
	const want = `Problem: this machine reaches no quorum[^|]* \| Bring back a majority of the members, or the network to them.\n`
	for _, failures := range []map[string]string{nil, {PartStore: "300: Raft Internal Error"}} { // before and after its next check
		m1.Failures = failures
		wantFindings(t, Status{Self: m1.Machine, Machines: []MachineStatus{m1}, StoreErr: cluster.ErrNoQuorum}, time.Now(), want)
	}
}

func TestOnlyAMachineThatKnowsNoMemberIsToldToJoinAgain(t *testing.T) {
	self := MachineStatus{Machine: trust.Machine{Name: "m1"}}
	other := MachineStatus{Machine: trust.Machine{Name: "m2"}, HasReadStore: true}
	want := func(advice string) {
		t.Helper()
		s := Status{Self: self.Machine, Machines: []MachineStatus{self, other}, StoreErr: cluster.ErrNoQuorum}
		wantFindings(t, s, time.Now(), `Problem: m2 reaches the store, but this command does not \| Retry, and check TCP port 2379\.`+advice+"\n")
	}
	other.Trusts = []trust.Machine{self.Machine, other.Machine}
	want("")
	other.Trusts = append(other.Trusts, trust.Machine{Name: "m3"})
	want(" If all members were replaced .* leave and join again.")
	other.V3 = &mvcc.Status{}
	want("")
}

func TestAHungProxyComesBeforeItsEffects(t *testing.T) {
	const hang = "HAProxy hangs"
	s := Status{
		Machines: []MachineStatus{{Machine: trust.Machine{Name: "m1"}, Details: Details{
			Traffic: &router.Report{Proxy: hang}, Conditions: record.Conditions{record.CannotServe: hang},
		}}},
		Fleet: status.Overview{Overview: record.Overview{Units: []record.UnitSummary{{Unit: record.Unit{Name: "web.service"}, Problem: "is down"}}}},
	}
	wantFindings(t, s, time.Now(), "Problem: m1 cannot serve: HAProxy hangs.*\nProblem: web.service: is down.*\n")
}

func TestTheDataOfADeadMachineComesFirst(t *testing.T) {
	s := Status{
		Machines: []MachineStatus{{Machine: trust.Machine{Name: "m1"}, Err: errors.New("timeout")}},
		Fleet: status.Overview{Overview: record.Overview{
			Units:   []record.UnitSummary{{Unit: record.Unit{Name: "db.service"}, Problem: "is down"}},
			Notices: []record.Finding{{Code: "volume-unreachable", Text: "volume rows fails over", Problem: true}},
		}},
	}
	wantFindings(t, s, time.Now(), "Problem: volume rows fails over.*\nProblem: m1 does not respond.*\nProblem: db.service: is down.*\n")
}

func TestNoAdviceRemovesAMachineThatAnswers(t *testing.T) {
	m2, timeout := trust.Machine{Name: "m2", ID: "2"}, errors.New("timeout")
	const kept = `Problem: m2 does not respond.*"systemctl status strake".\n`
	wantFindings(t, Status{Machines: []MachineStatus{{Machine: m2, Err: timeout}}}, time.Now(), ".*strake remove m2\n")
	wantFindings(t, Status{Machines: []MachineStatus{{Machine: m2, Err: syscall.ECONNREFUSED}}}, time.Now(), kept)
	wantFindings(t, Status{Machines: []MachineStatus{{Machine: m2, Err: timeout}}, Fleet: status.Overview{Overview: record.Overview{Machines: []record.Machine{{ID: "2"}}}}}, time.Now(), kept)
}

func TestADamagedMemberHasOneProblemWithTheNextStep(t *testing.T) {
	damaged := MachineStatus{
		Machine:  trust.Machine{Name: "m2"},
		Failures: map[string]string{PartStore: "bad block"},
		Details:  Details{StoreDamage: "bad block"},
	}
	const problem = `Problem: the data of the store on m2 is bad: bad block \| Strake replaces this member by itself `
	wantFindings(t, Status{Machines: []MachineStatus{damaged}}, time.Now(), problem+"while .*\n")
	wantFindings(t, Status{Machines: []MachineStatus{damaged}, StoreErr: errors.New("no quorum")}, time.Now(),
		"Problem: this machine reaches no quorum.* run: strake recover\n"+problem+"when .* run: strake recover\n")
}

func TestADisputeIsOneProblem(t *testing.T) {
	var s Status
	for _, name := range []string{"m1", "m2"} {
		m := MachineStatus{Machine: trust.Machine{Name: name}}
		m.Integrity.Disputed = true
		s.Machines = append(s.Machines, m)
	}
	wantFindings(t, s, time.Now(), "Problem: the members of the store have different data.* seen by m1, m2 .*\n")
}

func TestABadVersionIsNotBlamedOnAMachineWhereItWorks(t *testing.T) {
	m := MachineStatus{Machine: trust.Machine{ID: "a", Name: "a"}}
	for failed, want := range map[string]string{"": "why", "a": "why", "b": "it failed on another machine (why)"} {
		got := Status{Machines: []MachineStatus{m}, OS: rollout.Cluster{
			Machines: []rollout.Machine{{ID: "a", Channel: "stable", Versions: rollout.Versions{Running: "2"}}},
			Rollouts: map[string]rollout.Rollout{"stable": {Bad: []rollout.Failure{{Version: "2", Machine: failed, Reason: "why"}}}},
		}}.OSFindings(time.Now())
		if len(got) != 1 || got[0].Problem || got[0].Message() != "operating system of a: version 2 is bad: "+want {
			t.Errorf("after a failure on %q, got %v, want %q", failed, got, want)
		}
	}
}

func TestAWarningOfAMachineHasTheJSONOfVersion040(t *testing.T) {
	const want = `[{"What":"a: is down: why","Advice":"Look","Code":"pool-full","Subject":"m1","Machine":"m1"},{"What":"b","Advice":""}]`
	got, err := json.Marshal(Warnings{
		{Code: "pool-full", Subject: "m1", Machine: "m1", Unit: "a", Text: "is down", Reason: "why", Advice: "Look"},
		{Text: "b"},
	})
	if err != nil || string(got) != want {
		t.Errorf("got %s, %v, want %s", got, err, want)
	}
	var read Warnings
	if err := json.Unmarshal([]byte(want), &read); err != nil {
		t.Fatal(err)
	}
	if again, err := json.Marshal(read); err != nil || string(again) != want {
		t.Errorf("after a read: got %s, %v, want %s", again, err, want)
	}
}

func TestAProblemHasAllFrontendsThatShareIt(t *testing.T) {
	addr := netip.MustParseAddr("192.0.2.9")
	want := []unit.Frontend{{Addr: addr, Port: 80}, {Addr: addr, Port: 443}}
	var s Status
	for _, f := range want {
		s.Services = append(s.Services, ServiceStatus{Service: record.Service{Frontend: f}})
	}
	s.Judge(time.Now())
	if got := s.Problems; len(got) != 1 || !slices.Equal(got[0].Frontends, want) {
		t.Errorf("got %v, want one problem with the frontends %v", got, want)
	}
}
