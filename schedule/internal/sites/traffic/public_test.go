package traffic_test

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
)

func TestOnlyAPublicMachineLimitsTheClientsOfAnInnerPort(t *testing.T) {
	machine := func(id, addr, public string) record.Machine {
		return record.Machine{ID: id, PublicIP: netip.MustParseAddr(addr), Facts: map[string]string{traffic.PublicFact: public}}
	}
	table := traffic.Of(machine("public", "203.0.113.1", ""), machine("both", "10.0.0.2", "203.0.113.2"), machine("private", "10.0.0.3", ""))
	const limited = "[10.0.0.0/8 100.64.0.0/10 172.16.0.0/12 192.168.0.0/16 203.0.113.1/32 203.0.113.2/32]"
	for id, want := range map[string]string{
		"public":  limited,
		"both":    limited,
		"private": "[]",
	} {
		if got := fmt.Sprint(table.Clients(record.Service{Inner: true}, id)); got != want {
			t.Errorf("%s: got %s, want %s", id, got, want)
		}
		if got := table.Clients(record.Service{}, id); got != nil {
			t.Errorf("%s, another port: got %s, want all clients", id, got)
		}
	}
}
