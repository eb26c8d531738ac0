package compose

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/strakeproject/strake/internal/distinct"
)

func (s service) addNetworks() {
	c := s.c
	s.set("hostname", "HostName", c.Hostname)
	s.set("dns", "DNS", c.DNS...)
	s.set("dns_opt", "DNSOption", c.DNSOpts...)
	s.set("dns_search", "DNSSearch", c.DNSSearch...)
	for _, host := range slices.Sorted(slices.Values(c.ExtraHosts.AsList(":"))) {
		flag(s.file, "extra_hosts", "--add-host", host)
	}
	if other, ok := strings.CutPrefix(c.NetworkMode, types.ServicePrefix); ok {
		s.set("network_mode", "Network", types.ContainerPrefix+s.containerName(other))
	} else if c.NetworkMode != "default" {
		s.set("network_mode", "Network", c.NetworkMode)
	}
	if c.NetworkMode == "host" {
		s.tieToProject()
	}
	names := []string{c.Name}
	if c.Hostname != "" {
		names = distinct.Append(names, c.Hostname)
	}
	for _, other := range s.project.ServiceNames() {
		for _, link := range s.project.Services[other].Links {
			if alias, ok := strings.CutPrefix(link, c.Name+":"); ok {
				names = distinct.Append(names, alias)
			}
		}
	}
	for _, key := range c.NetworksByPriority() {
		n, origin := cmp.Or(c.Networks[key], &types.ServiceNetworkConfig{}), from("networks "+key)
		var options []string // NetworkAlias= would replace the aliases of all networks
		for _, name := range slices.Concat(names, n.Aliases) {
			if strings.ContainsAny(name, ",= ") {
				s.refuse(origin, "%q is not a host name", name)
			}
			options = distinct.Append(options, "alias="+name)
		}
		for _, option := range []string{"ip=" + n.Ipv4Address, "ip6=" + n.Ipv6Address, "mac=" + n.MacAddress} {
			if !strings.HasSuffix(option, "=") {
				options = append(options, option)
			}
		}
		s.set(origin, "Network", s.network(key)+":"+strings.Join(options, ","))
	}
}

// tieToProject keeps a service on the host's network with the others, which it may reach at 127.0.0.1. It names
// the first service with a network, or else the first of all.
func (s service) tieToProject() {
	options, _ := s.c.Extensions["x-fleet"].(map[string]any)
	isPlaced := cmp.Or(options["Global"], options["MachineID"], options["MachineOf"], options["Untie"]) != nil
	names := s.project.ServiceNames()
	first := names[max(0, slices.IndexFunc(names, func(name string) bool { return s.project.Services[name].NetworkMode == "" }))]
	if !isPlaced && !s.isSpread() && first != s.c.Name && !strings.HasPrefix(s.project.Services[first].NetworkMode, types.ServicePrefix) {
		s.add("network_mode", "X-Fleet.MachineOf", s.stem(first)+".container")
	}
}

func (t *translator) isSpread() bool {
	return slices.ContainsFunc(t.project.NetworkNames(), func(key string) bool { return t.project.Networks[key].Driver == "overlay" })
}

// checkPort refuses a port that an earlier service has, too. The scheduler would part the two, and their network.
func (s service) checkPort(p types.ServicePortConfig) {
	isAll := func(ip string) bool { return slices.Contains([]string{"", "0.0.0.0", "::"}, strings.Trim(ip, "[]")) }
	isSame := func(o types.ServicePortConfig) bool {
		return o.Published == p.Published && o.Protocol == p.Protocol && (o.HostIP == p.HostIP || isAll(o.HostIP) || isAll(p.HostIP))
	}
	for _, name := range s.project.ServiceNames() {
		other := s.project.Services[name]
		if name < s.c.Name && cmp.Or(p.Published, "0") != "0" && other.NetworkMode != "host" && slices.ContainsFunc(other.Ports, isSame) && !s.isSpread() {
			s.refuse("ports", "the service %s has the port %s, too", name, p.Published)
		}
	}
}

// network returns the file of a network. An external one has a file, too, so that each machine can create it.
func (t *translator) network(key string) string {
	n, name := t.project.Networks[key], t.project.Name+"_"+key+".network"
	if t.files[name] != nil {
		return name
	}
	f := t.newFile(name, "networks", key)
	f.set("name", "NetworkName", n.Name)
	f.set("driver", "Driver", strings.TrimPrefix(n.Driver, "bridge"))
	f.assign("driver_opts", "Options", n.DriverOpts)
	f.assign("labels", "Label", n.Labels)
	f.set("ipam driver", "IPAMDriver", strings.TrimPrefix(n.Ipam.Driver, "default"))
	if n.Internal {
		f.add("internal", "Internal", "true")
	}
	if n.EnableIPv6 != nil && *n.EnableIPv6 {
		f.add("enable_ipv6", "IPv6", "true")
	}
	for _, pool := range n.Ipam.Config {
		f.set("ipam config", "Subnet", pool.Subnet)
		f.set("ipam config", "Gateway", pool.Gateway)
		f.set("ipam config", "IPRange", pool.IPRange)
	}
	return name
}

func (s service) addPorts() {
	if s.c.NetworkMode == "host" && len(s.c.Ports) > 0 {
		s.note("ports", "it has no effect on the network of the host")
		return
	}
	local := map[string]bool{}
	for _, p := range s.c.Ports {
		if strings.Contains(p.Published, "-") {
			s.refuse("ports", "Podman cannot choose one of the ports %s: name one", p.Published)
		}
		s.checkPort(p)
		addr, _ := netip.ParseAddr(strings.Trim(p.HostIP, "[]")) // the loader has checked it
		text := strings.TrimPrefix(p.Published+":", "0:")
		switch {
		case addr.Is6():
			text = "[" + addr.String() + "]:" + cmp.Or(text, ":")
		case addr.IsValid():
			text = addr.String() + ":" + cmp.Or(text, ":")
		default:
			text = strings.TrimPrefix(text, ":")
		}
		s.set("ports", "PublishPort", strings.TrimSuffix(fmt.Sprint(text, p.Target, "/", p.Protocol), "/tcp"))
		if addr.IsLoopback() {
			local[addr.String()+" port "+p.Published] = true
		}
	}
	for _, port := range slices.Sorted(maps.Keys(local)) {
		s.note("ports", "only a proxy on the machine of the service reaches %s: for HTTPS from the cluster, remove the address and add Host to x-fleet", port)
	}
}
