package httpapi

import (
	"encoding/json"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/kv/internal/stats"
)

// serveStats serves the paths below /v2/stats.
func (a *API) serveStats(w http.ResponseWriter, r *http.Request, what string) {
	if r.Method != http.MethodGet {
		methodNotAllowed(w, "GET")
		return
	}
	if a.isGuardedByV3() && !a.admit(w, r) {
		return
	}
	var err error
	switch what {
	case "store":
		err = writeStats(w, a.storeStats())
	case "self":
		err = writeStats(w, a.selfStats(time.Now()))
	case "leader":
		m := a.activity.Activity()
		if !m.Leading {
			writeMessage(w, http.StatusForbidden, "not current leader")
			return
		}
		err = writeStats(w, leaderStatsOf(m))
	}
	if err != nil {
		a.writeFailure(w, r, err)
	}
}

// writeStats responds with JSON without a newline at the end.
func writeStats(w http.ResponseWriter, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	writeJSON(w, http.StatusOK, b)
	return nil
}

// storeStats is the response of /v2/stats/store.
type storeStats struct {
	GetsSuccess             uint64 `json:"getsSuccess"`
	GetsFail                uint64 `json:"getsFail"`
	SetsSuccess             uint64 `json:"setsSuccess"`
	SetsFail                uint64 `json:"setsFail"`
	DeleteSuccess           uint64 `json:"deleteSuccess"`
	DeleteFail              uint64 `json:"deleteFail"`
	UpdateSuccess           uint64 `json:"updateSuccess"`
	UpdateFail              uint64 `json:"updateFail"`
	CreateSuccess           uint64 `json:"createSuccess"`
	CreateFail              uint64 `json:"createFail"`
	CompareAndSwapSuccess   uint64 `json:"compareAndSwapSuccess"`
	CompareAndSwapFail      uint64 `json:"compareAndSwapFail"`
	CompareAndDeleteSuccess uint64 `json:"compareAndDeleteSuccess"`
	CompareAndDeleteFail    uint64 `json:"compareAndDeleteFail"`
	ExpireCount             uint64 `json:"expireCount"`
	Watchers                int64  `json:"watchers"`
}

func (a *API) storeStats() storeStats {
	ok := func(op operation) uint64 { return a.counts.ok[op].Load() }
	failed := func(op operation) uint64 { return a.counts.failed[op].Load() }
	s := storeStats{
		GetsSuccess: ok(opGet) + ok(opGetRecursive), GetsFail: failed(opGet) + failed(opGetRecursive),
		SetsSuccess: ok(opSet), SetsFail: failed(opSet),
		DeleteSuccess: ok(opDelete), DeleteFail: failed(opDelete),
		UpdateSuccess: ok(opUpdate), UpdateFail: failed(opUpdate),
		CreateSuccess: ok(opCreate), CreateFail: failed(opCreate),
		CompareAndSwapSuccess: ok(opSwap), CompareAndSwapFail: failed(opSwap),
		CompareAndDeleteSuccess: ok(opCompareAndDelete), CompareAndDeleteFail: failed(opCompareAndDelete),
		Watchers: a.counts.watches.Load(),
	}
	if a.activity != nil {
		s.ExpireCount = a.activity.Activity().Expired
	}
	return s
}

// selfStats is the response of /v2/stats/self.
type selfStats struct {
	Name       string    `json:"name"`
	ID         string    `json:"id"`
	State      string    `json:"state"`
	StartTime  time.Time `json:"startTime"`
	LeaderInfo struct {
		Leader    string    `json:"leader"`
		Uptime    string    `json:"uptime"`
		StartTime time.Time `json:"startTime"`
	} `json:"leaderInfo"`
	ReceivedAppends   uint64  `json:"recvAppendRequestCnt"`
	ReceivedRate      float64 `json:"recvPkgRate,omitempty"`
	ReceivedBandwidth float64 `json:"recvBandwidthRate,omitempty"`
	SentAppends       uint64  `json:"sendAppendRequestCnt"`
	SentRate          float64 `json:"sendPkgRate,omitempty"`
	SentBandwidth     float64 `json:"sendBandwidthRate,omitempty"`
}

func (a *API) selfStats(now time.Time) selfStats {
	m := a.activity.Activity()
	s := selfStats{
		ID: formatID(m.ID), State: "StateFollower", StartTime: m.Started.UTC(),
		ReceivedAppends: m.Received.Messages, ReceivedRate: m.Received.PerSecond, ReceivedBandwidth: m.Received.BytesPerSecond,
		SentAppends: m.Sent.Messages, SentRate: m.Sent.PerSecond, SentBandwidth: m.Sent.BytesPerSecond,
	}
	for _, known := range a.cfg.Cluster.Members() {
		if known.ID == m.ID {
			s.Name = known.Name
		}
	}
	leader := a.cfg.Cluster.Leader()
	if m.Leading {
		s.State, leader = "StateLeader", m.ID
	}
	if leader != 0 {
		s.LeaderInfo.Leader = formatID(leader)
	}
	s.LeaderInfo.Uptime = now.Sub(m.LeaderSince).String()
	s.LeaderInfo.StartTime = m.LeaderSince.UTC()
	return s
}

// leaderStats is the response of /v2/stats/leader. Times are in milliseconds.
type leaderStats struct {
	Leader    string                   `json:"leader"`
	Followers map[string]followerStats `json:"followers"`
}

type followerStats struct {
	Latency struct {
		Current   float64 `json:"current"`
		Average   float64 `json:"average"`
		Deviation float64 `json:"standardDeviation"`
		Min       float64 `json:"minimum"`
		Max       float64 `json:"maximum"`
	} `json:"latency"`
	Counts struct {
		Fail    uint64 `json:"fail"`
		Success uint64 `json:"success"`
	} `json:"counts"`
}

func leaderStatsOf(m stats.Member) leaderStats {
	s := leaderStats{Leader: formatID(m.ID), Followers: make(map[string]followerStats, len(m.Peers))}
	ms := func(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }
	for _, f := range m.Peers {
		var fs followerStats
		l := &fs.Latency
		l.Current, l.Average, l.Deviation = ms(f.RoundTrip.Current), ms(f.RoundTrip.Average), ms(f.RoundTrip.Deviation)
		l.Min, l.Max = ms(f.RoundTrip.Min), ms(f.RoundTrip.Max)
		fs.Counts.Fail, fs.Counts.Success = f.Dropped, f.Appends
		s.Followers[formatID(f.ID)] = fs
	}
	return s
}

// operation is an operation of the store.
type operation int

const (
	opGet operation = iota
	opGetRecursive
	opSet
	opDelete
	opUpdate
	opCreate
	opSwap
	opCompareAndDelete
	numOperations
)

var operationNames = [numOperations]string{
	"get", "getRecursive", "set", "delete", "update", "create", "compareAndSwap", "compareAndDelete",
}

// keyMethods are the methods of requests for keys.
var keyMethods = [...]string{http.MethodGet, http.MethodHead, http.MethodPut, http.MethodPost, http.MethodDelete}

// keyStatuses are the statuses of failed requests for keys.
var keyStatuses = [...]int{
	http.StatusBadRequest, http.StatusUnauthorized, http.StatusForbidden, http.StatusNotFound,
	http.StatusPreconditionFailed, http.StatusInternalServerError,
}

// counts has the counters that Counts reads.
type counts struct {
	ok, failed    [numOperations]atomic.Uint64
	methods       [len(keyMethods)]methodCounts
	watchRequests atomic.Uint64
	watches       atomic.Int64
}

type methodCounts struct {
	received atomic.Uint64
	failed   [len(keyStatuses)]atomic.Uint64
	buckets  [len(stats.Histogram{}.Buckets)]atomic.Uint64
	count    atomic.Uint64
	sum      atomic.Int64
}

func (c *counts) addOperation(op operation, err error) {
	if err != nil {
		c.failed[op].Add(1)
		return
	}
	c.ok[op].Add(1)
}

// method returns the counters of a method in keyMethods.
func (c *counts) method(name string) *methodCounts {
	for i, m := range keyMethods {
		if m == name {
			return &c.methods[i]
		}
	}
	return &c.methods[0]
}

func (m *methodCounts) addFailure(status int) {
	for i, s := range keyStatuses {
		if s == status {
			m.failed[i].Add(1)
		}
	}
}

func (m *methodCounts) observe(d time.Duration) {
	m.count.Add(1)
	m.sum.Add(int64(d))
	for i := range m.buckets {
		if d <= stats.BucketLimit(i) {
			m.buckets[i].Add(1)
			return
		}
	}
}

// Counts returns the counters of the API.
func (a plumbing) Counts() stats.Counts {
	c := stats.Counts{WatchRequests: a.counts.watchRequests.Load(), Watches: a.counts.watches.Load()}
	for op, name := range operationNames {
		c.Operations = append(c.Operations, stats.OperationCounts{
			Action: name, Succeeded: a.counts.ok[op].Load(), Failed: a.counts.failed[op].Load(),
		})
	}
	for i, name := range keyMethods {
		m := &a.counts.methods[i]
		mc := stats.MethodCounts{Method: name, Received: m.received.Load(), Failed: map[int]uint64{}}
		for j, status := range keyStatuses {
			if n := m.failed[j].Load(); n > 0 {
				mc.Failed[status] = n
			}
		}
		for j := range m.buckets {
			mc.Duration.Buckets[j] = m.buckets[j].Load()
		}
		mc.Duration.Count, mc.Duration.Sum = m.count.Load(), time.Duration(m.sum.Load())
		c.Methods = append(c.Methods, mc)
	}
	return c
}
