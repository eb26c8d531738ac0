//go:build linux

package node

import (
	"cmp"
	"context"
	"math"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/record"
)

// scrapeLimit is below the default timeout of Prometheus.
const scrapeLimit = 8 * time.Second

func (n *Node) collectFindings(ctx context.Context, metrics chan<- prometheus.Metric) {
	if n.units == nil { // Open is registering the collector
		return
	}
	ctx, cancel := context.WithTimeout(ctx, scrapeLimit)
	defer cancel()
	n.collectRequests(ctx, metrics)
	s, _ := n.Status(ctx) // if ctx has ended, s has that error for the store or the machines
	gauge := func(name, help string, value float64, labels prometheus.Labels) {
		metrics <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, labels), prometheus.GaugeValue, value)
	}
	for severity, list := range map[string][]record.Finding{"problem": s.Problems, "warning": s.Warnings} {
		gauge("strake_findings", "Number of problems and of warnings in strake status.", float64(len(list)), prometheus.Labels{"severity": severity})
		counts := map[code.ID]float64{}
		for _, p := range list {
			p.Subject = strings.ToValidUTF8(p.Subject, "?")
			p.Machine = strings.ToValidUTF8(p.Machine, "?")
			counts[status.IDOf(p)]++
		}
		for id, count := range counts {
			labels := prometheus.Labels{"severity": severity, "code": id.Code, "subject": id.Subject, "machine": id.Machine}
			gauge("strake_finding", "Number of findings in strake status with one code and subject.", count, labels)
		}
	}
	if l := s.seen.Fleet.Layout; l != nil {
		collectAges(l, gauge)
	}
	for _, service := range s.Services {
		if service.Host == "" || service.Conflict != "" || service.Stopped { // after a conflict, the other owner has the name
			continue
		}
		value := 0.0
		if service.Answers() {
			value = 1
		}
		gauge("strake_site_up", "1 if a site answers, and 0 if not.", value, prometheus.Labels{"site": service.String()})
	}
	reported := map[string]bool{} // the paths of a name share its certificate
	for _, service := range s.Services {
		if c := service.Certificate; c != nil && !c.Expires.IsZero() && !reported[service.Host] {
			reported[service.Host] = true
			gauge("strake_certificate_expiry_timestamp_seconds", "End of the certificate of a name.", float64(c.Expires.Unix()), prometheus.Labels{"host": service.Host})
		}
	}
}

// collectRequests reports what the proxy of this machine has served.
func (n *Node) collectRequests(ctx context.Context, metrics chan<- prometheus.Metric) {
	for site, totals := range n.router.Sites().Totals(ctx) {
		counter := func(name, help string, value int64) {
			description := prometheus.NewDesc(name, help, nil, prometheus.Labels{"site": site})
			metrics <- prometheus.MustNewConstMetric(description, prometheus.CounterValue, float64(value))
		}
		counter("strake_site_requests_total", "Number of requests for a site at the proxy of this machine.", totals.Requests)
		counter("strake_site_errors_total", "Number of those requests that have ended with a status 5xx.", totals.Errors)
	}
}

// collectAges reports each copy and backup. Its age is the time for which it has lacked a write, so idle data has 0.
func collectAges(l *layout.Layout, gauge func(name, help string, value float64, _ prometheus.Labels)) {
	age := func(lacks time.Time, exists bool) float64 {
		if !exists {
			return math.Inf(1)
		} else if lacks.IsZero() {
			return 0
		}
		return max(0, time.Since(lacks).Seconds())
	}
	backup := func(b record.Backup, labels prometheus.Labels) {
		gauge("strake_backup_age_seconds", "Time for which writes have been in no backup.", age(b.Lacks, !b.Time.IsZero()), labels)
		gauge("strake_backup_test_age_seconds", "Time since the last test of a restore.", age(b.Tested, !b.Tested.IsZero()), labels)
	}
	for _, g := range l.Groups {
		for _, v := range g.Volumes {
			backup(g.Backup, prometheus.Labels{"group": g.ID, "volume": v.Name})
			for _, h := range g.Holders {
				labels := prometheus.Labels{"group": g.ID, "volume": v.Name, "machine": l.MachineName(h.Machine)}
				if h.Behind {
					h.Lacks = cmp.Or(h.Lacks, h.Time)
				}
				gauge("strake_copy_age_seconds", "Time for which a copy has lacked writes.", age(h.Lacks, !h.Filling), labels)
			}
		}
	}
	if !l.Repository.IsOn() {
		return
	}
	backup(l.Repository.Store, prometheus.Labels{"group": "store", "volume": ""})
	for _, v := range l.Volumes() {
		if l.Coverage(v) == layout.CoveredInPlace {
			backup(v.Backup.Backup, prometheus.Labels{"group": "machine:" + v.Machine, "volume": v.Name})
		}
	}
}
