//go:build linux

package cluster

import (
	"context"
	"net/http"
	"sync"
)

// watchGate ends and refuses the watches of a member that is down while others work. A member whose disk hangs
// still remembers a leader, and would tell its watchers that nothing happens. The zero value is open.
type watchGate struct {
	mu       sync.Mutex
	isClosed bool                                 // guarded by mu
	running  map[*http.Request]context.CancelFunc // guarded by mu
}

func (g *watchGate) open() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.isClosed = false
}

func (g *watchGate) close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.isClosed = true
	for _, cancel := range g.running {
		cancel()
	}
}

// serve passes a watch to the API. A client that gets an error or an early end resumes at another member.
func (g *watchGate) serve(w http.ResponseWriter, r *http.Request, api http.Handler) {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	if !g.add(r, cancel) {
		http.Error(w, "this member is behind the cluster", http.StatusServiceUnavailable)
		return
	}
	defer func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		delete(g.running, r)
	}()
	api.ServeHTTP(w, r.WithContext(ctx))
}

func (g *watchGate) add(r *http.Request, cancel context.CancelFunc) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.running == nil {
		g.running = map[*http.Request]context.CancelFunc{}
	}
	if !g.isClosed {
		g.running[r] = cancel
	}
	return !g.isClosed
}
