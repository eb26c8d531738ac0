//go:build linux

package node

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/sites/issuer"
	"github.com/strakeproject/strake/schedule/internal/sites/router"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/internal/status/diagnosis"
	"github.com/strakeproject/strake/schedule/record"
)

// ServiceStatus is the state of a frontend.
type ServiceStatus struct {
	record.Service
	// Holders are the names of the machines that have its floating address. There should be one.
	Holders []string
	// Certificate is set for a Host.
	Certificate *ingress.Certificate

	seen diagnosis.ServiceStatus
}

// Answers reports whether clients get answers: the service has a backend, and no problem except of its certificate.
func (s ServiceStatus) Answers() bool { return s.seen.Answers() }

// readServices sets s.Services, without what the machines report.
func (c *Client) readServices(ctx context.Context, s *diagnosis.Status) error {
	var hosts []string
	for _, service := range s.Fleet.Services {
		if s.Services = append(s.Services, diagnosis.ServiceStatus{Service: service}); service.Host != "" {
			hosts = distinct.Append(hosts, service.Host)
		}
	}
	if hosts == nil {
		return nil
	}
	var settings errgroup.Group
	settings.Go(func() (err error) {
		s.HTTPS, err = router.ReadSettings(ctx, c.registry)
		return err
	})
	certificates, err := issuer.Certificates(ctx, router.ACME{}.IssuerConfig(c.registry, c.Store(), c.cfg.Logger), hosts)
	err = cmp.Or(err, settings.Wait())
	for i, service := range s.Services {
		if j := slices.Index(hosts, service.Host); j >= 0 && err == nil {
			s.Services[i].Certificate = &certificates[j]
		}
	}
	return err
}

// checkHTTPS returns why the proxies could not start at the addresses.
func (s Status) checkHTTPS(addrs []netip.Addr) error {
	var lacking []string
	for _, m := range s.Machines {
		if m.seen.Traffic != nil && !m.seen.Traffic.HasHAProxy {
			lacking = append(lacking, m.Name)
		}
	}
	if lacking != nil {
		return fmt.Errorf("HAProxy is missing: install the package haproxy on %s", strings.Join(lacking, ", "))
	}
	for _, addr := range addrs {
		if !traffic.HasSubnet(s.Fleet.Machines, addr) {
			return flagtext.Errorf("%s is in the subnet of no machine: for an address that your provider routes, {serve on all machines|use --all-machines}, see docs/sites.md", addr)
		}
	}
	return nil
}

// ServiceRows returns a line of a table for each service.
func (s Status) ServiceRows() (all []page.Service) {
	for _, service := range s.Services {
		row := page.Service{Frontend: service.String(), Owner: service.Owner, Holder: "all machines", OK: !service.seen.HasProblem()}
		if service.Addr.IsValid() {
			row.Holder = cmp.Or(strings.Join(service.Holders, ", "), "none")
		} else if service.Host != "" {
			row.Holder = IngressUnit
		}
		for _, b := range service.Backends {
			text := fmt.Sprintf("%s on %s:%d", b.Unit, s.Fleet.MachineName(b.Machine), b.Addr.Port())
			if service.Global {
				text = fmt.Sprintf("%s:%d", s.Fleet.MachineName(b.Machine), b.Addr.Port())
			}
			if b.Standby {
				text += " (in reserve)"
			}
			row.Backends = append(row.Backends, text)
		}
		if service.Redirect != "" {
			row.Backends = []string{"redirect to " + service.Redirect}
		}
		if slices.Sort(row.Backends); service.Certificate != nil {
			row.Certificate = "none"
			if c := service.Certificate; !c.Expires.IsZero() {
				row.Certificate = fmt.Sprintf("until %s, by %s", c.Expires.Local().Format(time.DateOnly), c.Issuer)
			}
		}
		if service.Stopped && row.Backends == nil {
			row.Backends = []string{"stopped"}
		}
		row.OK = row.OK && row.Backends != nil
		all = append(all, row)
	}
	return all
}
