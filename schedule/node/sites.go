//go:build linux

package node

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"sync"
	"time"

	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
	"github.com/strakeproject/strake/schedule/usage"
	"github.com/strakeproject/strake/unit"
)

// This file has what the machines see of the sites, see package sitecheck.

const (
	requestsPath = "/strake/v1/requests"
	visitsPath   = "/strake/v1/visits"
	longPath     = "/strake/v1/long-requests"
	rootPath     = "/strake/v1/root"
)

// Requests returns the requests of each site in the last hour, by [unit.Frontend.String], summed over all machines
// that answer. A site without requests has no entry. A machine counts since the start of its daemon. The entry
// [usage.AllSites] tells which machines and times are missing.
func (c *Client) Requests(ctx context.Context) map[string]usage.Requests {
	sum, silent := sumOfMachines[usage.Requests](ctx, c, requestsPath, c.timers().reportTimeout())
	for _, m := range silent {
		if !m.Witness {
			sum[usage.AllSites] = sum[usage.AllSites].Add(usage.Requests{Gaps: []usage.Gap{{Machine: m.Name}}})
		}
	}
	return sum
}

// visitSource is a sitecheck.VisitSource.
type visitSource struct{ *Client }

func (s visitSource) Visits(ctx context.Context, d time.Duration) map[string]sitecheck.Visits {
	query := url.Values{"last": {d.String()}}
	sum, _ := sumOfMachines[sitecheck.Visits](ctx, s.Client, visitsPath+"?"+query.Encode(), s.timers().scale(time.Second)) // the status reports a silent machine
	return sum
}

// requestCount is the answer at longPath, under the key "".
type requestCount int

func (c requestCount) Add(other requestCount) requestCount { return c + other }

func (s visitSource) LongRequests(ctx context.Context, sites []unit.Frontend) int {
	query := url.Values{}
	for _, site := range sites {
		query.Add("site", site.Host+site.Path)
	}
	sum, _ := sumOfMachines[requestCount](ctx, s.Client, longPath+"?"+query.Encode(), s.timers().scale(3*time.Second))
	return int(sum[""])
}

func (s visitSource) ProbeFrom(ctx context.Context, machineID string, p sitecheck.Probe) (result sitecheck.Result, _ error) {
	ctx, cancel := context.WithTimeout(ctx, p.Limit+s.timers().scale(2*time.Second))
	defer cancel()
	body, err := json.Marshal(p)
	if err == nil {
		err = s.call(ctx, s.machineByID(machineID), http.MethodPost, rootPath, body, &result)
	}
	return result, err
}

func serveRoot(w http.ResponseWriter, r *http.Request) {
	var p sitecheck.Probe
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<16)).Decode(&p); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	_ = json.NewEncoder(w).Encode(p.Run(r.Context()))
}

// sumOfMachines asks all machines at once for a value of each site.
func sumOfMachines[T interface{ Add(T) T }](ctx context.Context, c *Client, path string, timeout time.Duration) (sum map[string]T, silent []trust.Machine) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	machines := c.id.Machines()
	answers := make([]map[string]T, len(machines))
	errs := make([]error, len(machines))
	var asking sync.WaitGroup
	for i, m := range machines {
		asking.Go(func() { errs[i] = c.call(ctx, m, http.MethodGet, path, nil, &answers[i]) })
	}
	asking.Wait()
	sum = map[string]T{}
	for i, answer := range answers {
		if errs[i] != nil {
			silent = append(silent, machines[i])
		}
		for site, value := range answer {
			sum[site] = sum[site].Add(value)
		}
	}
	return sum, silent
}

func (n *Node) serveRequests(w http.ResponseWriter, r *http.Request) {
	bySite := n.router.Sites().Requests(r.Context())
	self := n.id.Self()
	if since := n.router.Sites().CountsSince(); n.cfg.Services && !self.Witness && time.Since(since) < usage.Span {
		bySite[usage.AllSites] = usage.Requests{Gaps: []usage.Gap{{Machine: self.Name, Until: since}}}
	}
	_ = json.NewEncoder(w).Encode(bySite)
}

func (n *Node) serveVisits(w http.ResponseWriter, r *http.Request) {
	last, err := time.ParseDuration(r.URL.Query().Get("last"))
	if err != nil {
		http.Error(w, "parameter last: "+err.Error(), http.StatusBadRequest)
		return
	}
	_ = json.NewEncoder(w).Encode(n.router.Sites().Visits(r.Context(), last))
}

func (n *Node) serveLongRequests(w http.ResponseWriter, r *http.Request) {
	count, err := n.router.LongRequests(r.Context(), r.URL.Query()["site"])
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	_ = json.NewEncoder(w).Encode(map[string]int{"": count})
}
