package sitecheck

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/usage"
	"github.com/strakeproject/strake/unit"
)

const (
	// knownPages is the number of requests of a site of which a machine remembers that they have worked.
	knownPages = 64
	// reportedPages is enough to find the request that dominates on all machines together.
	reportedPages = 3
)

// Visits describes the requests of a site in a short time. Other versions read it as JSON.
type Visits struct {
	// Requests have begun in this time. Those without an answer have failed, or still wait.
	Requests int64 `json:",omitempty"`
	// Answers have a status below 500, Successes one below 400, and Errors one of 500 or more.
	Answers   int64 `json:",omitempty"`
	Successes int64 `json:",omitempty"`
	Errors    int64 `json:",omitempty"`
	// Pages has the most frequent requests, by a hash of the client and the path.
	Pages map[uint64]PageVisits `json:",omitempty"`
	// Spread is roughly the time from the first request to the last one.
	Spread time.Duration `json:",omitempty"`
	// HasWorked is true if the site is known to have had a success, also before this time.
	HasWorked bool `json:",omitempty"`
}

// PageVisits describes the requests of one client for one path.
type PageVisits struct {
	Requests int64
	// HasWorked is true if such a request is known to have had a success.
	HasWorked bool `json:",omitempty"`
}

// Add returns the sum of two values. It changes neither of them.
func (v Visits) Add(other Visits) Visits {
	v.Requests += other.Requests
	v.Answers += other.Answers
	v.Successes += other.Successes
	v.Errors += other.Errors
	v.Spread = max(v.Spread, other.Spread)
	v.HasWorked = v.HasWorked || other.HasWorked
	if len(other.Pages) == 0 {
		return v
	}
	pages := maps.Clone(other.Pages)
	for key, page := range v.Pages {
		page.Requests += pages[key].Requests
		page.HasWorked = page.HasWorked || pages[key].HasWorked
		pages[key] = page
	}
	v.Pages = pages
	return v
}

// VisitSource reads what the proxies of all machines have counted.
type VisitSource interface {
	Prober
	// Visits returns the visits of each site in the last time d, by unit.Frontend.String. It leaves out the
	// machines that do not answer soon.
	Visits(ctx context.Context, d time.Duration) map[string]Visits
	// LongRequests counts the requests of some sites that stay open for a moment, without streams. It leaves out the same machines.
	LongRequests(ctx context.Context, sites []unit.Frontend) int
}

// Totals counts the requests of a site since the start of the process.
type Totals struct{ Requests, Errors int64 }

// visitLog has what the proxy of this machine has counted for one site. It reads no clock.
type visitLog struct {
	recent    []sample // of the last Window, oldest first
	hour      usage.Requests
	totals    Totals
	hasWorked bool
	goodPages []uint64 // latest last
}

// sample has the visits between two readings of the proxy.
type sample struct {
	begin time.Time
	Visits
}

// add records the visits from begin until now.
func (l *visitLog) add(begin, now time.Time, v Visits) {
	l.recent = slices.DeleteFunc(l.recent, func(s sample) bool { return now.Sub(s.begin) > Window })
	l.recent = append(l.recent, sample{begin, v})
	l.hour = l.hour.Add(usage.Requests{Last: now.Truncate(time.Minute), Total: []int64{v.Requests}, Errors: []int64{v.Errors}})
	l.totals.Requests += v.Requests
	l.totals.Errors += v.Errors
	l.hasWorked = l.hasWorked || v.Successes > 0
	if allSucceed := v.Errors == 0 && v.Successes*10 >= v.Requests*9; allSucceed {
		for _, key := range mostFrequent(v.Pages) {
			l.goodPages = append(slices.DeleteFunc(l.goodPages, func(k uint64) bool { return k == key }), key)
		}
		l.goodPages = l.goodPages[max(0, len(l.goodPages)-knownPages):]
	}
}

// since returns the sum of the samples that have begun at a time or later.
func (l *visitLog) since(begin time.Time) Visits {
	sum := Visits{HasWorked: l.hasWorked}
	var first time.Time
	for _, s := range l.recent {
		if s.begin.Before(begin) {
			continue
		}
		sum = sum.Add(s.Visits)
		if s.Requests > 0 {
			first = cmp.Or(first, s.begin)
			sum.Spread = s.begin.Sub(first)
		}
	}
	all := sum.Pages
	sum.Pages = nil
	for _, key := range mostFrequent(all) {
		page := PageVisits{Requests: all[key].Requests, HasWorked: slices.Contains(l.goodPages, key)}
		sum = sum.Add(Visits{Pages: map[uint64]PageVisits{key: page}})
	}
	return sum
}

// mostFrequent returns the keys of at most reportedPages.
func mostFrequent(pages map[uint64]PageVisits) []uint64 {
	keys := slices.SortedFunc(maps.Keys(pages), func(a, b uint64) int { return cmp.Compare(pages[b].Requests, pages[a].Requests) })
	return keys[:min(len(keys), reportedPages)]
}
