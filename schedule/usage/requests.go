package usage

import (
	"maps"
	"time"
)

// minutes is the length of the series in Requests.
const minutes = int(Span / time.Minute)

// Requests counts the requests of a site in each minute of an hour. The zero value has none. Other versions read
// it as JSON.
type Requests struct {
	// Last is the begin of the last minute, which may not be over yet.
	Last time.Time
	// Total and Errors have 60 counts each, oldest first. Errors are the requests that have ended with a status
	// of 500 or more, which includes timeouts.
	Total, Errors []int64
}

// Add returns the sum of two series, for the hour that ends with the later one. It changes neither of them.
func (r Requests) Add(other Requests) Requests {
	sum := Requests{Last: r.Last, Total: make([]int64, minutes), Errors: make([]int64, minutes)}
	if other.Last.After(r.Last) {
		sum.Last = other.Last
	}
	for _, part := range []Requests{r, other} {
		behind := int(min(sum.Last.Sub(part.Last), Span) / time.Minute)
		addCounts(sum.Total[:minutes-behind], part.Total)
		addCounts(sum.Errors[:minutes-behind], part.Errors)
	}
	return sum
}

// addCounts adds two lists that end with the same minute.
func addCounts(sum, counts []int64) {
	for back := 1; back <= min(len(sum), len(counts)); back++ {
		sum[len(sum)-back] += counts[len(counts)-back]
	}
}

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
