package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/distinct"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/release"
	"github.com/strakeproject/strake/schedule/internal/traffic"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// OwnSection marks a unit that a command of strake has made: the section has the key Command. A plan never prunes it.
const OwnSection = "X-Strake"

func isOwn(u record.Unit) bool { return commandOf(u) != "" }

func commandOf(u record.Unit) string {
	if u.File == nil {
		return ""
	}
	return u.File.Value(OwnSection, "Command")
}

func (c cluster) hasHTTPS() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(c.units)), func(u record.Unit) bool { return commandOf(u) == "https" })
}

// checkServices refuses the options that the registry would refuse, before the plan changes anything.
func (p *Plan) checkServices(ctx context.Context, client *api.Client, c cluster, changed []record.Unit) (failed error) {
	if !slices.ContainsFunc(changed, func(u record.Unit) bool {
		hasPorts := u.Options.Routes != nil || u.Profile.Ports != nil
		return hasPorts || u.Options.AtMostOnce > 0 || u.File.Value("X-Fleet", "AllowFrom") != ""
	}) {
		return nil
	}
	o, err := client.Overview(ctx)
	if err != nil {
		return err
	}
	hasHTTPS := c.hasHTTPS()
	before := maps.Clone(c.units)
	for _, change := range p.Changes {
		if change.Verb != record.Destroy {
			break
		}
		delete(before, change.Unit)
	}
	after := maps.Clone(before)
	for _, u := range changed {
		after[u.Name] = u
	}
	for _, u := range changed {
		// A frontend must be free before and after: the plan writes the units one by one.
		for _, units := range []map[string]record.Unit{before, after} {
			if e, ok := errors.AsType[*unit.OptionError](layout.CheckServices(u.Name, u.File, slices.Collect(maps.Values(units)), o.Machines)); ok {
				failed = errors.Join(failed, p.units[u.Name].warn(e.Key, "", "").errorf("%s"+c.adviseOnFrontend(u, after), e.Reason))
				break
			}
		}
		failed = errors.Join(failed, p.checkPrivatePorts(u, o.Machines))
		p.Warnings = distinct.Append(p.Warnings, p.units[u.Name].notePrivatePorts(u, c.units[u.Name], o.Machines)...)
		p.warnAboutPublicPorts(u, o.Machines)
		for _, r := range u.Options.Routes {
			if r.Addr.IsValid() && !traffic.HasSubnet(o.Machines, r.Addr) {
				p.Warnings = distinct.Append(p.Warnings, p.units[u.Name].warn("Expose", r.Addr.String(), "no client can reach "+r.Addr.String()+": it is in the subnet of no machine"))
			}
		}
		if !hasHTTPS && slices.ContainsFunc(u.Options.Routes, func(r unit.Route) bool { return r.Host != "" }) {
			p.Warnings = distinct.Append(p.Warnings, p.units[u.Name].warn("Host", "", "no client can reach the unit until you run strake https"))
		}
		if u.Options.AtMostOnce > 0 && len(o.Machines) == 2 {
			p.Warnings = distinct.Append(p.Warnings, p.units[u.Name].warn("AtMostOnce", "", "with two machines and no witness, the unit stops when either machine fails"))
		}
	}
	return failed
}

// adviseOnFrontend returns the next step if a unit wants a frontend that its folder takes from another unit, or "".
// The result is a part of a format for flagtext.Errorf.
func (c cluster) adviseOnFrontend(u record.Unit, after map[string]record.Unit) string {
	for _, name := range slices.Sorted(maps.Keys(c.units)) {
		switch {
		case !release.SharesFrontend(c.units[name], u), slices.Contains(c.pruned, name):
		case slices.Contains(c.former, name):
			return ", which the folder no longer has: " + setPrune + " to destroy it first"
		case !release.SharesFrontend(after[name], u):
			return ": apply the folder once without this line, and then with it"
		}
	}
	return ""
}

// checkPrivatePorts refuses a route with a private target if the settings of each machine rule it out.
func (p *Plan) checkPrivatePorts(u record.Unit, machines []record.Machine) error {
	i := slices.IndexFunc(u.Options.Routes, func(r unit.Route) bool { return r.Private || losesTarget(u, r, machines) })
	isAble := func(m record.Machine) bool { return m.Facts[traffic.NoPrivatePortsFact] == "" }
	if i < 0 || len(machines) == 0 || slices.ContainsFunc(machines, isAble) {
		return nil
	}
	key := "Expose"
	if u.Options.Routes[i].Host != "" {
		key = "Host"
	}
	const reason = "%s needs a port that is published on all addresses, because %s in /etc/strake.yaml rules out private ports: write 0.0.0.0: before the port"
	return p.units[u.Name].warn(key, "", fmt.Sprintf(reason, key, machines[0].Facts[traffic.NoPrivatePortsFact])).asError()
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
