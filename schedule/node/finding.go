//go:build linux

package node

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/alert"
	"github.com/strakeproject/strake/schedule/registry"
)

// judge sets Problems and Warnings. It is the only list of findings: the command, the page, the API, alerts and
// metrics all show it. A cause comes before its effects.
func (s *Status) judge(now time.Time) {
	add := func(problems, warnings []Problem) {
		s.Problems, s.Warnings = append(s.Problems, problems...), append(s.Warnings, warnings...)
	}
	var effects []registry.Notice
	for _, m := range s.Machines {
		causes := maps.Clone(m.Conditions)
		if reason := causes[registry.CannotServe]; reason != "" && (m.Traffic == nil || m.Traffic.Proxy == "") { // a dead machine or unit may explain it
			effects = append(effects, registry.Conditions{registry.CannotServe: reason}.Findings(m.Name)...)
			delete(causes, registry.CannotServe)
		}
		add(split(causes.Findings(m.Name)))
		add(nil, m.Warnings)
	}
	add(s.machineProblems(), s.upgradeWarnings())
	add(split(s.Fleet.Findings()))
	add(nil, s.rebootWarnings())
	add(s.OSFindings())
	add(s.judgeServices(now))
	add(split(effects))
	add(s.judgeV3())
	if p, ok := s.rootCause(); ok {
		s.Problems = []Problem{p}
	}
}

func split(all []registry.Notice) (problems, warnings []Problem) {
	for _, n := range all {
		if n.Problem {
			problems = append(problems, Problem{n.Text, n.Advice})
		} else {
			warnings = append(warnings, Problem{n.Text, n.Advice})
		}
	}
	return problems, warnings
}

// Findings returns Problems and then Warnings, in the form of the API.
func (s Status) Findings() (all []api.Finding) {
	for i, p := range slices.Concat(s.Problems, s.Warnings) {
		f := api.Finding{Text: p.What, Advice: p.Advice, Problem: i < len(s.Problems)}
		for _, service := range s.Services {
			if slices.Contains(service.problems, p) {
				f.Frontends = append(f.Frontends, service.Frontend)
			}
		}
		all = append(all, f)
	}
	return all
}

// Findings implements [api.FindingSource] with Status.
func (c *Client) Findings(ctx context.Context) ([]api.Finding, error) {
	s, err := c.Status(ctx)
	return s.Findings(), err
}

// scrapeLimit is below the default timeout of Prometheus.
const scrapeLimit = 8 * time.Second

func (n *Node) collectFindings(metrics chan<- prometheus.Metric) {
	if n.units == nil { // Open is registering the collector
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), scrapeLimit)
	defer cancel()
	s, _ := n.Status(ctx) // if ctx has ended, s has that error for the store or the machines
	gauge := func(name, help string, value float64, labels prometheus.Labels) {
		metrics <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, labels), prometheus.GaugeValue, value)
	}
	for severity, list := range map[string][]Problem{"problem": s.Problems, "warning": s.Warnings} {
		gauge("strake_findings", "Number of problems and of warnings in strake status.", float64(len(list)), prometheus.Labels{"severity": severity})
		counts := map[string]float64{}
		for _, p := range list {
			counts[strings.ToValidUTF8(alert.Subject(p.What), "?")]++
		}
		for subject, count := range counts {
			gauge("strake_finding", "Number of findings in strake status about one subject.", count, prometheus.Labels{"severity": severity, "subject": subject})
		}
	}
	if l := s.Fleet.Layout; l != nil {
		collectAges(l, gauge)
	}
	for _, service := range s.Services {
		if c := service.Certificate; c != nil && !c.Expires.IsZero() {
			gauge("strake_certificate_expiry_timestamp_seconds", "End of the certificate of a name.", float64(c.Expires.Unix()), prometheus.Labels{"host": service.Host})
		}
	}
}

// collectAges reports each copy and backup. Its age is the time for which it has lacked a write, so idle data has 0.
func collectAges(l *registry.Layout, gauge func(name, help string, value float64, _ prometheus.Labels)) {
	age := func(lacks time.Time, exists bool) float64 {
		if !exists {
			return math.Inf(1)
		} else if lacks.IsZero() {
			return 0
		}
		return max(0, time.Since(lacks).Seconds())
	}
	backup := func(b registry.Backup, labels prometheus.Labels) {
		gauge("strake_backup_age_seconds", "Time for which writes have been in no backup.", age(b.Lacks, !b.Time.IsZero()), labels)
		gauge("strake_backup_test_age_seconds", "Time since the last test of a restore.", age(b.Tested, !b.Tested.IsZero()), labels)
	}
	for _, g := range l.VolumeGroups() {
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
	if l.Repository().IsOn() {
		backup(l.Repository().Store, prometheus.Labels{"group": "store", "volume": ""})
	}
}
