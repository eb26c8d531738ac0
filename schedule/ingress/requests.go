package ingress

import (
	"bytes"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/internal/wait"
)

// This file looks at the requests that are open at the servers of a site.

const (
	// longRequest is the time after which a request counts as long, and an answer as a download.
	longRequest = 300 * time.Millisecond
	// longPoll is the time after which a GET without an answer counts as a stream.
	longPoll = 5 * time.Second
	// maxInspected limits the requests of one look. The others count as unanswered.
	maxInspected = 100
)

// openRequest is a request at a server.
type openRequest struct {
	worker, address string // identify it in the commands of HAProxy, until it has ended
	backend, server string
	isInOldWorker   bool

	id         string // is unique in its worker
	isGET      bool
	isAnswered bool
}

func (r openRequest) isStream() bool { return strings.HasPrefix(r.backend, streamPrefix) }

// site returns the name of the site, followed by its path.
func (r openRequest) site() string {
	name, _ := siteOfBackend(r.backend)
	return name
}

// cutCommand ends a request. In the current worker, its address may belong to a held request by now. An old worker gets
// no new requests, and refuses commands for its servers.
func (r openRequest) cutCommand() string {
	if r.isInOldWorker {
		return fmt.Sprintf("@!%s shutdown session %s", r.worker, r.address)
	}
	return fmt.Sprintf("@!%s shutdown sessions server %s/%s", r.worker, r.backend, r.server)
}

// isAwaited reports whether the server of a request must go on, after its site has been held for some time.
func (r openRequest) isAwaited(held time.Duration) bool {
	switch {
	case r.isStream():
		return false
	case r.isAnswered:
		return held < longRequest
	}
	return !r.isGET || held < longPoll
}

// settleRequests returns the value of ProxyStatus.Held, and carries out Site.Cut.
func (p *Proxy) settleRequests(ctx context.Context, routes *Routes) (awaited map[string]int, _ error) {
	awaited = map[string]int{}
	held := map[string]time.Duration{}
	for _, backend := range routes.heldSites() {
		name, _ := siteOfBackend(backend)
		awaited[name] = 0
		held[name] = time.Since(p.holds.since[backend])
	}
	open, err := p.master.openRequests(ctx, func(site string) bool { _, isHeld := held[site]; return isHeld })
	for _, r := range open {
		if r.isAwaited(held[r.site()]) {
			awaited[r.site()]++
		}
	}
	var commands []string
	for _, r := range open {
		isCut := slices.ContainsFunc(routes.Sites, func(s Site) bool { return s.Cut && strings.ToLower(s.Name)+s.Path == r.site() })
		if isCut && awaited[r.site()] == 0 {
			commands = distinct.Append(commands, r.cutCommand())
		}
	}
	if err != nil || commands == nil {
		return awaited, err
	}
	ctx, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	return awaited, p.master.locked(ctx, func() error {
		_, err := p.master.query(ctx, strings.Join(commands, "; ")) // a worker that has just ended refuses its part
		return err
	})
}

// LongRequests counts the requests of some sites that stay open for a moment, without streams. A name is followed by
// the path of its site.
func (p plumbing) LongRequests(ctx context.Context, sites []string) (count int, _ error) {
	isAsked := func(site string) bool { return slices.Contains(sites, site) }
	before, err := p.master.openRequests(ctx, isAsked)
	before = slices.DeleteFunc(before, openRequest.isStream)
	if err != nil || len(before) == 0 {
		return 0, err
	}
	if err := wait.Sleep(ctx, longRequest); err != nil {
		return 0, err
	}
	after, err := p.master.openRequests(ctx, isAsked)
	for _, r := range after {
		isSame := func(o openRequest) bool { return o.worker == r.worker && o.id == r.id }
		if r.id != "" && slices.ContainsFunc(before, isSame) {
			count++
		}
	}
	return count, err
}

// openRequests returns the requests of some sites in all workers.
func (m *master) openRequests(ctx context.Context, isWanted func(site string) bool) (open []openRequest, err error) {
	ctx, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	err = m.locked(ctx, func() error {
		all, err := m.processes(ctx)
		if err != nil {
			return err
		}
		for _, pid := range append(all.old, all.worker) {
			list, err := m.query(ctx, "@!"+pid+" show sess")
			if err != nil {
				return err
			}
			for _, r := range parseSessions(list) {
				r.worker = pid
				r.isInOldWorker = pid != all.worker
				if isWanted(r.site()) {
					open = append(open, r)
				}
			}
		}
		inspected := 0
		for i, r := range open {
			if r.isStream() || inspected == maxInspected {
				continue
			}
			inspected++
			details, err := m.query(ctx, fmt.Sprintf("@!%s show sess %s", r.worker, r.address))
			if err != nil {
				return err
			}
			open[i].addDetails(details)
		}
		return nil
	})
	return open, err
}

var (
	sessionLine = regexp.MustCompile(`(?m)^(0x[0-9a-f]+): .* be=(\S+) srv=(\S+)`)
	sessionID   = regexp.MustCompile(`\A0x[0-9a-f]+: \[.*?\] id=(\d+)`)
	transaction = regexp.MustCompile(`\btxn=\S+ .*\bmeth=(\d+) status=(-?\d+)`)
)

// parseSessions reads the output of "show sess". A relayed request counts in the current worker. A worker that has just
// ended answers with a sentence, which has no request.
func parseSessions(list []byte) (all []openRequest) {
	for _, m := range sessionLine.FindAllSubmatch(list, -1) {
		r := openRequest{address: string(m[1]), backend: string(m[2]), server: string(m[3])}
		if _, isOfSite := siteOfBackend(r.backend); isOfSite && r.server != "relay" && r.server != "<none>" {
			all = append(all, r)
		}
	}
	return all
}

// addDetails reads the output of "show sess ADDRESS". A request that has ended meanwhile stays without an ID, and is
// awaited until the next look.
func (r *openRequest) addDetails(text []byte) {
	const get = "1"
	id, txn := sessionID.FindSubmatch(text), transaction.FindSubmatch(text)
	if id == nil || txn == nil || !bytes.Contains(text, []byte("backend="+r.backend+" ")) {
		return
	}
	r.id = string(id[1])
	r.isGET = string(txn[1]) == get
	r.isAnswered = string(txn[2]) != "-1" && txn[2][0] != '1' // 100 Continue is no answer
}
