//go:build linux

package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/node/internal/router"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
)

// IngressUnit is the global unit that runs HAProxy. Its file is the only record of an [HTTPSConfig].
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
}

// readIngress returns whether IngressUnit exists. It fails if a user's unit has this name.
func (c *Client) readIngress(ctx context.Context) (exists bool, err error) {
	u, err := c.registry.Unit(ctx, IngressUnit)
	if errors.Is(err, registry.ErrUnitNotFound) {
		return false, nil
	}
	if err == nil && !router.IsProxy(u) {
		err = fmt.Errorf("the cluster has another unit with the name %s: rename it first", IngressUnit)
	}
	return err == nil, err
}

// EnableHTTPS starts HAProxy on all machines, or replaces its settings one machine after the other. It
// waits until the proxies work and the addresses have a holder, but not for certificates. It changes
// nothing if a machine lacks HAProxy, or an address is in the subnet of no machine.
func (c *Client) EnableHTTPS(ctx context.Context, h HTTPSConfig) error {
	f, err := router.ProxyFile(h.Addrs, router.ACME{Email: h.Email, Directory: h.Directory, Roots: h.Roots})
	if err != nil {
		return err
	}
	if _, err := c.readIngress(ctx); err != nil {
		return err
	}
	s, err := c.Status(ctx)
	if err = cmp.Or(err, s.StoreErr, s.checkHTTPS(h.Addrs)); err != nil {
		return err
	}
	entry := quadlet.Entry{Unit: unit.Unit{Name: IngressUnit, File: f}}
	plan, err := deploy.NewPlan(ctx, c.fleet, deploy.Folder{Units: []deploy.Unit{{Entry: entry, DesiredState: registry.Launched}}}, deploy.PlanOptions{})
	if err != nil {
		return err
	}
	c.cfg.Progress("Starting HAProxy on all machines")
	return plan.Apply(ctx, c.fleet, deploy.WaitOptions{})
}

// DisableHTTPS stops HAProxy on all machines. The certificates stay among the secrets.
func (c *Client) DisableHTTPS(ctx context.Context) error {
	if exists, err := c.readIngress(ctx); !exists {
		return err
	}
	if err := c.record(ctx, c.registry.DestroyUnit(ctx, IngressUnit), "turned off HTTPS"); err != nil {
		return err
	}
	c.cfg.Progress("Stopping HAProxy on all machines")
	return deploy.WaitForRemoval(ctx, c.fleet, IngressUnit)
}
