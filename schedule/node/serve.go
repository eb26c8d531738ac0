//go:build linux

package node

import (
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"os"
	"slices"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/internal/data/transfer"
	"github.com/strakeproject/strake/schedule/internal/machine/netcheck"
	"github.com/strakeproject/strake/schedule/internal/parts"
	"github.com/strakeproject/strake/schedule/internal/sites/router"
	"github.com/strakeproject/strake/schedule/internal/status/diagnosis"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
)

// The requests that a Client sends to a Node.
const (
	reportPath  = "/strake/v1/report"
	loginPath   = "/strake/v1/login"
	programPath = "/strake/v1/program"
	usagePath   = "/strake/v1/usage"
	quiescePath = "/strake/v1/quiesce"

	repositoryPath = "/strake/v1/repository"
)

// briefQuery asks for a report without a new look at the host.
const briefQuery = "brief"

// handler serves Ports.API.
func (n *Node) handler() http.Handler {
	web := page.New(page.Config{
		Registry: (*registry.Registry)(n.registry), Journal: n.units, Readers: n.cfg.PageReaders, Logger: n.cfg.Logger,
		Status: n.pageStatus, Usage: n.fetchUsage, Requests: n.Requests, Grants: n.grants, MustLogIn: n.mustLogIn(),
		Sizes: n.Fleet().Sizes,
		API:   n.units.API,
	})
	login := func(w http.ResponseWriter, r *http.Request) {
		if r.TLS.PeerCertificates[0].Subject.CommonName != n.id.Self().Name { // the session would outlive a revocation
			http.Error(w, "only this machine can ask for a code", http.StatusUnauthorized)
			return
		}
		name, _ := io.ReadAll(io.LimitReader(r.Body, 200)) // without it, the changes have no author
		_ = json.NewEncoder(w).Encode(web.NewCodeFor(string(name)))
	}
	mux := http.NewServeMux()
	mux.Handle("/", web)
	mux.Handle("POST "+trust.JoinPath, n.id.JoinHandler(n.Store()))
	mux.Handle("POST "+netcheck.DescribePath, n.inviter())
	mux.Handle("POST "+netcheck.CallBackPath, n.inviter())
	mux.Handle("POST "+cluster.RecoveryPath, n.cluster.RecoveryHandler())
	mux.Handle("/fleet/", n.admit(n.units.API))
	mux.Handle("/metrics", n.admit(n.units.API))
	for pattern, forMachines := range map[string]http.HandlerFunc{
		"GET " + reportPath:   n.serveReport,
		"GET " + usagePath:    n.serveUsage,
		"GET " + requestsPath: n.serveRequests,
		"GET " + visitsPath:   n.serveVisits,
		"GET " + longPath:     n.serveLongRequests,
		"POST " + rootPath:    serveRoot,
		"POST " + loginPath:   login,
		"POST " + pulsePath:   n.receivePulses,
		"GET " + silentPath:   n.serveSilent,
		"PUT " + programPath:  n.receiveProgram,
		"POST " + quiescePath: n.serveQuiesce,

		"POST " + repositoryPath: n.serveRepository,
	} {
		mux.Handle(pattern, n.id.Require(forMachines))
	}
	if n.cfg.Services {
		mux.Handle("POST "+router.HandoverPath, n.id.Require(http.HandlerFunc(n.router.ServeHandover)))
	}
	mux.Handle("GET "+transfer.Path, n.id.Require(n.units.Volumes()))
	for _, method := range []string{"GET ", "POST ", "PUT "} {
		mux.Handle(method+parts.ImagesPath, n.id.Require(n.units.Images()))
	}
	return mux
}

func (n *Node) serveReport(w http.ResponseWriter, r *http.Request) {
	if r.URL.Query().Has(briefQuery) {
		_ = json.NewEncoder(w).Encode(n.ownReport())
		return
	}
	if n.cfg.Network != nil || n.cfg.Services {
		reason := ""
		if err := n.checkFirewall(r.Context()); err != nil {
			reason = err.Error()
		}
		n.setFailure(partFirewall, reason)
	}
	report := n.ownReport()
	_, report.Warnings = diagnosis.Split(n.ownWarnings())
	report.Conditions = n.units.Agent.Conditions(r.Context())
	describeOS(r.Context(), &report)
	report.Sites = n.router.Sites().Report(r.Context())
	_ = json.NewEncoder(w).Encode(report)
}

// ownWarnings returns the warnings that only this machine can find.
func (n *Node) ownWarnings() []record.Finding {
	name := n.id.Self().Name
	_, ofDisks := n.judgeDisks()
	all := slices.Concat(ofDisks, n.bypassWarnings(), n.publicDatabaseWarnings(), n.certificateWarnings(), n.repositoryWarnings(), n.damageWarnings(), n.memory.findings())
	for _, w := range n.units.Agent.WaitingAlone() {
		w.Machine = name
		w.Text = "on " + name + ", " + w.Text
		w.Problem = false // the lost quorum is the problem
		all = append(all, w)
	}
	return all
}

func (n *Node) ownReport() fullReport {
	n.mu.Lock()
	r := fullReport{
		Report:  Report{Failures: maps.Clone(n.failures), Time: n.registry.Now()},
		Details: diagnosis.Details{PID: os.Getpid(), Trusts: n.id.Machines(), MaxLevel: kv.MaxLevel},
	}
	n.mu.Unlock()
	if last := n.units.LastOutdated(); !last.IsZero() {
		r.CurrentFor = new(time.Since(last))
	}
	r.MTU = n.probe.MTU()
	r.Timers = n.timers()
	r.NoUpdateSource = n.cfg.Reboot.lacksSource()
	if m := n.cluster.Member(); m != nil {
		r.Applied, r.V3 = m.Status().Applied, new(m.V3().Status())
		r.Integrity = m.Integrity()
	}
	if err := n.cluster.Damaged(); err != nil {
		r.StoreDamage = err.Error()
	}
	if err := n.cluster.Err(); err != nil {
		r.Failures[partStore] = err.Error()
		r.Removed = errors.Is(err, cluster.ErrRemoved)
	}
	r.Alerts = n.alerts.Report()
	if n.cfg.Services {
		r.Traffic = n.router.Report()
	}
	if n.cfg.Program != nil {
		n.cfg.Program.Describe(&r.Report)
	}
	return r
}

func (n *Node) serveQuiesce(w http.ResponseWriter, r *http.Request) {
	n.router.Quiesce(r.Context())
	w.WriteHeader(http.StatusNoContent)
}

func (n *Node) receiveProgram(w http.ResponseWriter, r *http.Request) {
	_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(time.Hour)) // for slow networks
	err := errors.New("the program on this machine takes no upgrades")
	if n.cfg.Program != nil {
		err = n.id.Refresh(r.Context(), n.Store()) // the body fails if the sender is revoked
	}
	if err == nil {
		err = n.cfg.Program.Replace(r.Context(), n.Client, r.Body)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	n.cfg.Logger.Info("restarting with a new version", "client", r.RemoteAddr)
	w.WriteHeader(http.StatusNoContent)
}
