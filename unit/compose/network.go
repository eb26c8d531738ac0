package compose

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// useBuiltinNetworks turns Docker's own networks into modes. A stack file can name them only as external networks.
func useBuiltinNetworks(project *types.Project) {
	for name, c := range project.Services {
		for key := range c.Networks {
			n := project.Networks[key]
			if bool(n.External) && len(c.Networks) == 1 && slices.Contains([]string{"host", "none", "bridge"}, n.Name) {
				c.NetworkMode = n.Name
				c.Networks = nil
				project.Services[name] = c
			}
		}
	}
}

func (s service) addNetworks() {
	c := s.c
	s.set("hostname", "HostName", c.Hostname)
	// 127.0.0.11 stands for the server of the network, which a container asks anyway.
	s.set("dns", "DNS", slices.DeleteFunc(slices.Clone(c.DNS), func(server string) bool { return server == "127.0.0.11" })...)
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
	if c.NetworkMode == "host" || s.usesHostGateway() {
		s.tieToProject()
	}
	names := []string{c.Name}
	if s.isStack() { // the names of Swarm
		full := s.project.Name + "_" + c.Name
		names = append(names, full, "tasks."+c.Name, "tasks."+full)
	}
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
		if long := c.Name + "." + s.project.Networks[key].Name; podman.IsDomain(strings.ToLower(long)) {
			options = distinct.Append(options, "alias="+long)
		}
		s.checkAddress(key, n.Ipv4Address)
		s.checkAddress(key, n.Ipv6Address)
		for _, option := range []string{"ip=" + n.Ipv4Address, "ip6=" + n.Ipv6Address, "mac=" + n.MacAddress} {
			if !strings.HasSuffix(option, "=") {
				options = append(options, option)
			}
		}
		s.set(origin, "Network", s.network(key)+":"+strings.Join(options, ","))
	}
}

// usesHostGateway reports whether a service may reach the others through the ports of its machine.
func (t *translator) usesHostGateway() bool {
	for _, c := range t.project.Services {
		for _, addresses := range c.ExtraHosts {
			if slices.Contains(addresses, "host-gateway") {
				return true
			}
		}
	}
	return false
}

// tieToProject keeps a service with the others, which it may reach at the ports of its machine. It names
// the first service with a network, or else the first of all.
func (s service) tieToProject() {
	options, _ := s.c.Extensions["x-fleet"].(map[string]any)
	isPlaced := cmp.Or(options["Global"], options["MachineID"], options["MachineOf"], options["Untie"]) != nil
	names := s.project.ServiceNames()
	first := names[max(0, slices.IndexFunc(names, func(name string) bool { return s.project.Services[name].NetworkMode == "" }))]
	isOnItsNetwork := slices.ContainsFunc(s.c.NetworksByPriority(), func(key string) bool {
		_, isShared := s.project.Services[first].Networks[key]
		return isShared
	})
	hasOtherTie := isOnItsNetwork || strings.HasPrefix(s.c.NetworkMode, types.ServicePrefix)
	if !isPlaced && !hasOtherTie && !s.isSpread() && first != s.c.Name && !strings.HasPrefix(s.project.Services[first].NetworkMode, types.ServicePrefix) {
		s.add("network_mode", "X-Fleet.MachineOf", s.stem(first)+".container")
	}
}

func (t *translator) isSpread() bool {
	return slices.ContainsFunc(t.project.NetworkNames(), func(key string) bool { return t.project.Networks[key].Driver == "overlay" })
}

func (t *translator) hasFixedAddress(network string) bool {
	for _, c := range t.project.Services {
		if n := c.Networks[network]; n != nil && n.Ipv4Address+n.Ipv6Address != "" {
			return true
		}
	}
	return false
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

var networkName = lazy.Regexp(`^[[:alnum:]][\w.-]*$`)

// network returns the file of a network. An external one has a file, too, so that each machine can create it. A plan
// of package deploy puts the cluster's definition into that file.
func (t *translator) network(key string) string {
	n, name := t.project.Networks[key], t.project.Name+"_"+key+".network"
	if t.files[name] != nil {
		return name
	}
	if !networkName().MatchString(n.Name) {
		t.fail([]string{"networks", key, "name"}, "%q is not the name of a network: use letters, digits, and _ . - after the first", n.Name)
	}
	if slices.Contains([]string{"host", "none", "bridge", "default", "private", "container", "ns", "pasta", "slirp4netns"}, n.Name) {
		t.fail([]string{"networks", key}, "%s is a mode for Podman, so a service can have no other network beside it: use network_mode, or another name", n.Name)
	}
	f := t.newFile(name, "networks", key)
	f.set("name", "NetworkName", n.Name)
	if !n.External {
		defineNetwork(f, n)
		return name
	}
	f.add("external", composefile.Section+"."+composefile.ExternalKey, "true")
	if n.Driver == "overlay" { // see spreadNetworks
		f.add("external", "Driver", n.Driver)
	} else {
		f.add("external", composefile.Section+"."+composefile.IsolateKey, "true")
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
		p.HostIP = cmp.Or(p.HostIP, s.defaultHostIP())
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
		if addr.IsLoopback() && !s.isServed() {
			local[addr.String()+" port "+p.Published] = true
		}
	}
	for _, port := range slices.Sorted(maps.Keys(local)) {
		s.note("ports", "no client outside the cluster reaches %s: for HTTPS from the cluster, add Host to x-fleet", port)
	}
}
