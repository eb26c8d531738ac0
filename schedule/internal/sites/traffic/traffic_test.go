package traffic_test

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

var addr = netip.MustParseAddr("192.0.2.10")

func machine(id, subnets string, state schedule.MachineState) record.Machine {
	return record.Machine{ID: id, State: state, Facts: map[string]string{traffic.SubnetsFact: subnets}}
}

func TestTheBestCandidateIsOpenAndHasAnInstance(t *testing.T) {
	machines := []record.Machine{
		machine("draining", "192.0.2.1/24", schedule.Draining), machine("cordoned", "192.0.2.2/24", schedule.Cordoned),
		machine("empty", "10.0.0.3/8,192.0.2.3/24", schedule.Open), machine("local", "192.0.2.4/24", schedule.Open), machine("far", "10.0.0.5/8", schedule.Open),
	}
	gone := []traffic.Machine{{ID: "gone", Links: []netip.Prefix{netip.MustParsePrefix("192.0.2.6/24")}}}
	for global, want := range map[bool]string{
		false: "local:true empty:true cordoned:true draining:false gone:false ",
		true:  "local:true cordoned:true empty:false draining:false gone:false ",
	} {
		s := record.Service{Frontend: unit.Frontend{Addr: addr, Port: 80}, Global: global, Backends: []record.Backend{
			{Machine: "cordoned"}, {Machine: "local"}, {Machine: "far"}, {Machine: "empty", Standby: true},
		}}
		got := ""
		for _, c := range traffic.New([]record.Service{s}, machines, gone).Candidates(addr) {
			got += fmt.Sprint(c.ID, ":", c.Fit, " ")
		}
		if got != want {
			t.Errorf("global %v: got %s, want %s", global, got, want)
		}
		if n, want := len(traffic.Backends(s, "local")), map[bool]int{false: 3, true: 1}[global]; n != want {
			t.Errorf("global %v: got %d backends, want %d", global, n, want)
		}
	}
}

func TestAMachineWithAConditionIsAWorseCandidate(t *testing.T) {
	var machines []record.Machine
	for i, c := range []record.Condition{record.CannotServe, record.KeepsGettingLost, ""} {
		m := machine(string(c), fmt.Sprintf("192.0.2.%d/24", i+1), schedule.Open)
		if c != "" {
			m.Conditions = record.Conditions{c: "reason"}
		}
		machines = append(machines, m)
	}
	s := record.Service{Frontend: unit.Frontend{Addr: addr, Port: 80}, Backends: []record.Backend{{Machine: string(record.CannotServe)}}}
	got := ""
	for _, c := range traffic.New([]record.Service{s}, machines, nil).Candidates(addr) {
		got += c.ID + ";"
	}
	if want := ";keeps getting lost;cannot serve;"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestAnIPv6AddressReachesItsBackendsByIPv6(t *testing.T) {
	floating := netip.MustParseAddr("2001:db8::10")
	b := record.Backend{Machine: "m1", Addr: netip.MustParseAddrPort("10.244.1.0:8080")}
	table := traffic.Of(machine("m1", "192.0.2.1/24,2001:db8::1/64", schedule.Open))
	if got, want := fmt.Sprint(table.Reach(b, floating), " ", table.Reach(b, addr)), "[2001:db8::1]:8080 10.244.1.0:8080"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestACopyThatHasLeftTheTableIsNotTheOnlyBackend(t *testing.T) {
	site := unit.Frontend{Host: "shop.example"}
	own := record.Backend{Unit: "web@2.service", Machine: "m2"}
	other := record.Backend{Unit: "web@1.service", Machine: "m1"}
	for name, c := range map[string]struct {
		services []record.Service
		want     bool
	}{
		"alone":             {[]record.Service{{Frontend: site, Backends: []record.Backend{own}}}, true},
		"beside another":    {[]record.Service{{Frontend: site, Backends: []record.Backend{own, other}}}, false},
		"destroyed":         {[]record.Service{{Frontend: site, Backends: []record.Backend{other}}}, false},
		"without its route": {nil, false},
	} {
		got := traffic.Table{Services: c.services}.IsOnlyBackend(own.Unit, own.Machine, []unit.Route{{Frontend: site}})
		if got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
