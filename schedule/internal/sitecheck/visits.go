package sitecheck

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/usage"
)

const (
	// knownPages is the number of requests of a site of which a machine remembers that they have worked.
	knownPages = 64
	// reportedPages is enough to find the request that dominates on all machines together.
	reportedPages = 3
)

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
	usage.Visits
}

// add records the visits from begin until now.
func (l *visitLog) add(begin, now time.Time, v usage.Visits) {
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
func (l *visitLog) since(begin time.Time) usage.Visits {
	sum := usage.Visits{HasWorked: l.hasWorked}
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
		page := usage.PageVisits{Requests: all[key].Requests, HasWorked: slices.Contains(l.goodPages, key)}
		sum = sum.Add(usage.Visits{Pages: map[uint64]usage.PageVisits{key: page}})
	}
	return sum
}

// mostFrequent returns the keys of at most reportedPages.
func mostFrequent(pages map[uint64]usage.PageVisits) []uint64 {
	keys := slices.SortedFunc(maps.Keys(pages), func(a, b uint64) int { return cmp.Compare(pages[b].Requests, pages[a].Requests) })
	return keys[:min(len(keys), reportedPages)]
}
