//go:build linux

package daemon

import (
	"cmp"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/strakeproject/strake/internal/host/fdstore"
	"github.com/strakeproject/strake/overlay"
)

// monitor reports the state of the networks to systemd and over HTTP.
type monitor struct {
	http.ServeMux
	log      *slog.Logger
	systemd  fdstore.Notifier
	networks sync.Map // *overlay.Network by its directory in the store
}

func newMonitor(cfg Config) *monitor {
	m := &monitor{log: cfg.Logger, systemd: fdstore.Notifier(cfg.NotifySocket)}
	metrics := prometheus.NewRegistry()
	metrics.MustRegister(prometheus.CollectorFunc(m.collect), collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	m.Handle("/metrics", promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}))
	m.HandleFunc("/healthz", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "flanneld is running") })
	m.HandleFunc("/readyz", func(w http.ResponseWriter, _ *http.Request) {
		if !m.all(isReady) {
			http.Error(w, "flanneld is not ready yet", http.StatusServiceUnavailable)
			return
		}
		fmt.Fprint(w, "flanneld is ready")
	})
	m.HandleFunc("/status", m.serveStatus)
	return m
}

// status is the state of the network in one directory of the store.
type status struct {
	prefix string
	overlay.Status
}

func isReady(s status) bool   { return s.Phase == overlay.PhaseHeld }
func isHealthy(s status) bool { return isReady(s) && s.BackendError == "" }

func (s status) String() string {
	if !s.Lease.Subnet.IsValid() {
		return string(s.Phase)
	}
	return fmt.Sprintf("%s: %s, %d peers", s.Phase, s.Lease.Subnet, s.Peers)
}

func (m *monitor) statuses() (all []status) {
	for prefix, network := range m.networks.Range {
		all = append(all, status{prefix.(string), network.(*overlay.Network).Status()})
	}
	slices.SortFunc(all, func(a, b status) int { return strings.Compare(a.prefix, b.prefix) })
	return all
}

// all reports whether there are networks, and all of them meet a condition.
func (m *monitor) all(is func(status) bool) bool {
	statuses := m.statuses()
	return len(statuses) > 0 && len(slices.DeleteFunc(statuses, is)) == 0
}

func (m *monitor) notifySystemd() {
	var parts []string
	for _, s := range m.statuses() {
		parts = append(parts, s.String())
	}
	state := "STATUS=" + strings.Join(parts, "; ")
	if m.all(isReady) {
		state += "\nREADY=1"
	}
	m.notify(state)
}

func (m *monitor) notify(state string) {
	if err := m.systemd.Send(state, nil); err != nil {
		m.log.Warn("failed to notify systemd", "err", err)
	}
}

func (m *monitor) serveStatus(w http.ResponseWriter, _ *http.Request) {
	if !m.all(isHealthy) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	for _, s := range m.statuses() {
		fmt.Fprintf(w, "Network:    %s\nState:      %s\n", s.prefix, s)
		if s.Lease.Subnet.IsValid() {
			fmt.Fprintf(w, "Public IP:  %s\nMTU:        %d\nExpires:    %s\nSubnets:    %d of %d are leased\n",
				s.Lease.Attributes.PublicIP, s.MTU, Expiry(s.Lease), s.Taken, s.Subnets)
		}
		if !s.LastSync.IsZero() {
			fmt.Fprintf(w, "Last sync:  %v ago\n", time.Since(s.LastSync).Round(time.Second))
		}
		if s.ConfigWarning != "" {
			fmt.Fprintf(w, "Warning:    %s\n", s.ConfigWarning)
		}
		if reason := cmp.Or(s.BackendError, s.ConfigError); reason != "" {
			fmt.Fprintf(w, "Error:      %s\n", reason)
		}
	}
}

func (m *monitor) collect(metrics chan<- prometheus.Metric) {
	for _, s := range m.statuses() {
		gauge := func(name, help string, value int64) {
			desc := prometheus.NewDesc("flannel_"+name, help, []string{"network"}, nil)
			metrics <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(value), s.prefix)
		}
		healthy := int64(0)
		if isHealthy(s) {
			healthy = 1
		}
		gauge("healthy", "1 if the host has its lease and the backend works.", healthy)
		gauge("peers", "Number of other hosts.", int64(s.Peers))
		gauge("subnets", "Number of subnets that hosts can lease.", int64(s.Subnets))
		gauge("subnets_leased", "Number of leases.", int64(s.Taken))
		gauge("lease_expiry_timestamp_seconds", "Expiry of the lease, or 0.", max(0, s.Lease.Expiration.Unix()))
		gauge("last_sync_timestamp_seconds", "Time of the last successful check of devices, routes and rules.", max(0, s.LastSync.Unix()))
	}
}

// Expiry returns the expiry of a lease as /status shows it: "never" or "in 23h59m0s".
func Expiry(l overlay.Lease) string {
	if l.Reservation() {
		return "never"
	}
	return fmt.Sprint("in ", time.Until(l.Expiration).Round(time.Second))
}
