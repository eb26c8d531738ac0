package agent_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/record"
)

// stateReads notes the keys of unit states that are read.
type stateReads struct {
	kv.Store
	mu   sync.Mutex
	keys []string
}

func (s *stateReads) Get(ctx context.Context, key string, opts kv.GetOptions) (kv.Event, error) {
	if _, rest, ok := strings.Cut(key, "/states"); ok {
		s.mu.Lock()
		s.keys = append(s.keys, rest)
		s.mu.Unlock()
	}
	return s.Store.Get(ctx, key, opts)
}

func TestAStartingAgentReadsOnlyTheStatesOfItsOwnUnits(t *testing.T) {
	withAgent(t, func(e *env) {
		e.scheduled("own.service", record.Launched)
		e.create("other.service", record.Launched, "[Service]\nExecStart=/other")
		e.ok(e.reg.Schedule(e.Context(), "other.service", "m2"))
		e.stop()
		e.ok(<-e.ended)
		reads := &stateReads{Store: e.store.Store}
		e.store = &unreliableStore{Store: reads}
		e.startAgent()
		reads.mu.Lock()
		defer reads.mu.Unlock()
		if want := []string{"/own.service"}; !slices.Equal(reads.keys, want) {
			e.Errorf("got reads of the states %q, want %q", reads.keys, want)
		}
	})
}
