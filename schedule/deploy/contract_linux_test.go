package deploy_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/systemtest/contract"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
)

// The fakes take the tests that systemd, btrfs, restic, HAProxy and the replicated store take in their own packages.

func TestTheFakeRunnerIsLikeSystemd(t *testing.T) {
	simulate(t, func(w *world) {
		var m *model
		w.daemons["m1"]()
		w.locked(func() { m = w.machines["m1"] })
		contract.Runner(w.T, m)
	})
}

// spareDisk returns a disk that no keeper uses.
func (p *pools) spareDisk() *poolDisk { return &poolDisk{p: p, trees: map[string]*tree{}} }

func TestTheFakePoolIsLikeBtrfs(t *testing.T) {
	simulatePools(t, func(p *pools) { contract.Pool(p.T, p.spareDisk(), p.spareDisk()) })
}

func TestTheFakePoolFailsLikeBtrfs(t *testing.T) {
	simulatePools(t, func(p *pools) {
		d := p.spareDisk()
		setter := func(flag *bool) func(bool) { return func(on bool) { p.locked(func() { *flag = on }) } }
		contract.FailingPool(p.T, d, contract.PoolFaults{Fill: setter(&d.isFull), FailWrites: setter(&d.failsWrites), Stall: setter(&d.isStalled)})
	})
}

func TestTheFakeRepositoryIsLikeRestic(t *testing.T) {
	simulatePools(t, func(p *pools) {
		ctx, d := p.Context(), p.spareDisk()
		contract.Repository(p.T, contract.Backups{
			Save: func(row int, tag string) string {
				d.trees["dir"] = &tree{Rows: map[string][]int{"rows": {row}}}
				s, err := d.Save(ctx, "dir", restic.SaveOptions{Time: time.Unix(int64(row), 0), Tags: []string{tag}})
				p.ok(err)
				return s.ID
			},
			List: func(tags ...string) (ids []string) {
				all, err := d.Snapshots(ctx, tags...)
				p.ok(err)
				for _, s := range all {
					ids = append(ids, s.ID)
				}
				return ids
			},
			Restore: func(id string) int {
				p.ok(d.Restore(ctx, p.backup(id).Snapshot, "dir", func(restic.Step) {}))
				return d.trees["dir"].Rows["rows"][0]
			},
			Forget: func(id string) { p.ok(d.Forget(ctx, id)) },
		})
	})
}

func TestTheFakeProxyIsLikeHAProxy(t *testing.T) {
	var p proxy
	var answer int
	contract.Proxy(t, contract.Site{
		Route: func(status int, isHeld bool) {
			p.targets, answer = traffic.Targets{}, status
			if status != 0 {
				p.targets.Backends = []netip.AddrPort{{}}
			}
			if isHeld {
				p.targets.HeldSince = time.Now()
			}
		},
		Visit: func() int { return p.visit(func(netip.AddrPort) int { return answer }) },
		Count: func() (requests, successes, errors int64) {
			v := p.visits
			p.visits = sitecheck.Visits{}
			return v.Requests, v.Successes, v.Errors
		},
	})
}

func TestTheFakeNetworkIsLikeAPartitionOfTheStore(t *testing.T) {
	simulatePools(t, func(p *pools) {
		s := &simulation{pools: p}
		s.members = []string{"m1", "m2", "m3"}
		var stores [3]kv.Store
		for i, id := range s.members {
			stores[i] = link{p.store, p.world, id}
		}
		contract.Network(p.T, contract.Machines{
			Stores:  stores,
			Isolate: func(i int) { s.change(s.members[i], func() { s.cut[s.members[i]] = true }) },
			Heal:    func() { s.change("m1", func() { clear(s.cut) }) },
		})
	})
}
