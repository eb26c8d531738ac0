package raftmetrics

import (
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/raft/raftstats"
	"github.com/strakeproject/strake/raftstore"
)

// Collector is a prometheus.Collector for one node.
type Collector struct{ node *raftstore.Node }

var _ prometheus.Collector = Collector{}

// New returns the Collector for a node. The metrics have no label for the node. If a process has
// several nodes, use prometheus.WrapRegistererWith.
func New(node *raftstore.Node) Collector { return Collector{node} }

func desc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("raftstore_"+name, help, labels, nil)
}

// metric is a number that a node reports.
type metric struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
	read func(st raftstore.Status, s raftstats.Stats) float64
}

func counter(name, help string, read func(raftstats.Stats) uint64) metric {
	return metric{desc(name+"_total", help), prometheus.CounterValue, func(_ raftstore.Status, s raftstats.Stats) float64 { return float64(read(s)) }}
}

func gauge(name, help string, read func(raftstore.Status, raftstats.Stats) float64) metric {
	return metric{desc(name, help), prometheus.GaugeValue, read}
}

// metrics returns all metrics without labels.
func metrics() []metric {
	return []metric{
		counter("loop_iterations", "Iterations of the raft loop.", func(s raftstats.Stats) uint64 { return s.Iterations }),
		counter("entries", "Log entries that this member proposed as leader.", func(s raftstats.Stats) uint64 { return s.Entries }),
		counter("entry_commands", "Commands in log entries that this member proposed as leader.", func(s raftstats.Stats) uint64 { return s.Commands }),
		counter("leader_changes", "Changes of the leader that this member has seen.", func(s raftstats.Stats) uint64 { return s.LeaderChanges }),
		counter("readindex_rounds", "Read rounds that were confirmed.", func(s raftstats.Stats) uint64 { return s.ReadRounds }),
		counter("readindex_requests", "Requests sent to confirm read rounds.", func(s raftstats.Stats) uint64 { return s.ReadRequests }),
		counter("log_truncations", "Times that the log was trimmed.", func(s raftstats.Stats) uint64 { return s.Truncations }),
		counter("log_disk_reads", "Reads of log entries that were no longer in memory.", func(s raftstats.Stats) uint64 { return s.DiskReads }),
		counter("snapshot_send", "Attempts to send a snapshot.", func(s raftstats.Stats) uint64 { return s.SnapshotsSent }),
		counter("snapshot_send_fail", "Failed attempts to send a snapshot.", func(s raftstats.Stats) uint64 { return s.SnapshotsUnsent }),
		counter("snapshot_install", "Snapshots that were installed here.", func(s raftstats.Stats) uint64 { return s.SnapshotsReceived }),
		counter("conf_changes", "Changes of membership that were applied.", func(s raftstats.Stats) uint64 { return s.Changes }),
		counter("implausible_heartbeats", "Heartbeats dropped because they commit entries that the log here does not have.", func(s raftstats.Stats) uint64 { return s.Implausible }),
		gauge("queue_bytes", "Bytes of commands that wait for the log.", func(_ raftstore.Status, s raftstats.Stats) float64 { return float64(s.QueuedBytes) }),
		gauge("term", "The current term.", func(st raftstore.Status, _ raftstats.Stats) float64 { return float64(st.Term) }),
		gauge("is_leader", "1 while this member leads.", func(st raftstore.Status, _ raftstats.Stats) float64 { return flag(st.Role == raftstore.Leader) }),
		gauge("has_leader", "1 while this member knows of a leader.", func(st raftstore.Status, _ raftstats.Stats) float64 { return flag(st.Leader != 0) }),
		gauge("apply_lag_entries", "Committed log entries that are not yet applied.", func(st raftstore.Status, _ raftstats.Stats) float64 { return float64(st.Commit - st.Applied) }),
		gauge("log_first", "Index of the first entry in the log.", func(st raftstore.Status, _ raftstats.Stats) float64 { return float64(st.First) }),
		gauge("log_last", "Index of the last entry in the log.", func(st raftstore.Status, _ raftstats.Stats) float64 { return float64(st.Last) }),
	}
}

func flag(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// Describe sends nothing, because the labels change with the peers. Prometheus calls this an
// unchecked collector.
func (c Collector) Describe(chan<- *prometheus.Desc) {}

// Collect reads the node.
func (c Collector) Collect(out chan<- prometheus.Metric) {
	st, s := c.node.Status(), friend.Of(c.node).Stats()
	for _, m := range metrics() {
		out <- prometheus.MustNewConstMetric(m.desc, m.kind, m.read(st, s))
	}
	proposals := desc("proposals_total", "Commands by outcome.", "result")
	for result, n := range map[string]uint64{"applied": s.Applied, "lost": s.Lost, "unknown": s.Unknown, "refused": s.Refused} {
		out <- prometheus.MustNewConstMetric(proposals, prometheus.CounterValue, float64(n), result)
	}
	out <- histogram(desc("append_seconds", "Time to write a group to the log, with its sync."), s.Append)
	out <- histogram(desc("apply_seconds", "Time to apply all waiting entries."), s.Apply)
	out <- histogram(desc("commit_seconds", "Time from the proposal of a log entry to its results, on the leader."), s.Commit)
	active := desc("peer_active", "1 while the leader receives messages from a member.", "peer")
	lag := desc("peer_match_lag", "Log entries that a member has not acknowledged.", "peer")
	for _, p := range st.Peers {
		id := fmt.Sprintf("%x", p.ID)
		out <- prometheus.MustNewConstMetric(active, prometheus.GaugeValue, flag(p.Active), id)
		out <- prometheus.MustNewConstMetric(lag, prometheus.GaugeValue, float64(st.Last-min(p.Match, st.Last)), id)
	}
}

func histogram(d *prometheus.Desc, h raftstats.Histogram) prometheus.Metric {
	buckets := make(map[float64]uint64, len(h.Buckets))
	var sum uint64
	for i, n := range h.Buckets[:len(h.Buckets)-1] {
		sum += n
		buckets[float64(raftstats.BucketLimit(i))/float64(time.Second)] = sum
	}
	return prometheus.MustNewConstHistogram(d, h.Count, h.Sum.Seconds(), buckets)
}
