package httppeer

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/net/unixurl"
	"github.com/strakeproject/strake/raftstore"
)

const clusterPath = "/raft/v1/cluster"

// headerLevels marks a client that compares Cluster.Level with its own level.
const headerLevels = "X-Raft-Levels"

// Discover returns what a new member must know to join a cluster. It asks the members
// at the given peer URLs, one after the other, until one answers. A nil client means
// http.DefaultClient.
func Discover(ctx context.Context, client *http.Client, urls ...string) (raftstore.Cluster, error) {
	client = cmp.Or(client, http.DefaultClient)
	var errs []error
	for _, u := range urls {
		c, err := discoverAt(ctx, client, u)
		if err == nil {
			return c, nil
		}
		errs = append(errs, err)
	}
	return raftstore.Cluster{}, fmt.Errorf("httppeer: no member tells of its cluster: %w", errors.Join(errs...))
}

func discoverAt(ctx context.Context, client *http.Client, u string) (c raftstore.Cluster, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u+clusterPath, nil)
	if err != nil {
		return c, err
	}
	req.Header.Set(headerLevels, "true")
	resp, err := client.Do(req)
	if err != nil {
		return c, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return c, fmt.Errorf("%s%s: %s", u, clusterPath, resp.Status)
	}
	if err := json.NewDecoder(io.LimitReader(resp.Body, 16<<20)).Decode(&c); err != nil {
		return c, fmt.Errorf("%s%s: %w", u, clusterPath, err)
	}
	return c, nil
}

func (t *Transport) serveCluster(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodGet {
		w.Header().Set("Allow", http.MethodGet)
		http.Error(w, "Method Not Allowed", http.StatusMethodNotAllowed)
		return
	}
	c := t.handler.Cluster()
	if c.Level > 0 && r.Header.Get(headerLevels) == "" {
		t.refuse(w, r, fmt.Errorf("the cluster has level %d: upgrade the member that wants to join", c.Level), http.StatusUpgradeRequired)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(c)
}

const (
	// refreshTimeout limits the time to fetch the member list when an unknown sender connects.
	// It is shorter than dialTimeout, so that the sender gets its answer before it gives up.
	refreshTimeout = 3 * time.Second
	// refreshInterval is the least time between two refreshes.
	refreshInterval = time.Second
)

// memberRefresh is one request for the current member list to all peers.
type memberRefresh struct {
	done  chan struct{} // closed when all peers have answered or failed
	ended time.Time     // immutable after done is closed
}

// isRecent reports whether the refresh is still running or ended less than
// refreshInterval ago.
func (r *memberRefresh) isRecent() bool {
	select {
	case <-r.done:
		return time.Since(r.ended) < refreshInterval
	default:
		return true
	}
}

// refreshMembers asks all known peers for the current member list and passes their answers to
// the Handler. It returns when all have answered or ctx ends. Concurrent calls share one
// refresh. For security it never asks a URL that came from an unknown sender.
func (t *Transport) refreshMembers(ctx context.Context) {
	t.mu.Lock()
	r := t.refresh
	if r == nil || !r.isRecent() {
		r = &memberRefresh{done: make(chan struct{})}
		t.refresh = r
		t.tasks.Go(func() {
			t.queryMembers()
			r.ended = time.Now()
			close(r.done)
		})
	}
	t.mu.Unlock()
	select {
	case <-r.done:
	case <-ctx.Done():
	}
}

func (t *Transport) queryMembers() {
	ctx, cancel := context.WithTimeout(t.ctx, refreshTimeout)
	defer cancel()
	client := &http.Client{
		Transport:     unixurl.Allow(&http.Transport{DialContext: t.dialPlain, DialTLSContext: t.dialTLS, DisableKeepAlives: true}),
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	urls := slices.Clone(t.seeds)
	for _, p := range *t.peers.Load() {
		urls = append(urls, p.allURLs()...)
	}
	slices.Sort(urls)
	var queries sync.WaitGroup
	for _, u := range slices.Compact(urls) {
		if slices.Contains(t.self.PeerURLs, u) {
			continue
		}
		queries.Go(func() {
			c, err := Discover(ctx, client, u)
			if err != nil {
				t.log.Debug("httppeer: cannot get the member list", "url", u, "err", err)
				return
			}
			t.handler.Learn(c)
		})
	}
	queries.Wait()
}
