package raftstore

import "testing"

// The leader of two voters removes the other one, while it takes writes and both lose power.
func TestSimulatedLastVoterOutlivesACrashInARemoval(t *testing.T) {
	t.Parallel()
	alone := 0
	for seed := range uint64(2 * *simSeeds) {
		s := newSim(*simFirst+seed, "")
		if len(s.hosts) < 2 {
			continue
		}
		s.hosts, s.initial = s.hosts[:2], s.initial[:2]
		if bad := s.settle(); bad != nil {
			t.Fatal(bad)
		}
		for step := 0; step < 20_000 && len(s.up()) == 2; step++ {
			s.act()
			switch h := s.pick(s.hosts); {
			case h.node == nil:
			case s.chance(40):
				h.crash()
				h.boot()
			case s.chance(200):
				s.write(h)
			case s.chance(500):
				removeOther(t, h.node)
			}
		}
		for _, h := range s.up() {
			h.crash()
		}
		if bad := s.settle(); bad != nil {
			t.Error(bad)
		} else if len(s.up()) == 1 {
			alone++
		}
	}
	if alone < *simSeeds {
		t.Errorf("only %d removals have succeeded, want %d", alone, *simSeeds)
	}
}

// removeOther proposes to remove the other member. A follower drops the proposal.
func removeOther(t *testing.T, n *Node) {
	for _, m := range n.Members() {
		data, err := jsonMarshal(change{Op: opRemove, Member: Member{ID: m.ID}})
		if err == nil && m.ID != n.id && n.changes.empty() {
			err = n.changes.push(newCall(callChange, data))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}
