package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/text/distinct"
	waiting "github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// siteReturnLimit is the time that a site gets to answer again after a failed release has gone back.
const siteReturnLimit = 10 * time.Second

// Sites returns the URLs of Host= in the launched units of the plan, without redirections and wildcards. It returns
// none if the cluster has no HTTPS.
func (p *Plan) Sites() (urls []string) {
	for _, site := range p.sites() {
		if !strings.HasPrefix(site.Host, "*") {
			urls = append(urls, site.String())
		}
	}
	slices.Sort(urls)
	return urls
}

// sites is like Sites, with the wildcards.
func (p *Plan) sites() (all []unit.Frontend) {
	for _, r := range p.hostRoutes() {
		if r.Redirect == "" {
			all = distinct.Append(all, r.Frontend)
		}
	}
	return all
}

// hostRoutes returns the routes of Host= in the launched units, or none if the cluster has no HTTPS.
func (p *Plan) hostRoutes() (all []unit.Route) {
	if !p.before.hasHTTPS() {
		return nil
	}
	for _, name := range p.launched() {
		o, _, _ := unit.ParseOptions(name, p.units[name].File) // NewPlan has checked it
		for _, r := range o.Routes {
			if r.Host != "" {
				all = append(all, r)
			}
		}
	}
	return all
}

// retryOrders repeats the failed orders of the plan's certificates. The user may have removed their cause.
func (p *Plan) retryOrders(ctx context.Context, c *api.Client, o WaitOptions) {
	var hosts []string
	for _, r := range p.hostRoutes() {
		hosts = distinct.Append(hosts, r.Host)
	}
	if hosts == nil {
		return
	}
	if err := c.RetryOrders(ctx, hosts); err != nil {
		o.report(Event{Warning: &Warning{Text: "failed orders of certificates are not repeated now: " + err.Error()}})
	}
}

// awaitSites waits until the cluster has seen the sites answer. It ends early if a unit fails meanwhile.
func (p *Plan) awaitSites(ctx context.Context, c *api.Client, o WaitOptions, look lookFunc) error {
	sites := p.sites()
	if len(sites) == 0 || p.scales != nil {
		return nil
	}
	limit := p.siteLimit(o)
	begin := time.Now()
	isAnnounced := false
	for {
		obstacle, hasObstacle, err := siteObstacle(ctx, c, sites)
		switch isLate := time.Since(begin) >= limit; {
		case err == nil && !hasObstacle:
			return nil
		case err != nil && isLate:
			return fmt.Errorf("the units run, but the state of their sites is unknown: %w", err)
		case isLate:
			const format = "timed out after %v (HealthTimeout= sets this time): the units run, but %s. %s"
			return fmt.Errorf(format, limit, obstacle.Text, obstacle.Advice)
		case obstacle.Problem && !isAnnounced:
			isAnnounced = true
			text := fmt.Sprintf("%s. Waiting up to %v, because the site may still be starting. %s", obstacle.Text, limit, obstacle.Advice)
			o.report(Event{Warning: &Warning{Text: text}})
		}
		if err := waiting.Sleep(ctx, min(100*time.Millisecond+time.Since(begin)/10, 2*time.Second)); err != nil {
			return err
		}
		if err := p.confirm(ctx, c, WaitOptions{Timeout: o.Timeout}, look); err != nil { // it has reported its warnings before
			return err
		}
	}
}

// lastingProblem returns the text of a problem that keeps one of the sites from answering for siteReturnLimit, or "".
// If the cluster gives no answer in that time, it returns an error.
func lastingProblem(ctx context.Context, c *api.Client, sites []unit.Frontend) (string, error) {
	if len(sites) == 0 {
		return "", nil
	}
	ctx, cancel := context.WithTimeout(ctx, siteReturnLimit)
	defer cancel()
	var last *record.Finding
	for {
		obstacle, hasObstacle, err := siteObstacle(ctx, c, sites)
		if hasObstacle {
			last = &obstacle
		} else if err == nil {
			return "", nil
		}
		if waiting.Sleep(ctx, 250*time.Millisecond) == nil {
			continue
		}
		switch {
		case last == nil:
			return "", fmt.Errorf("the state of the sites is unknown: %w", err)
		case last.Problem:
			return last.Text, nil
		}
		return "", nil
	}
}

// siteLimit returns the time that the sites get after the units work. Each unit that the plan starts may be the slow one.
func (p *Plan) siteLimit(o WaitOptions) (limit time.Duration) {
	for _, change := range p.Changes {
		if change.Verb == record.Start || change.Verb == record.Replace {
			options, _, _ := unit.ParseOptions(change.Unit, p.units[change.Unit].File) // NewPlan has checked it
			limit = max(limit, cmp.Or(options.HealthTimeout, trial.SiteStartLimit))
		}
	}
	return cmp.Or(limit, max(o.Timeout, trial.WarmUp))
}

func isAboutOneOf(sites []unit.Frontend, f record.Finding) bool {
	return slices.ContainsFunc(sites, func(site unit.Frontend) bool { return site.String() == f.Subject })
}

// siteObstacle returns the first finding that says that one of the sites does not answer, or not yet. A certificate
// and a firewall are no part of a plan.
func siteObstacle(ctx context.Context, c *api.Client, sites []unit.Frontend) (_ record.Finding, ok bool, _ error) {
	findings, err := c.Findings(ctx)
	if errors.Is(err, errors.ErrUnsupported) { // a server without findings cannot tell
		return record.Finding{}, false, nil
	}
	for _, f := range findings {
		if isAboutOneOf(sites, f) && code.Of(f.Code).IsUnanswered {
			return f, true, nil
		}
	}
	return record.Finding{}, false, err
}
