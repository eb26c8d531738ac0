package ingress_test

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
	"github.com/strakeproject/strake/unit"
)

// statusOfPath answers a request for /503 with the status 503.
func statusOfPath(w http.ResponseWriter, r *http.Request) {
	status, _ := strconv.Atoi(r.URL.Path[strings.LastIndex(r.URL.Path, "/")+1:])
	w.WriteHeader(status)
}

func countsOf(v sitecheck.Visits) string {
	return fmt.Sprintf("%d requests, %d answers, %d successes, %d errors", v.Requests, v.Answers, v.Successes, v.Errors)
}

// awaitVisits adds the visits of a site to sum, until it has the wanted counts.
func (m *machine) awaitVisits(site string, sum *sitecheck.Visits, counts sitecheck.Visits) {
	m.t.Helper()
	eventually(m.t, func() error {
		taken, err := friend.Of(m.Proxy).TakeVisits(m.t.Context())
		check(m.t, err)
		*sum = sum.Add(taken[site])
		if sum.Requests > counts.Requests {
			m.t.Fatalf("got %s, want %s", countsOf(*sum), countsOf(counts))
		}
		return want(countsOf(*sum) == countsOf(counts), "got %s, want %s", countsOf(*sum), countsOf(counts))
	})
}

func TestVisitsTellErrorsAndWaitingRequestsFromAnswers(t *testing.T) {
	t.Parallel()
	release := make(chan struct{})
	server := newBackend(t, func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, "slow") {
			<-release
		}
		statusOfPath(w, r)
	})
	m := serve(t, ingress.Routes{Sites: []ingress.Site{
		{Name: "*.shop.test", Path: "/api", Backends: []netip.AddrPort{server.addr}},
		{Name: "empty.test"},
	}})
	const site, url = "*.shop.test/api", "https://a.shop.test/api/"
	m.expect(url+"200", "200")
	m.expect(url+"404", "404")
	for i := range 3 {
		m.expect(fmt.Sprint(url, "500?try=", i), "500")
	}
	post(m.client(true), url+"500")
	var slow sync.WaitGroup
	slow.Go(func() { m.expect(url+"slow/200", "200") })
	var sum sitecheck.Visits
	m.awaitVisits(site, &sum, sitecheck.Visits{Requests: 7, Answers: 2, Successes: 1, Errors: 4})
	most := int64(0)
	for _, page := range sum.Pages {
		most = max(most, page.Requests)
	}
	if len(sum.Pages) != 4 || most != 4 {
		t.Errorf("got the pages %v, want four, and one of them with four requests", sum.Pages)
	}

	// The last request ends in a worker that exits at once.
	m.apply(ingress.Routes{Sites: []ingress.Site{{Name: "empty.test"}}})
	close(release)
	slow.Wait()
	m.awaitVisits(site, &sum, sitecheck.Visits{Requests: 7, Answers: 3, Successes: 2, Errors: 4})

	m.expect("https://empty.test/", "503")
	m.awaitVisits("empty.test", new(sitecheck.Visits), sitecheck.Visits{Requests: 1, Errors: 1})
}

func TestEachRequestCountsOnceAcrossReloadsAndHolds(t *testing.T) {
	t.Parallel()
	servers := []backend{newBackend(t, statusOfPath), newBackend(t, statusOfPath)}
	m := serve(t, shop(servers[0].addr))
	ctx, stop := context.WithCancel(t.Context())
	var good, bad atomic.Int64
	var clients sync.WaitGroup
	for i := range 4 {
		client := m.client(i%2 == 0)
		clients.Go(func() {
			defer client.CloseIdleConnections()
			for ctx.Err() == nil {
				if strings.HasPrefix(answer(client.Get("https://shop.test/200")), "200") {
					good.Add(1)
				}
				if strings.HasPrefix(answer(client.Get("https://shop.test/502")), "502") {
					bad.Add(1)
				}
			}
		})
	}
	for i := range 4 {
		m.apply(held(shop(servers[i%2].addr)))
		m.awaitHeld(0)
		m.apply(shop(servers[(i+1)%2].addr))
	}
	// The pages of a worker end with it. So the last one must get both, beyond the open request of each client.
	enough := good.Load() + 2*4
	eventually(t, func() error { return want(good.Load() > enough, "the clients get no further answer") })
	stop()
	clients.Wait()
	var sum sitecheck.Visits
	sent := sitecheck.Visits{Requests: good.Load() + bad.Load(), Answers: good.Load(), Successes: good.Load(), Errors: bad.Load()}
	m.awaitVisits("shop.test", &sum, sent)
	if len(sum.Pages) != 2 {
		t.Errorf("got the pages %v, want two", sum.Pages)
	}
}

func TestAProbeOfTheWayReachesNoSiteAndIsNoVisit(t *testing.T) {
	t.Parallel()
	server := newBackend(t, func(_ http.ResponseWriter, r *http.Request) { t.Errorf("the site got %s", r.URL) })
	backends := []netip.AddrPort{server.addr}
	m := serve(t, ingress.Routes{Sites: []ingress.Site{
		{Name: "shop.test", Backends: backends},
		{Name: "*.shop.test", Path: "/api", Backends: backends},
		{Name: "www.test", Redirect: "shop.test"},
		{Name: "held.test", Hold: true},
	}})
	check(t, m.SetReady(t.Context(), 0))
	for site, fault := range map[unit.Frontend]sitecheck.WayFault{
		{Host: "shop.test"}:                 "",
		{Host: "*.shop.test", Path: "/api"}: "",
		{Host: "www.test"}:                  "",
		{Host: "held.test"}:                 "",
		{Host: "shop.test", Path: "/api"}:   sitecheck.UnknownSite,
		{Host: "other.test"}:                sitecheck.UnknownSite,
	} {
		got := sitecheck.AskProxy(t.Context(), new(sockets.Dialer), site, netip.MustParseAddrPort(m.addr(true)))
		if got.Fault != fault {
			t.Errorf("%s: got %+v, want the fault %q", site, got, fault)
		}
	}
	if taken, err := friend.Of(m.Proxy).TakeVisits(t.Context()); err != nil || len(taken) > 0 {
		t.Errorf("got the visits %v, %v, want none", taken, err)
	}
}

func FuzzParseVisits(f *testing.F) {
	f.Add("# pxname,svname,stot,hrsp_5xx\nsite:a,BACKEND,3,1\nreuse:site:a,relay,1,\nsite:a\n")
	f.Add("# table: site:a, type: binary\n0x7f: key=8D0D use=0 exp=29500 http_req_cnt=12\n")
	f.Fuzz(func(t *testing.T, text string) {
		lines := strings.Count(text, "\n") + 1
		if sites, pages := ingress.ParseCounters(text), ingress.ParsePages(text); len(sites) > lines || len(pages) > lines {
			t.Errorf("%q: got %v and %v, want at most one entry for each line", text, sites, pages)
		}
	})
}
