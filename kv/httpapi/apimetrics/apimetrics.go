// Package apimetrics exports the counters of an httpapi.API to Prometheus:
//
//	registry.MustRegister(apimetrics.New(api))
//
// The metrics have the names of etcd 3.4:
//
//	etcd_http_received_total                 {method}
//	etcd_http_failed_total                   {method, code}
//	etcd_http_successful_duration_seconds    {method}, histogram
//	etcd_debugging_store_reads_total         {action}
//	etcd_debugging_store_reads_failed_total  {action}
//	etcd_debugging_store_writes_total        {action}
//	etcd_debugging_store_writes_failed_total {action}
//	etcd_debugging_store_watch_requests_total
//	etcd_debugging_store_watchers
//
// Some names were different in etcd 2.3: the duration ended with _second, and the last six names
// began with etcd_store_. These metrics are exported under both names.
package apimetrics

import (
	"strconv"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/internal/stats"
)

// Collector is a prometheus.Collector for one API.
type Collector struct{ api *httpapi.API }

var _ prometheus.Collector = Collector{}

// New returns the collector of an API.
func New(api *httpapi.API) Collector { return Collector{api} }

// Describe sends nothing, since the labels depend on the requests.
func (Collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c Collector) Collect(out chan<- prometheus.Metric) {
	counts := friend.Of(c.api).Counts()
	for _, m := range counts.Methods {
		collectMethod(out, m)
	}
	for _, prefix := range []string{"etcd_debugging_store_", "etcd_store_"} {
		for _, op := range counts.Operations {
			name := prefix + "writes"
			if strings.HasPrefix(op.Action, "get") {
				name = prefix + "reads"
			}
			add(out, name+"_total", "Successful operations of the store.", op.Succeeded, "action", op.Action)
			add(out, name+"_failed_total", "Failed operations of the store.", op.Failed, "action", op.Action)
		}
		add(out, prefix+"watch_requests_total", "Watches since the start.", counts.WatchRequests)
		watchers := prometheus.NewDesc(prefix+"watchers", "Open watches.", nil, nil)
		out <- prometheus.MustNewConstMetric(watchers, prometheus.GaugeValue, float64(counts.Watches))
	}
}

func collectMethod(out chan<- prometheus.Metric, m stats.MethodCounts) {
	if m.Received == 0 && len(m.Failed) == 0 {
		return
	}
	add(out, "etcd_http_received_total", "Valid and permitted requests for keys.", m.Received, "method", m.Method)
	for status, n := range m.Failed {
		add(out, "etcd_http_failed_total", "Failed requests for keys.", n, "method", m.Method, "code", strconv.Itoa(status))
	}
	buckets, sum := make(map[float64]uint64, len(m.Duration.Buckets)), uint64(0)
	for i, n := range m.Duration.Buckets {
		sum += n
		buckets[stats.BucketLimit(i).Seconds()] = sum
	}
	for _, name := range []string{"etcd_http_successful_duration_seconds", "etcd_http_successful_duration_second"} {
		d := prometheus.NewDesc(name, "Duration of successful requests for keys, without watches.", []string{"method"}, nil)
		out <- prometheus.MustNewConstHistogram(d, m.Duration.Count, m.Duration.Sum.Seconds(), buckets, m.Method)
	}
}

// add sends a counter. The labels are name, value pairs.
func add(out chan<- prometheus.Metric, name, help string, n uint64, labels ...string) {
	var names, values []string
	for i := 0; i < len(labels); i += 2 {
		names, values = append(names, labels[i]), append(values, labels[i+1])
	}
	out <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, names, nil), prometheus.CounterValue, float64(n), values...)
}
