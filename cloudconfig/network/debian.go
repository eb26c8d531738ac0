package network

import (
	"bytes"
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// The format is documented in interfaces(5) of ifupdown.

// stanza is an "iface" line and the options below it. An "auto" line also starts a stanza, which
// the parser ignores: stanza.words is nil.
type stanza struct {
	line    int
	words   []string // interface, address family, method
	options []option
}

type option struct {
	line   int
	name   string
	values []string
}

// first returns the first value, or "".
func (o option) first() string {
	if len(o.values) == 0 {
		return ""
	}
	return o.values[0]
}

func parseStanzas(data []byte) ([]stanza, error) {
	var list []stanza
	for _, l := range joinLines(data) {
		words := strings.Fields(l.text)
		if len(words) == 0 || strings.HasPrefix(words[0], "#") {
			continue
		}
		switch first := words[0]; {
		case first == "auto":
			list = append(list, stanza{line: l.number})
		case first == "iface":
			if len(words) != 4 {
				return nil, errorAt(l.number, "incorrect number of attributes")
			}
			list = append(list, stanza{line: l.number, words: words[1:]})
		case first == "mapping" || strings.HasPrefix(first, "allow-"):
			return nil, errorAt(l.number, "unknown stanza %q", first)
		case len(list) == 0:
			return nil, errorAt(l.number, "missing stanza start %q", first)
		default:
			s := &list[len(list)-1]
			s.options = append(s.options, option{l.number, first, words[1:]})
		}
	}
	return list, nil
}

type numberedLine struct {
	number int
	text   string
}

// joinLines splits a text into lines. A backslash at the end of a line joins it with the
// next one.
func joinLines(data []byte) []numberedLine {
	var list []numberedLine
	joined := false
	number := 0
	for raw := range bytes.Lines(data) {
		number++
		line, more := strings.CutSuffix(strings.TrimRight(string(raw), "\r\n"), `\`)
		if joined {
			list[len(list)-1].text += line
		} else {
			list = append(list, numberedLine{number, line})
		}
		joined = more
	}
	return list
}

// debianParser collects the interfaces of a file.
type debianParser struct {
	links  map[string]*link // by name
	slaves []slave
}

// slave is an interface that belongs to a bond.
type slave struct {
	line       int
	name, bond string
}

func parseDebian(data []byte) ([]*link, error) {
	stanzas, err := parseStanzas(data)
	if err != nil {
		return nil, err
	}
	p := debianParser{links: make(map[string]*link)}
	for _, s := range stanzas {
		if s.words == nil {
			continue
		}
		if err := p.iface(s); err != nil {
			return nil, err
		}
	}
	if err := p.connect(); err != nil {
		return nil, err
	}
	return slices.Collect(maps.Values(p.links)), nil
}

// iface parses an iface stanza. An interface may have several stanzas, usually one for IPv4 and
// one for IPv6.
func (p *debianParser) iface(s stanza) error {
	name, method := s.words[0], s.words[2]
	switch method {
	case "static", "dhcp", "manual":
	case "loopback":
		return nil
	default:
		return errorAt(s.line, "invalid config method %q", method)
	}
	l := p.link(name, s.line)
	if err := p.setKind(l, s); err != nil {
		return err
	}
	l.dhcp = l.dhcp || method == "dhcp"
	if method == "static" {
		if err := l.staticAddress(s); err != nil {
			return err
		}
	}
	for _, o := range s.options {
		if err := l.option(o); err != nil {
			return err
		}
	}
	return nil
}

// link returns the interface with this name. If it does not exist, link creates a physical
// interface.
func (p *debianParser) link(name string, line int) *link {
	l := p.links[name]
	if l == nil {
		l = &link{name: name, line: line}
		p.links[name] = l
	}
	return l
}

// setKind detects bonds and VLANs by their options and names.
func (p *debianParser) setKind(l *link, s stanza) error {
	for _, o := range s.options {
		switch o.name {
		case "vlan_raw_device", "vlan-raw-device":
			l.kind, l.vlanRaw = vlan, o.first()
		case "bond-slaves", "bond_slaves", "slaves":
			l.kind = bond
			for _, name := range o.values {
				if name != "none" {
					p.slaves = append(p.slaves, slave{o.line, name, l.name})
				}
			}
		case "bond-master", "bond_master":
			p.slaves = append(p.slaves, slave{o.line, l.name, o.first()})
		}
	}
	// A VLAN is called eth0.7, or vlan7 with the option vlan_raw_device.
	raw, number, dotted := strings.Cut(l.name, ".")
	if !dotted && l.kind != vlan {
		return nil
	}
	if dotted {
		l.kind, l.vlanRaw = vlan, cmp.Or(l.vlanRaw, raw)
	} else {
		number = strings.TrimPrefix(l.name, "vlan")
	}
	const maxID = 4094
	id, err := strconv.ParseUint(number, 10, 12)
	if err != nil || id > maxID || l.vlanRaw == "" {
		return errorAt(s.line, "malformed vlan name %q", l.name)
	}
	l.vlanID = int(id)
	return nil
}

// connect records in link.uppers which bonds and VLANs use each interface. It also creates the
// interfaces that are mentioned but have no stanza.
func (p *debianParser) connect() error {
	for _, s := range p.slaves {
		l, master := p.link(s.name, s.line), p.link(s.bond, s.line)
		if master.kind == vlan {
			return errorAt(s.line, "%q is a VLAN and cannot have slaves", s.bond)
		}
		master.kind = bond
		if !slices.Contains(l.uppers, master) {
			l.uppers = append(l.uppers, master)
		}
	}
	var vlans []*link
	for _, l := range p.links {
		if l.kind == vlan {
			vlans = append(vlans, l)
		}
	}
	for _, l := range vlans {
		raw := p.link(l.vlanRaw, l.line)
		raw.uppers = append(raw.uppers, l)
	}
	for _, l := range p.links {
		slices.SortFunc(l.uppers, func(a, b *link) int { return strings.Compare(a.name, b.name) })
		if l.kind == physical { // hwaddress sets a new address, it does not identify the interface
			l.setMAC, l.mac = l.mac, ""
		}
	}
	return nil
}

// staticAddress reads the address of a static stanza.
func (l *link) staticAddress(s stanza) error {
	invalid := func(line int, reason string) error {
		return errorAt(line, "malformed static network config for %q: %s", l.name, reason)
	}
	var address, mask option
	for _, o := range s.options {
		switch o.name {
		case "address":
			address = o
		case "netmask":
			mask = o
		}
	}
	if address.first() == "" {
		return invalid(s.line, "missing address")
	}
	if prefix, err := netip.ParsePrefix(address.first()); err == nil {
		l.addresses = append(l.addresses, prefix)
		return nil
	}
	addr, ok := parseAddr(address.first())
	if !ok {
		return invalid(address.line, "invalid address "+strconv.Quote(address.first()))
	}
	if mask.first() == "" {
		return invalid(s.line, "missing netmask")
	}
	bits, ok := parseMask(mask.first(), addr)
	if !ok {
		return invalid(mask.line, "invalid netmask "+strconv.Quote(mask.first()))
	}
	l.addresses = append(l.addresses, netip.PrefixFrom(addr, bits))
	return nil
}

// option reads an option that is allowed in every iface stanza.
func (l *link) option(o option) error {
	switch o.name {
	case "gateway":
		addr, ok := parseAddr(o.first())
		if !ok {
			return errorAt(o.line, "invalid gateway %q", o.first())
		}
		l.routes = append(l.routes, defaultRoute(addr))
	case "dns-nameservers":
		for _, text := range o.values {
			addr, err := netip.ParseAddr(text)
			if err != nil {
				return errorAt(o.line, "invalid name server %q", text)
			}
			l.dns = append(l.dns, addr)
		}
	case "dns-search":
		l.domains = append(l.domains, o.values...)
	case "hwaddress": // "ether MAC" or only the MAC
		mac, ok := "", false
		if len(o.values) > 0 {
			mac, ok = parseMAC(o.values[len(o.values)-1])
		}
		if !ok {
			return errorAt(o.line, "invalid hwaddress %q", strings.Join(o.values, " "))
		}
		l.mac = mac
	case "mtu":
		if _, err := strconv.ParseUint(o.first(), 10, 31); err != nil {
			return errorAt(o.line, "invalid mtu %q", o.first())
		}
		l.mtu = o.first()
	case "post-up", "up":
		r, ok, err := parseRouteCommand(o)
		if err != nil {
			return err
		}
		if ok {
			l.routes = append(l.routes, r)
		}
	default:
		return l.bondOption(o)
	}
	return nil
}

// bondOption reads an option of a bond. It ignores other options.
func (l *link) bondOption(o option) error {
	name, ok := strings.CutPrefix(strings.Replace(o.name, "bond_", "bond-", 1), "bond-")
	if !ok {
		return nil
	}
	b, known, err := newBondOption(name, o.first())
	if err != nil {
		return errorAt(o.line, "%v", err)
	}
	if known {
		l.bond = slices.DeleteFunc(l.bond, func(old bondOption) bool { return old.networkd == b.networkd })
		l.bond = append(l.bond, b)
	}
	return nil
}

// parseRouteCommand parses the command "route add -net NET netmask MASK gw GATEWAY". It
// returns false for any other command.
func parseRouteCommand(o option) (r route, ok bool, err error) {
	words := o.values
	if len(words) < 2 || words[0] != "route" && words[0] != "/sbin/route" || words[1] != "add" {
		return r, false, nil
	}
	var destination, mask, gateway string
	for i := 2; i+1 < len(words); i++ {
		switch words[i] {
		case "-net":
			destination = words[i+1]
		case "netmask":
			mask = words[i+1]
		case "gw":
			gateway = words[i+1]
		}
	}
	if destination == "" || gateway == "" {
		return r, false, nil
	}
	if r.gateway, ok = parseAddr(gateway); !ok {
		return r, false, errorAt(o.line, "invalid gateway %q", gateway)
	}
	if r.destination, err = netip.ParsePrefix(destination); err == nil {
		return r, true, nil
	}
	addr, ok := parseAddr(destination)
	if !ok {
		return r, false, errorAt(o.line, "invalid network %q", destination)
	}
	bits, ok := parseMask(mask, addr)
	if !ok {
		return r, false, errorAt(o.line, "invalid netmask %q", mask)
	}
	r.destination = netip.PrefixFrom(addr, bits)
	return r, true, nil
}
