//go:build linux

package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/machine/netcheck"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/sites/issuer"
	"github.com/strakeproject/strake/schedule/internal/sites/router"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
)

// IngressUnit is the global unit that runs HAProxy.
const IngressUnit = router.ProxyUnit

// HTTPSConfig configures the proxies that serve the option Host=.
type HTTPSConfig struct {
	// Addrs are the floating addresses for the ports 80 and 443. Default: these ports on all machines.
	Addrs []netip.Addr
	// Email turns on certificates by ACME, and accepts the terms of the CA. Default: only the secrets tls-NAME.
	Email string
	// Directory is the URL of the CA's ACME directory. Default: Let's Encrypt.
	Directory string
	// Roots has the certificates, in PEM, that sign the TLS certificate of Directory. Default: those of the system.
	Roots string
	// Behind has the networks of the balancers and CDNs in front of the cluster. Only their PROXY headers and
	// their headers X-Forwarded-* count. Default: none.
	Behind []netip.Prefix
}

// readIngress returns IngressUnit, or the zero Unit. It fails if a user's unit has this name.
func (c *Client) readIngress(ctx context.Context) (record.Unit, error) {
	u, err := c.registry.Unit(ctx, IngressUnit)
	if errors.Is(err, recordstore.ErrUnitNotFound) {
		return record.Unit{}, nil
	}
	if err == nil && !router.IsProxy(u) {
		err = fmt.Errorf("the cluster has another unit with the name %s: rename it first", IngressUnit)
	}
	return u, err
}

// HTTPS returns the settings of the proxies, or nil if HTTPS is off. To change one setting and keep the others,
// edit the result and pass it to [Client.EnableHTTPS].
func (c *Client) HTTPS(ctx context.Context) (*HTTPSConfig, error) {
	present, err := c.readIngress(ctx)
	if err != nil {
		return nil, err
	}
	settings, err := router.ReadSettings(ctx, c.registry)
	if err != nil || present.Name == "" {
		return nil, err
	}
	settings = cmp.Or(settings, &router.Settings{ACME: router.ACMEInFile(present)})
	h := &HTTPSConfig{Email: settings.Email, Directory: settings.Directory, Roots: settings.Roots, Behind: settings.Behind}
	for _, route := range present.Options.Routes {
		if route.Addr.IsValid() {
			h.Addrs = distinct.Append(h.Addrs, route.Addr)
		}
	}
	return h, nil
}

// EnableHTTPS starts HAProxy on all machines, or replaces all its settings. Other addresses restart it, one machine
// after the other. EnableHTTPS waits until the proxies work and the addresses have a holder, but not for
// certificates, whose failed orders it repeats as [api.Client.RetryOrders] does.
// It changes nothing if a machine lacks HAProxy, or an address is in the subnet of no machine.
func (c *Client) EnableHTTPS(ctx context.Context, h HTTPSConfig) error {
	settings := router.Settings{ACME: router.ACME{Email: h.Email, Directory: h.Directory, Roots: h.Roots}, Behind: h.Behind}
	if err := settings.Check(); err != nil {
		return err
	}
	present, err := c.readIngress(ctx)
	if err != nil {
		return err
	}
	s, err := c.Status(ctx)
	if err = cmp.Or(err, s.StoreErr, s.checkHTTPS(h.Addrs)); err != nil {
		return err
	}
	if err := c.checkBehind(ctx, h.Behind); err != nil {
		return err
	}
	f, err := router.ProxyFile(h.Addrs, present)
	if err != nil {
		return err
	}
	plan, err := c.planIngress(ctx, f)
	if err != nil {
		return err
	}
	err = c.registry.SetSecret(ctx, router.SettingsSecret, settings.JSON())
	if err := c.record(ctx, err, "changed the settings of HTTPS"); err != nil {
		return err
	}
	if err := plan.Apply(ctx, c.fleet, deploy.WaitOptions{}); err != nil {
		return err
	}
	if err := c.awaitProxies(ctx, settings); err != nil {
		return err
	}
	return c.retryOrders(ctx, nil)
}

// retryOrders repeats the failed orders of some hosts, or of all if hosts is nil.
func (c *Client) retryOrders(ctx context.Context, hosts []string) error {
	return issuer.EndPauses(ctx, router.ACME{}.IssuerConfig(c.registry, c.Store(), c.cfg.Logger), hosts)
}

// checkBehind refuses a network that would make the containers of the overlay trusted proxies.
func (c *Client) checkBehind(ctx context.Context, behind []netip.Prefix) error {
	stored, err := netcheck.ReadNetwork(ctx, c.Store())
	if err != nil {
		return fmt.Errorf("read the range of the overlay: %w", err)
	}
	config, _ := overlay.ParseConfig([]byte(stored)) // a missing or invalid one gives no container an address
	for _, own := range config.Networks() {
		containsOwn := func(network netip.Prefix) bool { return network.Overlaps(own) && network.Bits() <= own.Bits() }
		if i := slices.IndexFunc(behind, containsOwn); i >= 0 {
			return fmt.Errorf("%s contains the overlay network %s, so each container could pose as any client: name only the addresses of your proxies", behind[i], own)
		}
	}
	return nil
}

func (c *Client) planIngress(ctx context.Context, f *unit.File) (*deploy.Plan, error) {
	c.cfg.Progress("Starting HAProxy on all machines")
	entry := bundle.Entry{Unit: unit.Unit{Name: IngressUnit, File: f}}
	folder := deploy.Folder{Units: []deploy.Unit{{Entry: entry, DesiredState: record.Launched}}}
	return deploy.NewPlan(ctx, c.fleet, folder, deploy.PlanOptions{})
}

// awaitProxies waits until HAProxy runs with the settings on each machine that answers. The others get them when
// they return.
func (c *Client) awaitProxies(ctx context.Context, settings router.Settings) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	return wait.Until(ctx, func() error {
		s, err := c.Status(ctx)
		if err = cmp.Or(err, s.StoreErr); err != nil {
			return err
		}
		for _, m := range s.Machines {
			if m.seen.Traffic != nil && m.seen.Traffic.Settings != settings.Hash() {
				return fmt.Errorf("HAProxy on %s lacks the new settings: %s", m.Name, cmp.Or(m.seen.Traffic.Proxy, "timeout"))
			}
		}
		return nil
	})
}

// DisableHTTPS stops HAProxy on all machines. The certificates stay among the secrets.
func (c *Client) DisableHTTPS(ctx context.Context) error {
	present, err := c.readIngress(ctx)
	if err != nil {
		return err
	}
	if present.Name != "" {
		if err := c.record(ctx, c.registry.DestroyUnit(ctx, IngressUnit), "turned off HTTPS"); err != nil {
			return err
		}
		c.cfg.Progress("Stopping HAProxy on all machines")
		if err := deploy.WaitForRemoval(ctx, c.fleet, IngressUnit); err != nil {
			return err
		}
	}
	if exists, err := c.registry.HasSecret(ctx, router.SettingsSecret); !exists {
		return err
	}
	return c.registry.RemoveSecret(ctx, router.SettingsSecret)
}

// trafficOf is router.Config.ReportOf.
func (c *Client) trafficOf(ctx context.Context, m trust.Machine) (*router.Report, error) {
	r, err := c.fetchReport(ctx, m, reportPath+"?"+briefQuery)
	return r.Traffic, err
}
