package schedule_test

import (
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/constraint"
)

func TestEachRefusalIsASentenceWithNames(t *testing.T) {
	condition, err := constraint.Parse("gpu")
	if err != nil {
		t.Fatal(err)
	}
	ports := []schedule.Port{{Number: 80}, {Number: 443}}
	for want, u := range map[string]schedule.Unit{
		"A and B are ruled out: the unit must run on C.":            {MachineID: "c"},
		"A and B lack the metadata disk=ssd or tape, zone=eu.":      {Metadata: map[string][]string{"disk": {"ssd", "tape"}, "zone": {"eu"}}},
		"A and B do not meet the condition gpu.":                    {Require: condition},
		"B is ruled out: the unit needs db.service, which is on A.": {MachineOf: []string{"db.service"}},
		"A has a conflict: the unit may not run beside db.service.": {Conflicts: []string{"db.service"}},
		"A has no free port 443: db.service uses it.":               {Ports: []schedule.Port{{Number: 22}, {Number: 443}}},
		"A has no free port 80 or 443: db.service uses them.":       {Ports: ports},
		"B has no room: the unit needs 2 cpu and finds 1 free.":     {Request: schedule.Resources{CPU: 2000}},
		"It would fit on A, if 1 more cpu were free.":               {Request: schedule.Resources{CPU: 2000}},
		"B meets all other rules.":                                  {Metadata: map[string][]string{"disk": {"ssd"}}, Ports: ports},
	} {
		u.Name, u.Active = "web.service", true
		small := &schedule.Resources{CPU: 1000}
		c := schedule.Cluster{
			Machines: []schedule.Machine{{ID: "a", Capacity: small}, {ID: "b", Capacity: small}},
			Units:    []schedule.Unit{u, {Name: "db.service", Active: true, Ports: ports}},
			Placed:   map[string]string{"db.service": "a"},
		}
		e, err := schedule.Explain(c, u.Name)
		if got := e.Describe(strings.ToUpper); err != nil || !strings.Contains(got, want+"\n") {
			t.Errorf("got %v and\n%swant the line %q", err, got, want)
		}
	}
}
