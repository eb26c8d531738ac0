//go:build linux

package router

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func TestAMachineTriesTheProxyOfItsNeighbor(t *testing.T) {
	const want = "[{192.0.2.2:443 m2}]"
	r := New(Config{
		Self:     trust.Machine{ID: "m1"},
		Registry: recordstore.New(nil, recordstore.Config{}),
		Machine:  func(id string) trust.Machine { return trust.Machine{ID: id, Addr: netip.MustParseAddr("192.0.2.2")} },
	})
	r.https.wanted.Store(new(httpsState))
	r.table.Store(&traffic.Table{
		Machines: []traffic.Machine{{ID: "m1"}, {ID: "m2"}},
		Services: []record.Service{
			{Frontend: unit.Frontend{Port: httpsPort}, Owner: unit.Name(ProxyUnit).Prefix()},
			{Frontend: unit.Frontend{Host: "shop.test"}},
		},
	})
	targets := r.siteTargets(t.Context())
	if got := fmt.Sprint(targets.Ways); got != want || len(targets.Sites) != 1 {
		t.Errorf("got the ways %s and the sites %v, want the ways %s and one site", got, targets.Sites, want)
	}
}
