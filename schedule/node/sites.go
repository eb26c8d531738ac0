//go:build linux

package node

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"sync"
	"time"

	"github.com/strakeproject/strake/schedule/internal/sitecheck"
	"github.com/strakeproject/strake/schedule/usage"
)

// This file has what the machines see of the sites, see package sitecheck.

const (
	requestsPath = "/strake/v1/requests"
	visitsPath   = "/strake/v1/visits"
)

// Requests returns the requests of each site in the last hour, by [unit.Frontend.String], summed over all machines
// that answer. A site without requests has no entry. A machine counts since the start of its daemon.
func (c *Client) Requests(ctx context.Context) map[string]usage.Requests {
	return sumOfMachines[usage.Requests](ctx, c, requestsPath, c.timers().reportTimeout())
}

// visitSource is a sitecheck.VisitSource.
type visitSource struct{ *Client }

func (s visitSource) Visits(ctx context.Context, d time.Duration) map[string]sitecheck.Visits {
	query := url.Values{"last": {d.String()}}
	return sumOfMachines[sitecheck.Visits](ctx, s.Client, visitsPath+"?"+query.Encode(), s.timers().scale(time.Second))
}

// sumOfMachines asks all machines at once for a value of each site.
func sumOfMachines[T interface{ Add(T) T }](ctx context.Context, c *Client, path string, timeout time.Duration) map[string]T {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	machines := c.id.Machines()
	answers := make([]map[string]T, len(machines))
	var asking sync.WaitGroup
	for i, m := range machines {
		asking.Go(func() { _ = c.call(ctx, m, http.MethodGet, path, nil, &answers[i]) }) // the status reports a silent machine
	}
	asking.Wait()
	sum := map[string]T{}
	for _, answer := range answers {
		for site, value := range answer {
			sum[site] = sum[site].Add(value)
		}
	}
	return sum
}

func (n *Node) serveRequests(w http.ResponseWriter, r *http.Request) {
	_ = json.NewEncoder(w).Encode(n.router.Sites().Requests(r.Context()))
}

func (n *Node) serveVisits(w http.ResponseWriter, r *http.Request) {
	last, err := time.ParseDuration(r.URL.Query().Get("last"))
	if err != nil {
		http.Error(w, "parameter last: "+err.Error(), http.StatusBadRequest)
		return
	}
	_ = json.NewEncoder(w).Encode(n.router.Sites().Visits(r.Context(), last))
}
