package unit

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/strakeproject/strake/unit/internal/podman"
)

// ContainerPort is a port that the files of a container or pod publish or expose.
type ContainerPort struct {
	// Port is the port inside the container.
	Port Port
	// Published is the port on the machine. Its address is 0.0.0.0 for all addresses, and its port is 0 if
	// Podman chooses one. It is the zero value for ExposeHostPort=.
	Published netip.AddrPort `json:",omitzero"`
}

// IsPrivate reports whether clients outside the cluster have no way to the port.
func (p ContainerPort) IsPrivate() bool {
	return !p.Published.IsValid() || p.Published.Addr().IsLoopback()
}

// OnMachine returns the published port with its protocol.
func (p ContainerPort) OnMachine() Port { return Port{Number: p.Published.Port(), UDP: p.Port.UDP} }

// containerPorts returns Profile.Ports. It skips invalid values, which Podman reports.
func (r *optionReader) containerPorts(b podman.Bundle) (all []ContainerPort) {
	if !b.Parts[0].HasContainers() {
		return nil
	}
	for _, text := range publishedTexts(b) {
		all = append(all, parsePublished(r.expand(text))...)
	}
	isPublished := map[Port]bool{}
	for _, p := range all {
		isPublished[p.Port] = true
	}
	for _, part := range b.Parts {
		if part.Unit != string(r.name) {
			continue
		}
		for _, text := range part.All("ExposeHostPort", "--expose") {
			for _, port := range parsePortRange(r.expand(text)) {
				if !isPublished[port] {
					all = append(all, ContainerPort{Port: port})
				}
				isPublished[port] = true
			}
		}
	}
	return all
}

// publishedTexts returns the published ports of a unit in the syntax of PublishPort=.
func publishedTexts(b podman.Bundle) []string {
	kube, _ := b.Kube(b.Parts[0]) // Podman reports errors
	return append(b.Parts[0].Published(), kube.Ports...)
}

// parsePublished parses a value of PublishPort=.
func parsePublished(text string) (all []ContainerPort) {
	p := podman.ParsePublish(text)
	addr, err := netip.ParseAddr(strings.Trim(p.Address, "[]"))
	if err != nil {
		addr = netip.IPv4Unspecified()
	}
	for _, m := range p.Mappings() {
		all = append(all, ContainerPort{Port: Port{Number: m.Container, UDP: p.Protocol == "udp"}, Published: netip.AddrPortFrom(addr, m.Host)})
	}
	return all
}

// parsePortRange parses FIRST[-LAST][/PROTOCOL].
func parsePortRange(text string) (all []Port) {
	text, protocol, _ := strings.Cut(text, "/")
	for _, number := range podman.PortRange(text) {
		all = append(all, Port{Number: number, UDP: protocol == "udp"})
	}
	return all
}

// addRoute completes the target of a route, and reserves it.
func (r *optionReader) addRoute(o *Options, route Route) error {
	switch {
	case !r.name.RunsProcesses() && r.name.Suffix() != ".socket":
		return errors.New("works only in a .service, .socket, .container, .pod or .kube file")
	case r.name.IsTemplate() && r.hasOpenPorts(): // each instance is checked
		return nil
	}
	if first := slices.IndexFunc(o.Ports, func(p Port) bool { return !p.UDP }); route.Target == 0 && first >= 0 {
		route.Target = o.Ports[first].Number
	}
	var err error
	if r.canBePrivate() {
		err = r.findInContainer(o, &route)
	} else {
		err = r.findOnMachine(o, route)
	}
	switch {
	case err != nil:
		return err
	case r.takesOwnPort(o, route):
		return fmt.Errorf("takes port %d on all machines, so the unit must listen on another one", route.Port)
	case r.frontends[route.Frontend]:
		return errors.New("occurs twice")
	case r.frontends == nil:
		r.frontends = map[Frontend]bool{}
	}
	r.frontends[route.Frontend] = true
	o.Routes = append(o.Routes, route)
	if route.Target != 0 && !route.Private {
		o.Ports = appendNew(o.Ports, Port{Number: route.Target})
	}
	return nil
}

// canBePrivate reports whether the unit may get a private address.
func (r *optionReader) canBePrivate() bool {
	isContainer := r.name.Suffix() == ".container" || r.name.Suffix() == ".pod"
	return isContainer && !r.usesHostNetwork()
}

// findOnMachine checks a target that must be a port of the machine.
func (r *optionReader) findOnMachine(o *Options, route Route) error {
	isKnown := slices.Contains(o.Ports, Port{Number: route.Target})
	switch {
	case route.Target == 0 && (o.DynamicPorts == 0 || r.name.IsQuadlet()):
		return errors.New("needs the port of the unit on its machine: add Ports=, or PublishPort= with a port of the host")
	case !isKnown && r.name.IsQuadlet() && !r.usesHostNetwork():
		return fmt.Errorf("needs a published port as its target, but no PublishPort= has the host port %d", route.Target)
	case r.isOnLoopback(route.Target):
		return fmt.Errorf("needs port %d on all addresses: remove the address from PublishPort=", route.Target)
	}
	return nil
}

// findInContainer completes the route of a container or pod. Its target is private unless the machine has it
// on an address other than loopback.
func (r *optionReader) findInContainer(o *Options, route *Route) error {
	ports := r.containerFacts().tcpPorts
	switch {
	case route.Target != 0:
	case len(ports) == 1:
		route.Target = ports[0].Port.Number
	case route.Host == "":
		route.Target = route.Port
	default:
		return fmt.Errorf("needs the port on which the container listens: write %s:80 for port 80", route.Host+route.Path)
	}
	isOnMachine := slices.Contains(o.Ports, Port{Number: route.Target})
	if isOnMachine && !r.isOnLoopback(route.Target) {
		return nil
	}
	if route.Addr.Is6() {
		return errors.New("needs a published port as its target, because private ports have only IPv4")
	}
	route.Private = true
	return nil
}

// takesOwnPort reports whether a port on all machines would take the clients of a port of the unit.
func (r *optionReader) takesOwnPort(o *Options, route Route) bool {
	if route.Host != "" || route.Addr.IsValid() {
		return false
	}
	isOnMachine := slices.Contains(o.Ports, Port{Number: route.Port})
	if route.Private {
		return isOnMachine && !r.isOnLoopback(route.Port)
	}
	return isOnMachine || route.Port == route.Target
}

// hasOpenPorts reports whether the ports of a template depend on the instance.
func (r *optionReader) hasOpenPorts() bool {
	main := r.bundle().Parts[0]
	ports := slices.Concat(texts(r.values([]string{"Ports"})), main.All("PublishPort"), r.file.Values("Socket", "ListenStream"))
	if ports == nil {
		ports = main.All("ExposeHostPort")
	}
	return strings.Contains(strings.Join(ports, ""), "%")
}

func (r *optionReader) usesHostNetwork() bool { return r.containerFacts().usesHostNetwork }

// containerFacts is what each route asks of its container.
type containerFacts struct {
	usesHostNetwork bool
	tcpPorts        []ContainerPort
}

func (r *optionReader) containerFacts() containerFacts {
	if r.container == nil {
		b := r.bundle()
		r.container = &containerFacts{
			usesHostNetwork: slices.Contains(podman.Words(b.Parts[0].All("Network", "--network", "--net")...), "host"),
			tcpPorts:        slices.DeleteFunc(r.containerPorts(b), func(p ContainerPort) bool { return p.Port.UDP }),
		}
	}
	return *r.container
}

// isOnLoopback reports whether only the machine itself can reach a published port.
func (r *optionReader) isOnLoopback(port uint16) (only bool) {
	for _, text := range r.bundle().Parts[0].All("PublishPort") {
		host, _, _ := cutLast(r.expand(text), ":")
		if a, err := netip.ParseAddrPort(host); err == nil && a.Port() == port && a.Addr().IsLoopback() {
			only = true
		} else if a.Port() == port || portNumber(host) == port {
			return false
		}
	}
	return only
}
