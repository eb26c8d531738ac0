package sitecheck

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/usage"
	"github.com/strakeproject/strake/unit"
)

const (
	// countInterval is the time between two readings of the proxy. A reader gets a new one after freshTime.
	countInterval = 5 * time.Second
	freshTime     = 200 * time.Millisecond

	// rootInterval is the time between two probes of an instance that works. With two probes that time out, a fault
	// is known within a minute. After a failure, the pause grows from minRetry to maxRetry.
	rootInterval = 30 * time.Second
	minRetry     = time.Second
	maxRetry     = 10 * time.Second
	// reportPatience limits a probe for which a report waits.
	reportPatience = 250 * time.Millisecond

	// wayInterval is the time between two probes of a way. Each one takes the next site.
	wayInterval = 10 * time.Second
	// wayPatience outlasts a restart of a proxy, and the failover of an address.
	wayPatience = 15 * time.Second
	wayRetry    = 3 * time.Second
)

// Config connects a Monitor with its machine. All fields are required.
type Config struct {
	// Targets returns what to watch now.
	Targets func(context.Context) Targets
	// Count returns the visits since its last call, by unit.Frontend.String.
	Count func(context.Context) (map[string]Visits, error)
	// Dialer connects to the real ports.
	Dialer *sockets.Dialer
}

// Targets is the part of one machine.
type Targets struct {
	// Sites are all sites of the cluster.
	Sites    []unit.Frontend
	Backends []Backend
	Ways     []Way
}

// Backend is one run of an instance on this machine.
type Backend struct {
	Site          unit.Frontend
	Unit, Machine string
	Addr          netip.AddrPort
	Start         int64 // tells its runs apart
	// IsHeld is true while the requests of the site wait for planned work. The backend gets no probes meanwhile, and
	// counts as new afterwards.
	IsHeld bool
}

// Way is a real port.
type Way struct {
	Addr netip.AddrPort
	// Machine is the ID of the machine that has the address, or "" for a floating address.
	Machine string `json:",omitempty"`
}

// WayReport is the state of a way. A fault counts only after it has lasted for a while.
type WayReport struct {
	Way
	WayResult
	// Site is the one with which the probe has failed.
	Site string `json:",omitempty"`
}

// Monitor watches the sites on one machine. Its methods are safe for concurrent use.
//
// Run reads the counts of the proxy, and has a goroutine for each backend and each way. All state is in memory,
// and that of a site goes an hour after the site.
type Monitor struct {
	cfg Config

	counting wait.Mutex
	counted  time.Time // the last attempt to count; guarded by counting

	mu        sync.Mutex // guards the fields below, and what they point to
	began     time.Time  // the first count
	frontends []unit.Frontend
	sites     map[string]*siteState
	backends  map[Backend]*backendState
	ways      map[Way]*wayState
}

type siteState struct {
	visitLog
	rootHasWorked bool
	seen          time.Time // when it was last among the targets
}

type backendState struct {
	stop   context.CancelFunc
	result Result
	since  time.Time // its start or its recovery
	asked  time.Time // the last probe that a report has caused
}

type wayState struct {
	stop     context.CancelFunc
	report   WayReport     // zero before the first result
	failedAt time.Time     // the first failure in a row
	site     unit.Frontend // of the last probe
	asked    time.Time     // the last probe that a report has caused
}

// NewMonitor does no I/O.
func NewMonitor(cfg Config) *Monitor {
	return &Monitor{
		cfg:      cfg,
		sites:    map[string]*siteState{},
		backends: map[Backend]*backendState{},
		ways:     map[Way]*wayState{},
	}
}

// Run returns when ctx ends. An element in changed makes it ask for the targets at once.
func (m *Monitor) Run(ctx context.Context, changed <-chan struct{}) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	for {
		m.follow(ctx, m.cfg.Targets(ctx), &tasks)
		m.count(ctx)
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-wait.Beat(countInterval):
		}
	}
}

// follow starts and stops the probes.
func (m *Monitor) follow(ctx context.Context, t Targets, tasks *sync.WaitGroup) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.frontends = t.Sites
	for _, f := range t.Sites {
		m.site(f.String()).seen = time.Now()
	}
	maps.DeleteFunc(m.sites, func(_ string, s *siteState) bool { return time.Since(s.seen) > usage.Span })
	for b, state := range m.backends {
		if !slices.Contains(t.Backends, b) {
			state.stop()
			delete(m.backends, b)
		}
	}
	for w, state := range m.ways {
		if !slices.Contains(t.Ways, w) {
			state.stop()
			delete(m.ways, w)
		}
	}
	for _, b := range t.Backends {
		if m.backends[b] == nil {
			ctx, stop := context.WithCancel(ctx)
			state := &backendState{stop: stop, since: time.Now()}
			m.backends[b] = state
			if !b.IsHeld {
				tasks.Go(func() { m.watchBackend(ctx, b, state) })
			}
		}
	}
	for _, w := range t.Ways {
		if m.ways[w] == nil {
			ctx, stop := context.WithCancel(ctx)
			state := &wayState{stop: stop}
			m.ways[w] = state
			tasks.Go(func() { m.watchWay(ctx, w, state) })
		}
	}
}

// site returns the state of a site, which it may add. The caller has mu.
func (m *Monitor) site(name string) *siteState {
	if m.sites[name] == nil {
		m.sites[name] = &siteState{seen: time.Now()}
	}
	return m.sites[name]
}

// count reads the proxy, unless the last reading is fresh. The status of the proxy tells why that fails.
func (m *Monitor) count(ctx context.Context) {
	m.counting.Lock()
	defer m.counting.Unlock()
	begin := m.counted
	m.mu.Lock()
	hasSites := len(m.sites) > 0
	m.mu.Unlock()
	if !hasSites || time.Since(begin) < freshTime {
		return
	}
	m.counted = time.Now()
	counts, _ := m.cfg.Count(ctx)
	m.mu.Lock()
	defer m.mu.Unlock()
	if begin.IsZero() {
		m.began = m.counted
	}
	for name, v := range counts {
		if begin.IsZero() { // these visits are from before this process
			m.site(name).hasWorked = v.Successes > 0
		} else {
			m.site(name).add(begin, m.counted, v)
		}
	}
}

// watchBackend probes the root of a backend until ctx ends. A failure counts when it has come twice in a row.
func (m *Monitor) watchBackend(ctx context.Context, b Backend, state *backendState) {
	var failedAt time.Time // the first failure in a row
	for {
		result := AskRoot(ctx, b.Site, b.Addr)
		if ctx.Err() != nil {
			return
		}
		m.mu.Lock()
		pause := rootInterval
		switch {
		case !result.Fails():
			failedAt = time.Time{}
			m.noteAnswer(b, state, result)
		case failedAt.IsZero():
			failedAt = time.Now()
			pause = minRetry
		default:
			state.result = result
			pause = min(max(time.Since(failedAt)/4, minRetry), maxRetry)
		}
		m.mu.Unlock()
		if wait.Sleep(ctx, pause) != nil {
			return
		}
	}
}

// noteAnswer records a probe that has not failed. The caller has mu.
func (m *Monitor) noteAnswer(b Backend, state *backendState, result Result) {
	if state.result.Fails() {
		state.since = time.Now()
	}
	state.result = result
	m.site(b.Site.String()).rootHasWorked = true
}

// retryFailed gives each backend and each way that fails one more chance, so that a status right after a repair is green.
func (m *Monitor) retryFailed(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, reportPatience)
	defer cancel()
	var probes sync.WaitGroup
	defer probes.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	for b, state := range m.backends {
		if !state.result.Fails() || time.Since(state.asked) < minRetry {
			continue
		}
		state.asked = time.Now()
		probes.Go(func() {
			result := AskRoot(ctx, b.Site, b.Addr)
			m.mu.Lock()
			defer m.mu.Unlock()
			if !result.Fails() {
				m.noteAnswer(b, state, result)
			}
		})
	}
	for w, state := range m.ways {
		if state.report.Fault == "" || time.Since(state.asked) < minRetry {
			continue
		}
		state.asked = time.Now()
		site := state.site
		probes.Go(func() {
			result := AskProxy(ctx, m.cfg.Dialer, site, w.Addr)
			m.mu.Lock()
			defer m.mu.Unlock()
			if result.Fault == "" {
				state.noteAnswer(w)
			}
		})
	}
}

// watchWay probes a way until ctx ends. It stays with a site while that one fails.
func (m *Monitor) watchWay(ctx context.Context, w Way, state *wayState) {
	// The ways begin with different sites, so together they soon have tried all.
	turn := int(w.Addr.Addr().As16()[15])
	for {
		m.mu.Lock()
		sites := m.frontends
		m.mu.Unlock()
		if ctx.Err() != nil { // without sites, there are no ways
			return
		}
		site := sites[turn%len(sites)]
		begin := time.Now()
		result := AskProxy(ctx, m.cfg.Dialer, site, w.Addr)
		pause := wayRetry
		m.mu.Lock()
		state.site = site
		switch {
		case result.Fault == "":
			state.noteAnswer(w)
			pause = wait.UntilBeat(wayInterval)
			turn++
		case state.failedAt.IsZero():
			state.failedAt = begin
		case time.Since(state.failedAt) >= wayPatience:
			state.report = WayReport{Way: w, WayResult: result, Site: site.String()}
		}
		m.mu.Unlock()
		if wait.Sleep(ctx, pause) != nil {
			return
		}
	}
}

func (s *wayState) noteAnswer(w Way) {
	s.failedAt = time.Time{}
	s.report = WayReport{Way: w}
}

// Report waits only if a probe fails, and then for at most a quarter of a second.
func (m *Monitor) Report(ctx context.Context) Report {
	m.retryFailed(ctx)
	m.mu.Lock()
	defer m.mu.Unlock()
	r := Report{Sites: map[string]SiteReport{}}
	for name, s := range m.sites {
		visits := s.since(time.Now().Add(-Window))
		if visits.Requests > 0 || visits.HasWorked || s.rootHasWorked {
			r.Sites[name] = SiteReport{Visits: visits, RootHasWorked: s.rootHasWorked}
		}
	}
	for b, state := range m.backends {
		site := r.Sites[b.Site.String()]
		instance := Instance{Unit: b.Unit, Machine: b.Machine, Result: state.result, IsNew: time.Since(state.since) < Window}
		site.Instances = append(site.Instances, instance)
		r.Sites[b.Site.String()] = site
	}
	for _, state := range m.ways {
		if state.report.Addr.IsValid() {
			r.Ways = append(r.Ways, state.report)
		}
	}
	return r
}

// Visits returns the visits of the last time d, which is at most Window. It lacks the sites without any.
func (m *Monitor) Visits(ctx context.Context, d time.Duration) map[string]Visits {
	begin := time.Now().Add(-min(d, Window))
	return collect(ctx, m, func(s *siteState) (Visits, bool) {
		visits := s.since(begin)
		return visits, visits.Requests > 0 || visits.HasWorked
	})
}

// Requests returns the last hour of the sites that have had requests in it.
func (m *Monitor) Requests(ctx context.Context) map[string]usage.Requests {
	now := usage.Requests{Last: time.Now().Truncate(time.Minute)}
	return collect(ctx, m, func(s *siteState) (usage.Requests, bool) {
		return now.Add(s.hour), now.Last.Sub(s.hour.Last) < usage.Span
	})
}

// CountsSince returns the time before which Requests knows of no request.
func (m *Monitor) CountsSince() time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.began.IsZero() {
		return time.Now()
	}
	return m.began
}

// Totals returns the counters of all sites.
func (m *Monitor) Totals(ctx context.Context) map[string]Totals {
	return collect(ctx, m, func(s *siteState) (Totals, bool) { return s.totals, true })
}

// collect counts, and then returns a value for each site that has one.
func collect[T any](ctx context.Context, m *Monitor, valueOf func(*siteState) (T, bool)) map[string]T {
	m.count(ctx)
	m.mu.Lock()
	defer m.mu.Unlock()
	all := map[string]T{}
	for name, s := range m.sites {
		if value, ok := valueOf(s); ok {
			all[name] = value
		}
	}
	return all
}
