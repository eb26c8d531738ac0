package server

import (
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/raft/raftstats"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/kv/rpc"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/httppeer"
	"github.com/strakeproject/strake/raftstore/raftmetrics"
)

// newRegistry returns a registry with the metrics of the process.
func newRegistry() *prometheus.Registry {
	r := prometheus.NewRegistry()
	r.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return r
}

// memberRegistry returns a registry with the metrics of a member. It contains the metrics of etcd,
// for existing dashboards, and the metrics of raftstore.
func memberRegistry(m *member.Member) *prometheus.Registry {
	r := newRegistry()
	r.MustRegister(Collectors(m)...)
	return r
}

// Collectors returns the metrics of a member.
func Collectors(m *member.Member) []prometheus.Collector {
	return []prometheus.Collector{etcdCollector{m}, raftmetrics.New(friend.Of(m).Node())}
}

// etcdCollector exports a member's metrics under the names of etcd 3.4. If a metric has another
// name in etcd 2.3, it is exported under both names.
type etcdCollector struct{ m *member.Member }

// Describe implements prometheus.Collector. It sends no descriptions, because the metrics depend
// on the current peers.
func (etcdCollector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c etcdCollector) Collect(out chan<- prometheus.Metric) {
	s := scrape{out}
	s.server(c.m)
	s.gauge("strake_cluster_level", "Level of the cluster. Versions below it no longer start.", float64(c.m.Level()))
	s.integrity(c.m.Integrity())
	s.disk(raftStats(c.m))
	s.v3(c.m.V3().Status())
	for _, p := range friend.Of(c.m).Peers() {
		s.peer(hexID(c.m.ID()), p)
	}
}

func (s scrape) integrity(i raftstore.Integrity) {
	var verified, confirmed, disputed float64
	if !i.Verified.IsZero() {
		verified = float64(i.Verified.Unix())
	}
	if i.Confirmed {
		confirmed = float64(i.Index)
	}
	if i.Disputed {
		disputed = 1
	}
	s.gauge("strake_store_verified_timestamp_seconds", "Last time at which this member has read all its files, or 0.", verified)
	s.gauge("strake_store_confirmed_index", "Log entry of this member's latest hash if a majority has the same one, or 0.", confirmed)
	s.gauge("strake_store_disputed", "1 while another member has other data, and no majority agrees.", disputed)
}

func raftStats(m *member.Member) raftstats.Stats {
	node := friend.Of(m).Node()
	return friend.Of(node).Stats()
}

func hexID(id uint64) string { return strconv.FormatUint(id, 16) }

// scrape sends the metrics for one Prometheus scrape. Its methods take labels as name, value pairs.
type scrape struct{ out chan<- prometheus.Metric }

func (s scrape) add(kind prometheus.ValueType, name, help string, v float64, labels ...string) {
	s.out <- prometheus.MustNewConstMetric(describe(name, help, labels), kind, v)
}

func describe(name, help string, labels []string) *prometheus.Desc {
	values := prometheus.Labels{}
	for i := 0; i < len(labels); i += 2 {
		values[labels[i]] = labels[i+1]
	}
	return prometheus.NewDesc(name, help, nil, values)
}

func (s scrape) gauge(name, help string, v float64, labels ...string) {
	s.add(prometheus.GaugeValue, name, help, v, labels...)
}

func (s scrape) counter(name, help string, v float64, labels ...string) {
	s.add(prometheus.CounterValue, name, help, v, labels...)
}

func (s scrape) histogram(name, help string, h raftstats.Histogram, labels ...string) {
	buckets := make(map[float64]uint64, len(h.Buckets))
	var sum uint64
	for i, n := range h.Buckets[:len(h.Buckets)-1] {
		sum += n
		buckets[float64(raftstats.BucketLimit(i))/float64(time.Second)] = sum
	}
	s.out <- prometheus.MustNewConstHistogram(describe(name, help, labels), h.Count, h.Sum.Seconds(), buckets)
}

func (s scrape) server(m *member.Member) {
	st, stats := m.Status(), raftStats(m)
	pending := float64(friend.Of(m).Pending())
	learner := false
	for _, info := range m.Members() {
		learner = learner || info.ID == st.ID && info.Learner
	}
	failed := float64(stats.Lost + stats.Unknown + stats.Refused)
	s.gauge("etcd_server_has_leader", "1 if this member knows a leader.", boolean(st.Leader != 0))
	s.gauge("etcd_server_is_leader", "1 if this member is the leader.", boolean(st.Role == raftstore.Leader))
	s.gauge("etcd_server_is_learner", "1 if this member is a learner.", boolean(learner))
	s.gauge("etcd_server_id", "Member id, as a label.", 1, "server_id", hexID(st.ID))
	s.gauge("etcd_server_version", "Server version, as a label.", 1, "server_version", rpc.Version)
	s.gauge("etcd_cluster_version", "Version of the API, as a label.", 1, "cluster_version", strings.TrimSuffix(rpc.Version, ".0"))
	s.counter("etcd_server_leader_changes_seen_total", "Leader changes that this member saw.", float64(stats.LeaderChanges))
	s.gauge("etcd_server_proposals_committed_total", "Last committed log index.", float64(st.Commit))
	s.gauge("etcd_server_proposals_applied_total", "Last applied log index.", float64(st.Applied))
	s.gauge("etcd_server_proposals_pending", "Writes that are not committed yet.", pending)
	s.counter("etcd_server_proposals_failed_total", "Failed writes.", failed)
	s.gauge("etcd_server_pending_proposal_total", "Writes that are not committed yet.", pending)
	s.counter("etcd_server_proposal_failed_total", "Failed writes.", failed)
	s.histogram("etcd_server_proposal_durations_seconds", "Time to commit and apply a write, on the leader.", stats.Commit)
}

func (s scrape) disk(stats raftstats.Stats) {
	for _, name := range []string{"etcd_disk_wal_fsync_duration_seconds", "etcd_wal_fsync_durations_seconds"} {
		s.histogram(name, "Time to write and sync a batch of log entries.", stats.Append)
	}
	s.histogram("etcd_disk_backend_commit_duration_seconds", "Time to apply a batch of log entries.", stats.Apply)
}

func (s scrape) v3(st mvcc.Status) {
	for _, name := range []string{"etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes"} {
		s.gauge(name, "Size of the v3 keys and values, with their history.", float64(st.Bytes))
	}
	s.gauge("etcd_server_quota_backend_bytes", "Limit of that size.", float64(st.QuotaBytes))
	s.counter("etcd_mvcc_put_total", "Keys that this member has put.", float64(st.Puts))
	s.counter("etcd_mvcc_delete_total", "Keys that this member has deleted.", float64(st.Deletes))
	s.gauge("etcd_debugging_mvcc_keys_total", "Keys of the v3 API.", float64(st.Keys))
	s.gauge("etcd_debugging_mvcc_watcher_total", "Watches of the v3 API on this member.", float64(st.Watches))
	s.gauge("etcd_debugging_mvcc_current_revision", "Current revision.", float64(st.Revision))
	s.gauge("etcd_debugging_mvcc_compact_revision", "Revision of the last compaction.", float64(max(st.Compacted, 0)))
}

func (s scrape) peer(self string, p httppeer.PeerStats) {
	id := hexID(p.ID)
	s.gauge("etcd_network_active_peers", "1 if the peer is connected.", boolean(p.Active), "Local", self, "Remote", id)
	s.counter("etcd_network_disconnected_peers_total", "Reconnects to the peer.", float64(p.Reconnects), "Local", self, "Remote", id)
	s.counter("etcd_network_peer_sent_bytes_total", "Bytes sent to the peer.", float64(p.Sent), "To", id)
	s.counter("etcd_network_peer_received_bytes_total", "Bytes received from the peer.", float64(p.Received), "From", id)
	s.counter("etcd_network_peer_sent_failures_total", "Messages to the peer that were dropped.", float64(p.Dropped), "To", id)
	s.histogram("etcd_network_peer_round_trip_time_seconds", "Round-trip time to the peer.", friend.Of(p), "To", id)
	s.gauge("etcd_network_peer_round_trip_average_seconds", "Recent round-trip time to the peer.", p.RTT.Seconds(), "To", id)
}

func boolean(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// proxyMetrics counts the requests to a proxy, under etcd's metric names. It implements
// proxy.Observer.
type proxyMetrics struct {
	accepted, handled, dropped *prometheus.CounterVec
	took                       *prometheus.HistogramVec
}

func newProxyMetrics(r prometheus.Registerer) *proxyMetrics {
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: "etcd_proxy_" + name, Help: help}, labels)
	}
	m := &proxyMetrics{
		accepted: counter("requests_total", "Received requests.", "method"),
		handled:  counter("handled_total", "Requests that a member answered.", "method", "code"),
		dropped:  counter("dropped_total", "Requests that no member answered.", "method", "proxying_error"),
		took: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "etcd_proxy_handling_duration_seconds", Help: "Time to answer a request.",
			Buckets: prometheus.ExponentialBuckets(0.0005, 2, 13),
		}, []string{"method"}),
	}
	r.MustRegister(m.accepted, m.handled, m.dropped, m.took)
	return m
}

func (m *proxyMetrics) Accepted(method string) {
	m.accepted.WithLabelValues(methodLabel(method)).Inc()
}

func (m *proxyMetrics) Handled(method string, status int, took time.Duration) {
	m.handled.WithLabelValues(methodLabel(method), strconv.Itoa(status)).Inc()
	m.took.WithLabelValues(methodLabel(method)).Observe(took.Seconds())
}

func (m *proxyMetrics) Dropped(method, reason string) {
	m.dropped.WithLabelValues(methodLabel(method), reason).Inc()
}

// methodLabel returns "other" for unusual methods, so that clients cannot create unlimited
// labels.
func methodLabel(method string) string {
	switch method {
	case http.MethodGet, http.MethodHead, http.MethodPut, http.MethodPost, http.MethodDelete, http.MethodOptions:
		return method
	}
	return "other"
}
