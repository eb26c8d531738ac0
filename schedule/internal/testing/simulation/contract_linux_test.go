package simulation

import (
	"net/netip"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/systemtest/contract"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
)

// The fakes take the tests that systemd, btrfs, restic, HAProxy and the replicated store take in their own packages.

func TestTheFakeRunnerIsLikeSystemd(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		var m *fakecluster.Model
		w.Daemons["m1"]()
		w.Locked(func() { m = w.Machines["m1"] })
		contract.Runner(w.T, m)
	})
}

// spareDisk returns a disk that no keeper uses.
func spareDisk(p *fakecluster.Pools) *fakecluster.PoolDisk {
	return &fakecluster.PoolDisk{P: p, Trees: map[string]*fakecluster.Tree{}}
}

func TestTheFakePoolIsLikeBtrfs(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) { contract.Pool(p.T, spareDisk(p), spareDisk(p)) })
}

func TestTheFakePoolFailsLikeBtrfs(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		d := spareDisk(p)
		setter := func(flag *bool) func(bool) { return func(on bool) { p.Locked(func() { *flag = on }) } }
		contract.FailingPool(p.T, d, contract.PoolFaults{Fill: setter(&d.IsFull), FailWrites: setter(&d.FailsWrites), Stall: setter(&d.IsStalled)})
	})
}

func TestTheFakeRepositoryIsLikeRestic(t *testing.T) {
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		ctx, d := p.Context(), spareDisk(p)
		contract.Repository(p.T, contract.Backups{
			Save: func(row int, tag string) string {
				d.Trees["dir"] = &fakecluster.Tree{Rows: map[string][]int{"rows": {row}}}
				s, err := d.Save(ctx, "dir", restic.SaveOptions{Time: time.Unix(int64(row), 0), Tags: []string{tag}})
				p.OK(err)
				return s.ID
			},
			List: func(tags ...string) (ids []string) {
				all, err := d.Snapshots(ctx, tags...)
				p.OK(err)
				for _, s := range all {
					ids = append(ids, s.ID)
				}
				return ids
			},
			Restore: func(id string) int {
				p.OK(d.Restore(ctx, p.Backup(id).Snapshot, "dir", func(restic.Step) {}))
				return d.Trees["dir"].Rows["rows"][0]
			},
			Forget: func(id string) { p.OK(d.Forget(ctx, id)) },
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
	fakecluster.RunPools(t, func(p *fakecluster.Pools) {
		s := &simulation{Pools: p}
		s.members = []string{"m1", "m2", "m3"}
		var stores [3]kv.Store
		for i, id := range s.members {
			stores[i] = fakecluster.Link{Store: p.Store, World: p.World, ID: id}
		}
		contract.Network(p.T, contract.Machines{
			Stores:  stores,
			Isolate: func(i int) { s.change(s.members[i], func() { s.Cut[s.members[i]] = true }) },
			Heal:    func() { s.change("m1", func() { clear(s.Cut) }) },
		})
	})
}
