//go:build linux

package node

import (
	"errors"
	"regexp"
	"syscall"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// wantFindings judges a status that no cluster in a test could reach in time.
func wantFindings(t *testing.T, s Status, now time.Time, want string) {
	t.Helper()
	s.judge(now)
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
		{29 * day, "refused", "Warning: the order of the certificate of shop has failed: refused; the old one ends .*\n"},
		{14 * day, "refused", "Problem: the order of the certificate of shop has failed: refused; the old one ends .*\n"},
		{14 * day, "", "Problem: the certificate of shop is not renewed, and ends .*\n"},
	} {
		s := Status{
			Fleet: status.Overview{Overview: record.Overview{Units: []record.UnitSummary{{Unit: record.Unit{Name: IngressUnit, File: file, DesiredState: record.Launched}}}}},
			Services: []ServiceStatus{{
				Service:     record.Service{Frontend: unit.Frontend{Host: "shop"}},
				Certificate: &ingress.Certificate{Expires: ends, Renews: ends.Add(-30 * day), Failure: c.failure},
			}},
		}
		wantFindings(t, s, ends.Add(-c.left), c.want)
	}
}

func TestTheCauseComesFirst(t *testing.T) {
	s := Status{StoreErr: errors.New("no quorum")}
	for _, name := range []string{"m1", "m2"} {
		s.Machines = append(s.Machines, MachineStatus{Machine: trust.Machine{Name: name}, Report: Report{
			Failures: map[Part]string{partStore: "no space"}, Conditions: record.Conditions{record.CannotWrite: "the disk is full"},
		}})
	}
	wantFindings(t, s, time.Now(), `Problem: m1 cannot write: the disk is full .*
Problem: m2 cannot write.*
Problem: this machine reaches no quorum.* \| Bring back a majority of the members, or the network to them.
(Problem: store on m.*\n){2}`)
}

func TestAHungProxyComesBeforeItsEffects(t *testing.T) {
	const hang = "HAProxy hangs"
	s := Status{
		Machines: []MachineStatus{{Machine: trust.Machine{Name: "m1"}, Report: Report{
			Traffic: &TrafficReport{Proxy: hang}, Conditions: record.Conditions{record.CannotServe: hang},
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
	damaged := MachineStatus{Machine: trust.Machine{Name: "m2"}, Report: Report{
		Failures: map[Part]string{partStore: "bad block"}, StoreDamage: "bad block",
	}}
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
