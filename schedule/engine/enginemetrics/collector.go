// Package enginemetrics exports the counters of an engine.Engine to Prometheus:
//
//	metrics := prometheus.NewRegistry()
//	metrics.MustRegister(enginemetrics.New(e)) // e is an *engine.Engine
//
// The metrics:
//
//	schedule_engine_is_leader
//	schedule_engine_elections_total, schedule_engine_leases_lost_total
//	schedule_engine_registry_failures_total
//	schedule_engine_plan_seconds                histogram
//	schedule_engine_write_seconds               histogram
//	schedule_engine_writes_total                {type, result}
//	schedule_engine_evictions_total             {cause}
//	schedule_engine_machines                    {state}, only on the leader
//	schedule_engine_units                       {state}, only on the leader
//	schedule_engine_unplaced_units              {reason}, only on the leader
//
// Causes and reasons are the codes of package schedule, such as preempted or
// machine-draining. Each engine counts only its own work: to get the numbers of a cluster,
// add up the metrics of all engines.
//
// The engine metrics of fleet 1.0 are also there, for existing dashboards:
//
//	fleet_engine_leader_start_time
//	fleet_engine_task_count_total               {type}
//	fleet_engine_task_failure_count_total       {type}
//	fleet_engine_reconcile_count_total
//	fleet_engine_reconcile_duration_second      histogram
//	fleet_engine_reconcile_failure_count_total  {type}
package enginemetrics

import (
	"maps"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/engine"
	"github.com/strakeproject/strake/schedule/internal/parts/engineparts"
	"github.com/strakeproject/strake/schedule/record"
)

// Collector is a prometheus.Collector for one engine.
type Collector struct{ stats func() engineparts.Stats }

var _ prometheus.Collector = Collector{}

// New returns the collector of an engine. The metrics have no label for the engine. If a
// process has several engines, add such a label with prometheus.WrapRegistererWith.
func New(e *engine.Engine) Collector { return Collector{friend.Of(e).Stats} }

// Describe sends nothing, because the values of the labels are not known in advance.
func (Collector) Describe(chan<- *prometheus.Desc) {}

// Collect sends the current values of all metrics.
func (c Collector) Collect(out chan<- prometheus.Metric) {
	stats, m := c.stats(), metrics{out}
	m.engine(stats)
	m.fleet(stats)
	if !stats.LeaderSince.IsZero() {
		m.cluster(stats.Cluster)
	}
}

// metrics sends metrics to Prometheus.
type metrics struct{ out chan<- prometheus.Metric }

// send sends one value. labels alternates between names and values.
func (m metrics) send(kind prometheus.ValueType, name, help string, value float64, labels ...string) {
	var names, values []string
	for i := 0; i < len(labels); i += 2 {
		names, values = append(names, labels[i]), append(values, labels[i+1])
	}
	m.out <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, names, nil), kind, value, values...)
}

func (m metrics) counter(name, help string, n uint64, labels ...string) {
	m.send(prometheus.CounterValue, name, help, float64(n), labels...)
}

func (m metrics) gauge(name, help string, value float64, labels ...string) {
	m.send(prometheus.GaugeValue, name, help, value, labels...)
}

func (m metrics) histogram(name, help string, h engineparts.Histogram) {
	buckets, sum := make(map[float64]uint64, len(h.Buckets)), uint64(0)
	for i, n := range h.Buckets[:len(h.Buckets)-1] {
		sum += n
		buckets[float64(engineparts.BucketLimit(i))/float64(time.Second)] = sum // Seconds() has a rounding error
	}
	m.out <- prometheus.MustNewConstHistogram(prometheus.NewDesc(name, help, nil, nil), h.Count, h.Sum.Seconds(), buckets)
}

// commonCauses are exported with the value 0 before the first eviction. Otherwise the rate
// function of Prometheus would miss the first eviction.
var commonCauses = [...]schedule.Code{
	schedule.CodeMachineLost, schedule.CodeInactive, schedule.CodePreempted, schedule.CodeDraining, schedule.CodeRebalance,
}

// engine sends the metrics that every engine has.
func (m metrics) engine(s engineparts.Stats) {
	leads := 0.0
	if !s.LeaderSince.IsZero() {
		leads = 1
	}
	m.gauge("schedule_engine_is_leader", "1 if this engine leads, otherwise 0.", leads)
	m.counter("schedule_engine_elections_total", "Elections that this engine has won.", s.Elections)
	m.counter("schedule_engine_leases_lost_total", "Leases that this engine has lost while it was leader.", s.LeasesLost)
	m.counter("schedule_engine_registry_failures_total", "Failed reads of the registry by the leader.", s.RegistryFailures)
	m.histogram("schedule_engine_plan_seconds", "Time to compute a plan.", s.PlanTime)
	m.histogram("schedule_engine_write_seconds", "Time to write one step of a plan.", s.WriteTime)
	for kind, w := range map[string]engineparts.Writes{"place": s.Placed, "evict": s.Evicted} {
		for result, n := range map[string]uint64{"done": w.Done, "overtaken": w.Overtaken, "failed": w.Failed} {
			m.counter("schedule_engine_writes_total", "Writes that place or evict a unit, by result. A move counts as both.", n, "type", kind, "result", result)
		}
	}
	evictions := map[schedule.Code]uint64{}
	for _, cause := range commonCauses {
		evictions[cause] = 0
	}
	maps.Copy(evictions, s.Evictions)
	for cause, n := range evictions {
		m.counter("schedule_engine_evictions_total", "Units that were removed from their machine, by cause.", n, "cause", string(cause))
	}
}

// cluster sends the metrics that only the leader has.
func (m metrics) cluster(c engineparts.ClusterStats) {
	const machines, units = "schedule_engine_machines", "schedule_engine_units"
	for _, state := range []schedule.MachineState{schedule.Open, schedule.Cordoned, schedule.Draining} {
		m.gauge(machines, "Machines by state.", float64(c.Machines[state]), "state", record.FormatMachineState(state))
	}
	m.gauge(machines, "Machines by state.", float64(c.Missing), "state", "missing")
	unplaced := 0
	for reason, n := range c.Unplaced {
		unplaced += n
		m.gauge("schedule_engine_unplaced_units", "Active units without a machine, by the rule that rejects them.", float64(n), "reason", string(reason))
	}
	for state, n := range map[string]int{"placed": c.Placed, "unplaced": unplaced, "blocked": c.Blocked} {
		m.gauge(units, "Active units by state. Blocked units are placed on a draining machine.", float64(n), "state", state)
	}
}

// fleet sends the metrics of fleet 1.0.
func (m metrics) fleet(s engineparts.Stats) {
	start := 0.0
	if !s.LeaderSince.IsZero() {
		start = float64(s.LeaderSince.UnixNano()) / float64(time.Second)
	}
	m.gauge("fleet_engine_leader_start_time", "Unix time at which this engine became leader; 0 if it does not lead.", start)
	for kind, w := range map[string]engineparts.Writes{"attemptscheduleunit": s.Placed, "unscheduleunit": s.Evicted} {
		m.counter("fleet_engine_task_count_total", "Writes that schedule or unschedule a unit.", w.Done+w.Overtaken+w.Failed, "type", kind)
		m.counter("fleet_engine_task_failure_count_total", "Failed writes that schedule or unschedule a unit.", w.Overtaken+w.Failed, "type", kind)
	}
	m.counter("fleet_engine_reconcile_count_total", "Computed plans.", s.PlanTime.Count)
	m.histogram("fleet_engine_reconcile_duration_second", "Time to compute a plan.", s.PlanTime)
	for kind, n := range map[string]uint64{"machine_away": s.Evictions[schedule.CodeMachineLost], "run": s.RegistryFailures, "schedule": s.Placed.Failed} {
		m.counter("fleet_engine_reconcile_failure_count_total", "Units on lost machines, failed reads of the registry, and failed writes.", n, "type", kind)
	}
}
