// Package network converts the network configuration of a platform into units for
// systemd-networkd.
//
//	setup, err := network.Convert(meta.Network.Format, meta.Network.Data)
//	plan, err := cloudconfig.NewPlan(config, root.FS(), cloudconfig.Options{Units: setup.Units})
//	err = setup.Prepare(ctx, logger)
//	err = cloudconfig.Apply(ctx, plan, cloudconfig.Machine{Root: "/", Units: manager})
//
// [Convert] does not change the machine. [Setup.Prepare] takes interfaces down and loads kernel
// modules, so that networkd can apply the new units. cloudconfig.Apply writes the units, and
// restarts networkd if a unit changed.
//
// # Formats
//
//   - [Debian]: the format of /etc/network/interfaces, as on an OpenStack config drive.
//     Supported are the stanzas auto and iface with the methods static, dhcp, manual
//     and loopback, for IPv4 and IPv6. Supported options: address, netmask, gateway,
//     dns-nameservers, dns-search, hwaddress, mtu and "post-up route add -net"; for a
//     VLAN vlan_raw_device; for a bond bond-slaves, bond-master, mode, miimon,
//     lacp-rate, downdelay, updelay and xmit-hash-policy. Other options are ignored.
//   - [Packet]: the object "network" in the metadata of Packet (Equinix Metal), in
//     JSON. All interfaces become one bond.
//   - [DigitalOcean]: the document metadata/v1.json. Only interfaces and dns are read.
//   - [VMware]: a JSON object with guestinfo keys and values, such as
//     "interface.0.ip.0.address": "10.0.0.7/24".
//
// # Unit names
//
// A unit is called DD-NAME.network or DD-NAME.netdev. NAME is the name of the interface, or its
// hardware address if the name is unknown. DD is a hexadecimal number that sorts the units. It is
// the number of levels of bonds and VLANs on top of the interface: for example, a bond has 00 and
// its slaves have 01.
package network

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/strakeproject/strake/cloudconfig"
)

// Setup is a network configuration for systemd-networkd. The zero value changes
// nothing.
type Setup struct {
	// Units are .netdev and .network units in /run.
	Units []cloudconfig.Unit
	// Down are the interfaces to take down before networkd restarts. Otherwise they
	// keep the addresses of the previous configuration.
	Down []string
	// Modules are the kernel modules for bonds and VLANs.
	Modules []Module
}

// Module is a kernel module with options for modprobe, such as "mode=4".
type Module struct {
	Name    string
	Options []string
}

// Format is a format of network configuration.
type Format string

// The formats that Convert supports.
const (
	Debian       Format = "debian"
	Packet       Format = "packet"
	VMware       Format = "vmware"
	DigitalOcean Format = "digitalocean"
)

// Formats returns all formats.
func Formats() []Format { return []Format{Debian, Packet, VMware, DigitalOcean} }

// ErrFormat is returned by Convert for an unknown format.
var ErrFormat = errors.New("network: unknown format")

// Error is an error in a network configuration.
type Error struct {
	Line   int // from 1; 0 if the error has no line
	Reason string
}

// Error returns line and reason.
func (e *Error) Error() string {
	if e.Line == 0 {
		return e.Reason
	}
	return fmt.Sprintf("line %d: %s", e.Line, e.Reason)
}

func errorAt(line int, format string, args ...any) error {
	return &Error{Line: line, Reason: fmt.Sprintf(format, args...)}
}

// Convert converts a network configuration. It returns an [*Error] if the
// configuration is invalid.
func Convert(format Format, data []byte) (*Setup, error) {
	var links []*link
	var err error
	switch format {
	case Debian:
		links, err = parseDebian(data)
	case Packet:
		links, err = parsePacket(data)
	case VMware:
		links, err = parseVMware(data)
	case DigitalOcean:
		links, err = parseDigitalOcean(data)
	default:
		return nil, fmt.Errorf("%w %q", ErrFormat, string(format))
	}
	if err != nil {
		return nil, err
	}
	return newSetup(links)
}

// Prepare takes down the interfaces in s.Down and loads the kernel modules in s.Modules. Call it
// right before systemd-networkd restarts, because the machine is offline until then. If an
// interface cannot be taken down, Prepare only logs the error.
func (s *Setup) Prepare(ctx context.Context, logger *slog.Logger) error {
	for _, name := range s.Down {
		if _, err := net.InterfaceByName(name); err != nil {
			continue // networkd will create it
		}
		logger.Info("Taking down interface " + name)
		if err := command(ctx, "ip", "link", "set", "dev", name, "down"); err != nil {
			logger.Error(err.Error())
		}
	}
	var errs []error
	for _, m := range s.Modules {
		logger.Info("Loading module " + m.Name)
		errs = append(errs, command(ctx, "modprobe", append([]string{m.Name}, m.Options...)...))
	}
	return errors.Join(errs...)
}

func command(ctx context.Context, name string, args ...string) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, bytes.TrimSpace(out))
	}
	return nil
}

// link is a network interface and its configuration. Each format is parsed into a list
// of links, from which newSetup writes the units.
type link struct {
	line int // line in the configuration, for errors
	kind linkKind
	name string // may be empty if mac is set
	// mac identifies a physical interface. A bond or VLAN gets it as its address.
	mac string

	dhcp      bool
	addresses []netip.Prefix
	routes    []route
	dns       []netip.Addr
	domains   []string
	setMAC    string // new hardware address of a physical interface
	mtu       string

	bond    []bondOption // of a bond
	vlanID  int          // of a VLAN
	vlanRaw string       // interface below a VLAN

	// uppers are the bonds and VLANs on top of this interface. The kernel calls them upper
	// devices.
	uppers []*link
	// order is the number that sorts the unit files, as in 01-eth0.network. Unless fixedOrder is
	// true, newSetup sets it to the number of bond and VLAN levels above this interface.
	order      int
	fixedOrder bool
}

type linkKind string

const (
	physical linkKind = ""
	bond     linkKind = "bond"
	vlan     linkKind = "vlan"
)

type route struct {
	destination netip.Prefix
	gateway     netip.Addr
}

func defaultRoute(gateway netip.Addr) route {
	destination := netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	if gateway.Is6() {
		destination = netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	}
	return route{destination, gateway}
}

// label returns the text that identifies the interface in unit names.
func (l *link) label() string { return cmp.Or(l.name, l.mac) }

// newSetup checks the links and returns a Setup with their units.
func newSetup(links []*link) (*Setup, error) {
	slices.SortStableFunc(links, func(a, b *link) int { return strings.Compare(a.label(), b.label()) })
	s := &Setup{}
	depths := make(depths)
	var bonds, vlans []*link
	for _, l := range links {
		if err := l.check(); err != nil {
			return nil, err
		}
		if !l.fixedOrder {
			var err error
			if l.order, err = depths.depth(l); err != nil {
				return nil, err
			}
		}
		if l.name != "" {
			s.Down = append(s.Down, l.name)
		}
		switch l.kind {
		case vlan:
			vlans = append(vlans, l)
		case bond:
			bonds = append(bonds, l)
		}
	}
	if len(vlans) > 0 {
		s.Modules = append(s.Modules, Module{Name: "8021q"})
	}
	if len(bonds) > 0 {
		// The kernel module takes only one set of options, so use the first bond's. Every bond also
		// gets its own options from its .netdev unit.
		m := Module{Name: "bonding"}
		for _, o := range bonds[0].bond {
			m.Options = append(m.Options, o.module)
		}
		slices.Sort(m.Options)
		s.Modules = append(s.Modules, m)
	}
	for _, l := range links {
		if l.kind != physical {
			s.Units = append(s.Units, l.unit(".netdev", l.netdev()))
		}
		s.Units = append(s.Units, l.unit(".network", l.network()))
	}
	return s, nil
}

// check returns an error for values that are not valid in a unit or in a unit name.
func (l *link) check() error {
	const maxName = 15 // limit of the kernel
	if l.name == "" && l.mac == "" {
		return errorAt(l.line, "an interface has neither name nor hardware address")
	}
	invalid := func(r rune) bool {
		return unicode.IsSpace(r) || !unicode.IsPrint(r) || r == '/' || r == ':' || r == '%'
	}
	if len(l.name) > maxName || l.name == "." || l.name == ".." || strings.ContainsFunc(l.name, invalid) {
		return errorAt(l.line, "invalid interface name %q", l.name)
	}
	for _, d := range l.domains {
		if d == "" || strings.ContainsFunc(d, func(r rune) bool { return unicode.IsSpace(r) || !unicode.IsPrint(r) }) {
			return errorAt(l.line, "invalid domain %q", d)
		}
	}
	return nil
}

// depths caches the results of the method depth.
type depths map[*link]int

// visiting marks a link whose depth is being computed, to find cycles.
const visiting = -1

// depth returns the number of levels on top of a link: 0 if it has no uppers.
func (d depths) depth(l *link) (int, error) {
	if depth, ok := d[l]; ok {
		if depth == visiting {
			return 0, errorAt(l.line, "interface %q depends on itself", l.name)
		}
		return depth, nil
	}
	d[l] = visiting
	depth := 0
	for _, upper := range l.uppers {
		n, err := d.depth(upper)
		if err != nil {
			return 0, err
		}
		depth = max(depth, n+1)
	}
	d[l] = depth
	return depth, nil
}

func (l *link) unit(suffix, content string) cloudconfig.Unit {
	return cloudconfig.Unit{
		Name:    fmt.Sprintf("%02x-%s%s", min(l.order, 0xff), l.label(), suffix),
		Runtime: true,
		Content: content,
	}
}

// unitText builds the text of a unit.
type unitText struct{ strings.Builder }

func (t *unitText) section(name string) {
	if t.Len() > 0 {
		t.WriteByte('\n')
	}
	t.WriteString("[" + name + "]\n")
}

// set adds a line unless the value is empty.
func (t *unitText) set(name, value string) {
	if value != "" {
		t.WriteString(name + "=" + value + "\n")
	}
}

// network returns the text of the .network unit, see systemd.network(5).
func (l *link) network() string {
	var t unitText
	t.section("Match")
	t.set("Name", l.name)
	if l.kind == physical {
		t.set("MACAddress", l.mac)
	}
	if l.setMAC != "" || l.mtu != "" {
		t.section("Link")
		t.set("MACAddress", l.setMAC)
		t.set("MTUBytes", l.mtu)
	}
	t.section("Network")
	for _, upper := range l.uppers {
		if upper.kind == bond {
			t.set("Bond", upper.name)
		} else {
			t.set("VLAN", upper.name)
		}
	}
	if l.dhcp {
		t.set("DHCP", "true")
	}
	t.set("Domains", strings.Join(l.domains, " "))
	for _, a := range l.dns {
		t.set("DNS", a.String())
	}
	for _, a := range l.addresses {
		t.section("Address")
		t.set("Address", a.String())
	}
	for _, r := range l.routes {
		t.section("Route")
		t.set("Destination", r.destination.String())
		t.set("Gateway", r.gateway.String())
	}
	return t.String()
}

// netdev returns the text of the .netdev unit of a bond or VLAN, see
// systemd.netdev(5).
func (l *link) netdev() string {
	var t unitText
	t.section("NetDev")
	t.set("Kind", string(l.kind))
	t.set("Name", l.name)
	t.set("MACAddress", l.mac)
	if l.kind == vlan {
		t.section("VLAN")
		t.set("Id", strconv.Itoa(l.vlanID))
		return t.String()
	}
	t.section("Bond")
	options := slices.Clone(l.bond)
	slices.SortFunc(options, func(a, b bondOption) int { return strings.Compare(a.networkd, b.networkd) })
	for _, o := range options {
		t.set(o.networkd, o.value)
	}
	return t.String()
}

// bondOption is an option of a bond, for networkd and for the kernel module.
type bondOption struct {
	networkd, value string // in the section [Bond]
	module          string // NAME=VALUE for modprobe
}

// newBondOption converts a Debian bonding option, named without "bond-": "miimon" for bond-miimon.
// It returns false for an unsupported option.
func newBondOption(name, value string) (o bondOption, known bool, err error) {
	switch name {
	case "mode":
		value, err = bondChoice(value, "balance-rr", "active-backup", "balance-xor", "broadcast", "802.3ad", "balance-tlb", "balance-alb")
		o = bondOption{"Mode", value, "mode=" + value}
	case "lacp-rate", "lacp_rate":
		value, err = bondChoice(value, "slow", "fast")
		o = bondOption{"LACPTransmitRate", value, "lacp_rate=" + value}
	case "xmit-hash-policy", "xmit_hash_policy":
		value, err = bondChoice(value, "layer2", "layer3+4", "layer2+3", "encap2+3", "encap3+4")
		o = bondOption{"TransmitHashPolicy", value, "xmit_hash_policy=" + value}
	case "miimon":
		o, err = bondDelay("MIIMonitorSec", name, value)
	case "downdelay":
		o, err = bondDelay("DownDelaySec", name, value)
	case "updelay":
		o, err = bondDelay("UpDelaySec", name, value)
	default:
		return o, false, nil
	}
	if err != nil {
		err = fmt.Errorf("invalid value %q of bond-%s", value, name)
	}
	return o, true, err
}

// bondDelay converts an option with a value in milliseconds.
func bondDelay(networkd, module, value string) (bondOption, error) {
	ms, err := strconv.ParseUint(value, 10, 31)
	n := strconv.FormatUint(ms, 10)
	return bondOption{networkd, n + "ms", module + "=" + n}, err
}

// bondChoice accepts one of the choices by name or by the number that the kernel uses.
// It returns the name.
func bondChoice(value string, choices ...string) (string, error) {
	if slices.Contains(choices, value) {
		return value, nil
	}
	n, err := strconv.ParseUint(value, 10, 8)
	if err == nil && int(n) < len(choices) {
		return choices[n], nil
	}
	return value, strconv.ErrRange
}

// parseAddr parses an address without a zone.
func parseAddr(text string) (netip.Addr, bool) {
	addr, err := netip.ParseAddr(text)
	return addr, err == nil && addr.Zone() == ""
}

// parseMAC parses an Ethernet address.
func parseMAC(text string) (string, bool) {
	mac, err := net.ParseMAC(text)
	if err != nil || len(mac) != 6 {
		return "", false
	}
	return mac.String(), true
}

// parseMask returns the prefix length of a netmask for addr. The text is a netmask such as
// 255.255.255.0, or already a prefix length such as 24.
func parseMask(text string, addr netip.Addr) (int, bool) {
	if n, err := strconv.ParseUint(text, 10, 8); err == nil && int(n) <= addr.BitLen() {
		return int(n), true
	}
	mask, err := netip.ParseAddr(text)
	if err != nil || mask.BitLen() != addr.BitLen() {
		return 0, false
	}
	length, bits := net.IPMask(mask.AsSlice()).Size()
	return length, bits > 0
}
