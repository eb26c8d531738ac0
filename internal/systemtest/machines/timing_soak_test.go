//go:build linux && soak

package machines_test

import (
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/netlab"
)

func TestSoakDelayLossAndStallsMoveNoUnit(t *testing.T) {
	r := openRentedShop(t)
	r.deployGuarded()
	before := r.starts(farUnits)
	far := farLink(150*time.Millisecond, 0.02)
	run(t, r.machines[0], "strake timing 30s")
	r.setLinks(far)
	stalls := 0
	for end := time.Now().Add(10 * time.Minute); time.Now().Before(end); stalls++ {
		host := r.hosts[stalls%3]
		r.internet.Set(host, netlab.Link{Cut: true})
		time.Sleep(5 * time.Second)
		r.internet.Set(host, far)
		time.Sleep(25*time.Second + 370*time.Millisecond) // each stall begins at another point of the heartbeats
	}
	transcript(t, r.machines[0], `
$ eventually strake status
$ fleetctl events >events && ! grep 'is lost' events`)
	if after := r.starts(farUnits); after != before {
		t.Errorf("got the runs\n%swant\n%s", after, before)
	}
	t.Logf("after %d stalls:\n%s", stalls, run(t, r.machines[0], "fleetctl events"))
}
