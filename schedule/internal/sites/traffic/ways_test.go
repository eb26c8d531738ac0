package traffic_test

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
)

func TestEachMachineIsTriedByOneOther(t *testing.T) {
	table := traffic.Table{Machines: []traffic.Machine{
		{ID: "a", Public: netip.MustParseAddr("203.0.113.1")},
		{ID: "b", Gone: true},
		{ID: "c", Public: netip.MustParseAddr("203.0.113.3")},
		{ID: "d"},
	}}
	for machine, want := range map[string]string{"a": "c 203.0.113.3", "b": " invalid IP", "c": "d invalid IP", "d": "a invalid IP"} {
		id, public := table.Neighbor(machine)
		if got := fmt.Sprint(id, " ", public); got != want {
			t.Errorf("%s: got %q, want %q", machine, got, want)
		}
	}
}

func TestAFewMachinesTryAFloatingAddress(t *testing.T) {
	addr := netip.MustParseAddr("192.0.2.200")
	for size, want := range map[int]int{1: 1, 2: 1, 50: 2} {
		var table traffic.Table
		for i := range size {
			link := netip.MustParsePrefix(fmt.Sprintf("192.0.2.%d/24", i+1))
			table.Machines = append(table.Machines, traffic.Machine{ID: fmt.Sprint(i), Links: []netip.Prefix{link}})
		}
		got := 0
		for rank, c := range table.Candidates(addr) {
			if table.Tries(c.ID, addr, rank == 0) {
				got++
			}
		}
		if got != want {
			t.Errorf("%d machines: got %d that try the address, want %d", size, got, want)
		}
	}
}
