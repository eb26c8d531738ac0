package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/releases/standin"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// OwnSection marks a unit that a command of strake has made: the section has the key Command. A plan never prunes it.
const OwnSection = "X-Strake"

func isOwn(u record.Unit) bool { return u.File.Value(OwnSection, "Command") != "" }

func (c cluster) hasHTTPS() bool {
	for _, u := range c.units {
		if layout.IsProxy(u) {
			return true
		}
	}
	return false
}

// warnAboutServices names the ports and sites that clients cannot reach as the files suggest.
func (p *Plan) warnAboutServices(changed []record.Unit) {
	c := p.before
	hasHTTPS := c.hasHTTPS()
	for _, u := range changed {
		source := p.units[u.Name]
		warn := func(key, value, text string) { p.Warnings = distinct.Append(p.Warnings, source.warn(key, value, text)) }
		p.Warnings = distinct.Append(p.Warnings, source.notePrivatePorts(u, c.units[u.Name], c.machines)...)
		p.warnAboutPublicPorts(u, c.machines)
		for _, r := range u.Options.Routes {
			if r.Addr.IsValid() && !traffic.HasSubnet(c.machines, r.Addr) {
				warn("Expose", r.Addr.String(), "no client can reach "+r.Addr.String()+": it is in the subnet of no machine")
			}
		}
		site := slices.IndexFunc(u.Options.Routes, func(r unit.Route) bool { return r.Host != "" })
		if site >= 0 && !hasHTTPS {
			warn("Host", "", "no client can reach the unit until you run strake https")
		}
		if site >= 0 && len(c.machines) > 1 && !u.Global() {
			for _, port := range portsOfOneMachine(u) {
				const text = "port %d answers on only one machine, and %s may lead to the others: to serve it on all, replace it by the option Expose with %[1]d:%[3]d"
				warn("PublishPort", fmt.Sprint(port.Published.Port()), fmt.Sprintf(text, port.Published.Port(), u.Options.Routes[site].Host, port.Port.Number))
			}
		}
		if u.Options.AtMostOnce > 0 && len(c.machines) == 2 {
			warn("AtMostOnce", "", "with two machines and no witness, the unit stops when either machine fails")
		}
	}
}

// portsOfOneMachine returns the TCP ports that a unit publishes for all clients, and that none of its routes serves.
func portsOfOneMachine(u record.Unit) []unit.ContainerPort {
	return slices.DeleteFunc(slices.Clone(u.Profile.Ports), func(p unit.ContainerPort) bool {
		isPublic := p.Published.Addr().IsUnspecified() && p.Published.Port() != 0 && !slices.Contains(u.Options.PrivatePorts, p)
		isServed := slices.ContainsFunc(u.Options.Routes, func(r unit.Route) bool { return standin.PortInContainer(u, r) == p.Port.Number })
		return !isPublic || isServed || p.Port.UDP
	})
}

func (p *Plan) warnAboutPublicPorts(u record.Unit, machines []record.Machine) {
	public := traffic.PublicPortsOf(u, machines, true)
	if public.Ports == nil {
		return
	}
	addr := public.Addr.String()
	if public.Ports[0].Published.Addr().IsUnspecified() { // the scheduler chooses the machine later
		addr = "of its machine"
	}
	text := fmt.Sprintf("the unit publishes %s on the public address %s: %s", public, addr, traffic.PrivateAdvice(u))
	written := cmp.Or(public.Ports[0].Published.Port(), public.Ports[0].Port.Number)
	p.Warnings = distinct.Append(p.Warnings, p.units[u.Name].warn("PublishPort", fmt.Sprint(written), text))
}

// portPatience is the time that an address has to find its holder after its units work.
const portPatience = 15 * time.Second

// awaitFormerOwners waits until the units that have lost a site to the plan work with their changed files. Their
// machines need a moment to confirm these. One that takes longer is no fault of the plan.
func (p *Plan) awaitFormerOwners(ctx context.Context, c *api.Client) error {
	if !p.sender.takesOver {
		return nil
	}
	end := time.Now().Add(portPatience)
	return c.WaitForStatus(ctx, maxOutage, func(s api.Status) bool {
		for name, before := range p.before.status.Units {
			now := s.Units[name]
			if before.Verdict.OK && now.Hash != before.Hash && now.Verdict.Kind == record.Starting {
				return time.Now().After(end)
			}
		}
		return true
	})
}

// awaitPorts waits until the cluster finds no problem with the ports that the launched units expose. It leaves
// out names, whose certificates may take long.
func (p *Plan) awaitPorts(ctx context.Context, c *api.Client) error {
	ports := map[unit.Frontend]bool{}
	for name, u := range p.units {
		o, _, _ := unit.ParseOptions(name, u.File) // NewPlan has checked it
		for _, r := range o.Routes {
			if r.Host == "" && u.DesiredState == record.Launched {
				ports[r.Frontend] = true
			}
		}
	}
	for end := time.Now().Add(portPatience); len(ports) > 0; {
		all, err := c.Findings(ctx)
		i := slices.IndexFunc(all, func(f record.Finding) bool {
			return slices.ContainsFunc(f.Frontends, func(port unit.Frontend) bool { return ports[port] })
		})
		if err == nil && i < 0 || errors.Is(err, errors.ErrUnsupported) { // a server without findings cannot tell
			return nil
		}
		if err == nil {
			err = fmt.Errorf("the units run, but %s. %s", all[i].Text, all[i].Advice)
		}
		if time.Now().After(end) {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Second):
		}
	}
	return nil
}
