package quadlet

import (
	"net"
	"net/netip"
	"slices"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// This file carries out PrivatePorts=. On a machine with a public address, Podman gets these ports with other
// addresses. So they are closed from the first moment, and no firewall rule has to stay in place.

// innerAddresses returns the addresses at which the machine publishes the PrivatePorts of a unit. It returns nil if
// the ports stay as they are written.
func (r *Runner) innerAddresses(u unit.Unit) ([]netip.Addr, error) {
	if options, _, _ := unit.ParseOptions(u.Name, u.File); options.PrivatePorts == nil { // an invalid file has none
		return nil, nil
	}
	links, err := net.InterfaceAddrs()
	if err != nil {
		return nil, err
	}
	var all []netip.Addr
	for _, link := range links {
		if prefix, err := netip.ParsePrefix(link.String()); err == nil {
			all = append(all, prefix.Addr())
		}
	}
	return chooseInner(r.cfg.Address, all), nil
}

// chooseInner is innerAddresses for a machine with the given address in the cluster, and on its interfaces.
func chooseInner(inCluster netip.Addr, all []netip.Addr) []netip.Addr {
	if !sockets.IsPublic(inCluster) && !slices.ContainsFunc(all, sockets.IsPublic) {
		return nil
	}
	inner := []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1})}
	if !sockets.IsPublic(inCluster) && inCluster.IsGlobalUnicast() && slices.Contains(all, inCluster) {
		inner = append(inner, inCluster)
	}
	return inner
}

// publishesAsBefore reports whether the loaded services of a unit still fit the addresses of the machine.
func (r *Runner) publishesAsBefore(u unit.Unit, q *quadlet) bool {
	inner, err := r.innerAddresses(u)
	return err == nil && slices.Equal(inner, q.PublishedAt)
}

// publishAt returns the options of the main part of a unit, with its PrivatePorts at the given addresses.
func publishAt(addresses []netip.Addr, u unit.Unit, b podman.Bundle, main podman.Part) []podman.Option {
	if addresses == nil {
		return main.Options
	}
	options, _, _ := unit.ParseOptions(u.Name, u.File) // innerAddresses has found ports
	name := unit.Name(u.Name)
	var values []string
	for _, text := range main.Published() {
		values = append(values, rewritePublished(name.Expand(text), text, options.PrivatePorts, addresses)...)
	}
	// PublishPort= replaces the hostPort that the YAML gives to the same port of a container.
	kube, _ := b.Kube(main) // Podman reports errors
	for _, text := range kube.Ports {
		isReplaced := slices.ContainsFunc(main.Published(), func(other string) bool {
			return podman.ParsePublish(other).Container == podman.ParsePublish(text).Container
		})
		if moved := rewritePublished(text, text, options.PrivatePorts, addresses); !isReplaced && !slices.Equal(moved, []string{text}) {
			values = append(values, moved...)
		}
	}
	return main.WithPublished(values)
}

// rewritePublished returns the values that replace one of PublishPort=. It splits a range that is private in part.
func rewritePublished(expanded, written string, private []unit.ContainerPort, addresses []netip.Addr) (values []string) {
	p := podman.ParsePublish(expanded)
	isPrivate := func(m podman.Mapping) bool {
		port := unit.Port{Number: m.Container, UDP: p.Protocol == "udp"}
		return slices.Contains(private, unit.ContainerPort{Port: port, Published: netip.AddrPortFrom(netip.IPv4Unspecified(), m.Host)})
	}
	all := p.Mappings()
	if p.Address != "" || !slices.ContainsFunc(all, isPrivate) {
		return []string{written}
	}
	for rest := all; len(rest) > 0; {
		n := 1
		for n < len(rest) && isPrivate(rest[n]) == isPrivate(rest[0]) {
			n++
		}
		part := podman.ParsePublish(written) // it may have a variable
		if n < len(all) {
			part = p.Only(rest[:n])
		}
		if isPrivate(rest[0]) {
			values = append(values, atEach(addresses, part)...)
		} else {
			values = append(values, part.String())
		}
		rest = rest[n:]
	}
	return values
}

func atEach(addresses []netip.Addr, p podman.Publish) (values []string) {
	for _, addr := range addresses {
		p.Address = addr.String()
		if addr.Is6() {
			p.Address = "[" + p.Address + "]"
		}
		values = append(values, p.String())
	}
	return values
}
