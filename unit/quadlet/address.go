package quadlet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/bridge"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// This file gives a service of Compose the same address at each start, see package bridge. Load writes the address
// into the service, so a start by systemd has it, too. rules.go has the firewall rules of these networks.

// member is the place of a container on a bridge network.
type member struct {
	*bridge.Network
	ref       string      // in the Network= that Podman gets
	file      podman.Part // defines the network; empty for the overlay
	addresses []netip.Addr
	fixed     []netip.Addr // those that the file of the container states
	hasMAC    bool         // that file states a hardware address
}

func (r *Runner) addressBook() bridge.Book {
	return bridge.Book{Dir: filepath.Join(r.cfg.DataDir, addressesDir), Podman: bridge.ReadPodman("/")}
}

// joinBridges changes the parts from joinOverlay in place, and records the addresses in q. It returns further options
// for the container, whose commands must run as root also with Owner=.
func (r *Runner) joinBridges(ctx context.Context, q *quadlet, b podman.Bundle, parts []podman.Part, isRehearsal bool) ([]podman.Option, error) {
	if !parts[0].IsComposeService() {
		return nil, nil
	}
	override, err := r.overrideSettings()
	if err != nil {
		return nil, err
	}
	parts[0].Options = append(slices.Clone(parts[0].Options), override)
	if !isRehearsal {
		if err := r.removeOutdatedNetworks(ctx, b); err != nil {
			return nil, err
		}
	}
	r.addresses.Lock()
	defer r.addresses.Unlock()
	members, err := r.members(b)
	if err != nil {
		return nil, err
	}
	for _, m := range members {
		// A rehearsal comes before the stop of the previous version. That may be the last time to see its address.
		if !isRehearsal || m.AddressesOf(b.Parts[0].PodmanName()) != nil {
			if err := m.Save(); err != nil {
				return nil, fmt.Errorf("keep the address on the network %s: %w", m.Name, err)
			}
		}
		m.addTo(parts)
	}
	if err := r.defineBorrowedNetworks(b, parts, members); err != nil {
		return nil, err
	}
	q.Addresses = addressesOf(members)
	q.Outdated = r.outdatedNetworks(b)
	if isRehearsal {
		return nil, nil
	}
	if q.Addresses[podman.OverlayNetwork] != nil {
		if err := r.saveOverlayFile(); err != nil { // it has a new range
			return nil, err
		}
	}
	return r.installRules(q, b, members)
}

// defineBorrowedNetworks writes the subnets into the networks that a service has only for another container, as for
// Network=db.container. All units share the service that creates a network, and the last load writes it.
func (r *Runner) defineBorrowedNetworks(b podman.Bundle, parts []podman.Part, members []member) error {
	defined := slices.Clone(members)
	for _, p := range b.Parts[1:] {
		for _, a := range b.Attachments(p) {
			if !hasLocalFile(a) || slices.ContainsFunc(defined, func(m member) bool { return m.Name == a.Name }) {
				continue
			}
			network, err := r.addressBook().Open(definitionOf(a))
			if err != nil {
				return err
			}
			if network != nil {
				m := member{Network: network, file: a.File()}
				m.addSubnetsTo(parts)
				defined = append(defined, m)
			}
		}
	}
	return nil
}

// members returns the addresses that a service must have now. It writes nothing.
func (r *Runner) members(b podman.Bundle) (all []member, _ error) {
	main := b.Parts[0]
	book := r.addressBook()
	for _, a := range b.Attachments(main) {
		m := member{ref: a.Ref, file: a.File()}
		d := definitionOf(a)
		if a.Reach == podman.Overlay {
			m = member{ref: podman.OverlayNetwork}
			d = bridge.Definition{Name: podman.OverlayNetwork, NoIPAM: true} // only Overlay.Define creates it
		}
		hasFile := a.Reach == podman.Overlay || hasLocalFile(a)
		if !hasFile || slices.ContainsFunc(all, func(other member) bool { return other.Name == d.Name }) {
			continue
		}
		var err error
		if m.Network, err = book.Open(d); err != nil {
			return nil, err
		}
		if m.Network == nil {
			continue
		}
		for _, option := range a.Options {
			switch key, value, _ := strings.Cut(option, "="); key {
			case "ip", "ip6":
				m.fixed = append(m.fixed, parseAddresses(value)...)
			case "mac":
				m.hasMAC = true
			}
		}
		m.addresses, err = m.Assign(bridge.Request{
			Unit:       main.Name,
			Container:  main.PodmanName(),
			FormerName: formerName(main),
			Fixed:      m.fixed,
			Brief:      podman.IsTrue(main.Value(composefile.Section, "OneOff")),
		})
		if err != nil {
			return nil, err
		}
		all = append(all, m)
	}
	return all, nil
}

// formerName returns the name that a container in a slot has had as a stand-in, or "".
func formerName(main podman.Part) string {
	if twin.Original(main.Name) == main.Name {
		return ""
	}
	return twin.StandInContainer(main.PodmanName())
}

// hasLocalFile reports whether the unit has the file of a network of one machine.
func hasLocalFile(a podman.Attachment) bool {
	return a.Reach == podman.Local && a.File().Options != nil
}

func addressesOf(members []member) map[string][]netip.Addr {
	all := map[string][]netip.Addr{}
	for _, m := range members {
		all[m.Name] = m.addresses
	}
	return all
}

// deviceOption names the bridge of a network.
const deviceOption = "com.docker.network.bridge.name"

// addTo writes the addresses into the container's part, and the subnets into the network's.
func (m member) addTo(parts []podman.Part) {
	var more []string
	for _, addr := range m.addresses {
		switch {
		case slices.Contains(m.fixed, addr):
		case addr.Is4():
			more = append(more, "ip="+addr.String())
		default:
			more = append(more, "ip6="+addr.String())
		}
	}
	if !m.hasMAC && parts[0].All("", "--mac-address") == nil {
		more = append(more, "mac="+hardwareAddress(m.addresses[0]).String())
	}
	for i, o := range parts[0].Options {
		ref, options, _ := strings.Cut(o.Value, ":")
		isAttachment := o.Section == "Container" && o.Name == "Network"
		if isAttachment && ref == m.ref && more != nil {
			parts[0].Options[i].Value = ref + ":" + strings.TrimPrefix(options+","+strings.Join(more, ","), ",")
		}
	}
	m.addSubnetsTo(parts)
}

func (m member) addSubnetsTo(parts []podman.Part) {
	i := slices.IndexFunc(parts, func(p podman.Part) bool { return p.Name == m.file.Name })
	if i < 0 {
		return
	}
	p := &parts[i]
	p.Options = p.Without("Subnet", "--subnet")
	p.Options = p.Without("Gateway", "--gateway")
	p.Options = p.Without("IPRange", "--ip-range")
	for _, s := range m.Subnets {
		p.Options = p.With("Subnet", s.Prefix.String())
		p.Options = p.With("Gateway", s.Gateway.String())
		p.Options = p.With("IPRange", m.Dynamic(s).String())
	}
	if _, device := driverOptions(m.file); device == "" {
		p.Options = p.With("Options", deviceOption+"="+m.Device)
	}
}

// hardwareAddress is the same at each start. With a new one, the neighbours would send to the old one for half a minute.
func hardwareAddress(addr netip.Addr) net.HardwareAddr {
	const locallyAdministered = 0x02
	bytes := addr.As16()
	return append(net.HardwareAddr{locallyAdministered, 0x53}, bytes[12:]...)
}

// definitionOf reads the file of a network. It skips invalid values, which Podman reports.
func definitionOf(a podman.Attachment) bridge.Definition {
	p := a.File()
	flags := podman.Words(p.All("PodmanArgs")...)
	d := bridge.Definition{
		Name:     a.Name,
		Driver:   strings.TrimPrefix(p.Get("Driver"), "bridge"),
		IPv6:     podman.IsTrue(p.Get("IPv6")) || slices.Contains(flags, "--ipv6"),
		Internal: podman.IsTrue(p.Get("Internal")) || slices.Contains(flags, "--internal"),
		NoDNS:    podman.IsTrue(p.Get("DisableDNS")) || slices.Contains(flags, "--disable-dns"),
		NoIPAM:   p.Get("IPAMDriver") == "none" || p.Get("IPAMDriver") == "dhcp",
	}
	d.Options, d.Device = driverOptions(p)
	gateways := parseAddresses(p.All("Gateway", "--gateway")...)
	ranges := p.All("IPRange", "--ip-range")
	for i, text := range p.All("Subnet", "--subnet") {
		prefix, err := netip.ParsePrefix(text)
		if err != nil {
			d.NoIPAM = true
			continue
		}
		s := bridge.Subnet{Prefix: prefix.Masked()}
		if i < len(gateways) {
			s.Gateway = gateways[i]
		}
		if i < len(ranges) {
			s.Range = bridge.ParseRange(ranges[i])
		}
		d.Subnets = append(d.Subnets, s)
	}
	isBare := !slices.ContainsFunc(p.Options, func(o podman.Option) bool { return o.Section == "Network" && o.Name != "NetworkName" })
	d.Any = isBare && podman.IsTrue(p.Value(composefile.Section, composefile.ExternalKey))
	return d
}

// driverOptions returns the options of a network as Podman stores them, and the name of its device.
func driverOptions(network podman.Part) (options map[string]string, device string) {
	options = map[string]string{}
	for _, option := range podman.Words(network.All("Options", "--opt", "-o")...) {
		switch name, value, _ := strings.Cut(option, "="); name {
		case deviceOption, "parent":
			device = value
		case "com.docker.network.driver.mtu":
			options["mtu"] = value
		default:
			options[name] = value
		}
	}
	for _, name := range network.All("InterfaceName", "--interface-name") {
		device = name
	}
	return options, device
}

func parseAddresses(texts ...string) (all []netip.Addr) {
	for _, text := range texts {
		if addr, err := netip.ParseAddr(text); err == nil {
			all = append(all, addr)
		}
	}
	return all
}

// outdatedNetworks returns the networks of a service that Podman has with another definition.
func (r *Runner) outdatedNetworks(b podman.Bundle) (names []string) {
	book := r.addressBook()
	for _, a := range b.Attachments(b.Parts[0]) {
		if hasLocalFile(a) && book.Differs(definitionOf(a)) {
			names = append(names, a.Name)
		}
	}
	return names
}

// removeOutdatedNetworks lets the start create such networks anew. A network with running containers stays as it is.
func (r *Runner) removeOutdatedNetworks(ctx context.Context, b podman.Bundle) error {
	for _, name := range r.outdatedNetworks(b) {
		err := r.podman.do(ctx, "users of the network "+name, func(ctx context.Context) error {
			out, err := command.Output(ctx, podmanhost.Timeout, "podman", "ps", "--quiet", "--filter=network="+name)
			if err == nil && len(out) > 0 {
				return errNetworkInUse
			}
			return err
		})
		if err == nil {
			err = r.addressBook().Podman.Remove(name)
		}
		if err != nil && !errors.Is(err, errNetworkInUse) {
			return fmt.Errorf("change the network %s: %w", name, err)
		}
	}
	return nil
}

var errNetworkInUse = errors.New("the network is in use")

// hasItsAddresses reports whether the loaded services of a unit still fit the networks of the machine.
func (r *Runner) hasItsAddresses(u unit.Unit, q *quadlet) bool {
	if q.Addresses == nil {
		return true
	}
	u, err := q.Slot.fill(u)
	if err != nil {
		return false
	}
	r.addresses.Lock()
	defer r.addresses.Unlock()
	b := unpack(u).Bundle
	members, err := r.members(b)
	switch {
	case err != nil, q.Outdated != nil, r.outdatedNetworks(b) != nil:
		return false
	case len(members) > 0 && q.LacksNft != (nftProgram() == ""):
		return false
	}
	return maps.EqualFunc(q.Addresses, addressesOf(members), slices.Equal)
}

// warnAboutNetworks adds to the state of a service whose networks are not as its files say.
func (q *quadlet) warnAboutNetworks(s *unit.State) {
	switch {
	case s.Warning != "":
	case q.Outdated != nil:
		s.WarningCode = code.UnitOldNetwork
		s.Warning = "the network " + q.Outdated[0] + " still has other settings than its file, because containers were running on it"
	case q.LacksNft:
		s.WarningCode = code.UnitNoRules
		s.Warning = "the machine lacks the program nft, so other projects can reach the container, and 127.0.0.11 does not answer in it"
	}
}

// sweepNetworks drops the addresses and rules that no unit needs. The next call repeats a step that has failed.
// The caller must hold r.files.
func (r *Runner) sweepNetworks(ctx context.Context) {
	r.addresses.Lock()
	idle, _ := r.addressBook().Sweep(time.Now(), func(name, network string) bool {
		if network == "" { // a slot needs its private address only for a stand-in
			return r.quadlet(r.privateUser(name)) != nil
		}
		q := cmp.Or(r.quadlet(name), r.inPlace(name))
		if q == nil {
			return false
		}
		return q.Addresses == nil || q.Addresses[network] != nil // a service of an earlier release has none
	})
	r.addresses.Unlock()
	for _, network := range idle {
		r.removeRules(ctx, network)
	}
}

// privateUser returns the unit that has the private address of a place.
func (r *Runner) privateUser(place string) string {
	if name := twin.Original(place); name != place {
		return twin.StandIn(name)
	}
	return place
}
