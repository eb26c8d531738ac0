package network

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
)

// document is a JSON document. Its methods return errors with line numbers.
type document []byte

func (d document) decode(to any) error {
	err := json.Unmarshal(d, to)
	if e, ok := errors.AsType[*json.SyntaxError](err); ok {
		return errorAt(d.lineAt(int(e.Offset)), "invalid JSON: %v", err)
	}
	if e, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return errorAt(d.lineAt(int(e.Offset)), "%s has the wrong type %s", cmp.Or(e.Field, "the document"), e.Value)
	}
	if err != nil {
		return errorAt(0, "invalid JSON: %v", err)
	}
	return nil
}

func (d document) lineAt(offset int) int {
	return 1 + bytes.Count(d[:min(offset, len(d))], []byte("\n"))
}

// lineOf returns the first line that contains a string, or 0.
func (d document) lineOf(s string) int {
	quoted, err := json.Marshal(s)
	if err != nil {
		return 0
	}
	offset := bytes.Index(d, quoted)
	if offset < 0 {
		return 0
	}
	return d.lineAt(offset)
}

// addr parses an address. The error contains the name of the field.
func (d document) addr(field, text string) (netip.Addr, error) {
	a, ok := parseAddr(text)
	if !ok {
		return a, errorAt(d.lineOf(text), "invalid %s %q", field, text)
	}
	return a, nil
}

func (d document) nameServers(list []string) ([]netip.Addr, error) {
	var addrs []netip.Addr
	for _, text := range list {
		a, err := d.addr("name server", text)
		if err != nil {
			return nil, err
		}
		addrs = append(addrs, a)
	}
	return addrs, nil
}

// prefix parses an address with its prefix length, or with a netmask if bits is 0.
func (d document) prefix(address string, bits int, mask string) (netip.Prefix, error) {
	a, err := d.addr("address", address)
	if err != nil {
		return netip.Prefix{}, err
	}
	if bits == 0 {
		ok := false
		if bits, ok = parseMask(mask, a); !ok || mask == "" {
			return netip.Prefix{}, errorAt(d.lineOf(address), "invalid netmask %q of %s", mask, address)
		}
	}
	p := netip.PrefixFrom(a, bits)
	if !p.IsValid() {
		return p, errorAt(d.lineOf(address), "invalid prefix length of %s/%d", address, bits)
	}
	return p, nil
}

type packetAddress struct {
	Address string `json:"address"`
	CIDR    int    `json:"cidr"`
	Netmask string `json:"netmask"`
	Gateway string `json:"gateway"`
	Public  bool   `json:"public"`
}

// parsePacket reads the object "network" of Packet's metadata. It returns the interfaces, and one
// bond of all interfaces. The bond has all addresses.
func parsePacket(data []byte) ([]*link, error) {
	d := document(data)
	var network struct {
		Interfaces []struct {
			Name string `json:"name"`
			MAC  string `json:"mac"`
		} `json:"interfaces"`
		Addresses []packetAddress `json:"addresses"`
		DNS       []string        `json:"dns"`
	}
	if err := d.decode(&network); err != nil {
		return nil, err
	}
	if len(network.Interfaces) == 0 {
		return nil, errorAt(0, "the metadata names no network interface")
	}
	b := &link{kind: bond, name: "bond0", fixedOrder: true, bond: []bondOption{
		{"DownDelaySec", ".2", "downdelay=200"},
		{"LACPTransmitRate", "fast", "lacp_rate=fast"},
		{"MIIMonitorSec", ".2", "miimon=200"},
		{"Mode", "802.3ad", "mode=802.3ad"},
		{"UpDelaySec", ".2", "updelay=200"},
	}}
	links := []*link{b}
	for i, f := range network.Interfaces {
		mac, ok := parseMAC(f.MAC)
		if !ok {
			return nil, errorAt(d.lineOf(f.MAC), "invalid mac %q of interface %q", f.MAC, f.Name)
		}
		if i == 0 {
			b.mac = mac
		}
		l := &link{name: f.Name, line: d.lineOf(f.Name), order: i, fixedOrder: true, uppers: []*link{b}}
		if f.Name == "" {
			l.mac = mac // last resort for matching: a bond changes the MACs of its slaves
		}
		links = append(links, l)
	}
	for _, a := range network.Addresses {
		p, err := d.prefix(a.Address, a.CIDR, a.Netmask)
		if err != nil {
			return nil, err
		}
		b.addresses = append(b.addresses, p)
		if a.Gateway == "" {
			continue
		}
		gateway, err := d.addr("gateway", a.Gateway)
		if err != nil {
			return nil, err
		}
		switch {
		case a.Public:
			b.routes = append(b.routes, defaultRoute(gateway))
		case gateway.Is4(): // route to the customer's other machines
			b.routes = append(b.routes, route{netip.MustParsePrefix("10.0.0.0/8"), gateway})
		}
	}
	var err error
	if b.dns, err = d.nameServers(network.DNS); err == nil && len(b.dns) == 0 {
		b.dns = []netip.Addr{netip.MustParseAddr("8.8.8.8"), netip.MustParseAddr("8.8.4.4")}
	}
	return links, err
}

type dropletInterface struct {
	MAC    string          `json:"mac"`
	IPv4   *dropletAddress `json:"ipv4"`
	IPv6   *dropletAddress `json:"ipv6"`
	Anchor *dropletAddress `json:"anchor_ipv4"`
}

type dropletAddress struct {
	Address string `json:"ip_address"`
	Netmask string `json:"netmask"` // of IPv4
	CIDR    int    `json:"cidr"`    // of IPv6
	Gateway string `json:"gateway"`
}

// parseDigitalOcean reads the document metadata/v1.json. Interfaces are identified by their
// hardware addresses. Only public interfaces get default routes and name servers.
func parseDigitalOcean(data []byte) ([]*link, error) {
	d := document(data)
	var droplet struct {
		Interfaces struct {
			Public  []dropletInterface `json:"public"`
			Private []dropletInterface `json:"private"`
		} `json:"interfaces"`
		DNS struct {
			Nameservers []string `json:"nameservers"`
		} `json:"dns"`
	}
	if err := d.decode(&droplet); err != nil {
		return nil, err
	}
	dns, err := d.nameServers(droplet.DNS.Nameservers)
	if err != nil {
		return nil, err
	}
	var links []*link
	for _, f := range droplet.Interfaces.Public {
		l, err := f.link(d)
		if err != nil {
			return nil, err
		}
		l.dns = dns
		for _, a := range []*dropletAddress{f.IPv4, f.IPv6} {
			if a == nil || a.Gateway == "" {
				continue
			}
			gateway, err := d.addr("gateway", a.Gateway)
			if err != nil {
				return nil, err
			}
			l.routes = append(l.routes, defaultRoute(gateway))
		}
		links = append(links, l)
	}
	for _, f := range droplet.Interfaces.Private {
		l, err := f.link(d)
		if err != nil {
			return nil, err
		}
		links = append(links, l)
	}
	if len(links) == 0 {
		return nil, errorAt(0, "the metadata names no network interface")
	}
	return links, nil
}

// link returns the interface with its addresses, without routes.
func (f dropletInterface) link(d document) (*link, error) {
	mac, ok := parseMAC(f.MAC)
	if !ok {
		return nil, errorAt(d.lineOf(f.MAC), "invalid mac %q of an interface", f.MAC)
	}
	l := &link{mac: mac, line: d.lineOf(f.MAC)}
	for _, a := range []*dropletAddress{f.IPv4, f.IPv6, f.Anchor} {
		if a == nil {
			continue
		}
		p, err := d.prefix(a.Address, a.CIDR, a.Netmask)
		if err != nil {
			return nil, err
		}
		l.addresses = append(l.addresses, p)
	}
	return l, nil
}

// guestinfo maps VMware guestinfo keys to values.
type guestinfo map[string]guestValue

type guestValue struct {
	line int
	text string
}

// list returns the values of PREFIX0, PREFIX1 and so on, up to the first missing index.
func (g guestinfo) list(prefix string) []guestValue {
	var values []guestValue
	for {
		v, ok := g[fmt.Sprint(prefix, len(values))]
		if !ok {
			return values
		}
		values = append(values, v)
	}
}

// parseVMware reads a JSON object of guestinfo values. The first interface without any
// configuration ends the list of interfaces.
func parseVMware(data []byte) ([]*link, error) {
	d := document(data)
	var texts map[string]string
	if err := d.decode(&texts); err != nil {
		return nil, err
	}
	g := make(guestinfo, len(texts))
	for key, text := range texts {
		if text != "" {
			g[key] = guestValue{d.lineOf(key), text}
		}
	}
	var dns []netip.Addr
	for _, v := range g.list("dns.server.") {
		a, ok := parseAddr(v.text)
		if !ok {
			return nil, errorAt(v.line, "invalid name server %q", v.text)
		}
		dns = append(dns, a)
	}
	var domains []string
	for _, v := range g.list("dns.domain.") {
		domains = append(domains, v.text)
	}
	var links []*link
	for i := 0; ; i++ {
		l, err := g.link(fmt.Sprintf("interface.%d.", i))
		if err != nil || l == nil {
			return links, err
		}
		if !l.dhcp {
			l.dns, l.domains = dns, domains
		}
		links = append(links, l)
	}
}

// link reads the interface whose keys begin with prefix. It returns nil if the
// interface has no configuration.
func (g guestinfo) link(prefix string) (*link, error) {
	l := &link{name: g[prefix+"name"].text}
	if mac := g[prefix+"mac"]; mac.text != "" {
		ok := false
		if l.mac, ok = parseMAC(mac.text); !ok {
			return nil, errorAt(mac.line, "invalid mac %q", mac.text)
		}
	}
	l.line = max(g[prefix+"name"].line, g[prefix+"mac"].line)
	switch dhcp := g[prefix+"dhcp"]; dhcp.text {
	case "yes":
		l.dhcp = true
	case "no", "":
	default:
		return nil, errorAt(dhcp.line, "invalid DHCP option: %q", dhcp.text)
	}
	if role := g[prefix+"role"]; role.text != "" && role.text != "public" && role.text != "private" {
		return nil, errorAt(role.line, "unrecognized role: %q", role.text)
	}
	for i := 0; ; i++ {
		v, ok := g[fmt.Sprintf("%sip.%d.address", prefix, i)]
		if !ok {
			break
		}
		p, err := netip.ParsePrefix(v.text)
		if err != nil {
			return nil, errorAt(v.line, "invalid address %q: want one like 10.0.0.7/24", v.text)
		}
		l.addresses = append(l.addresses, p)
		l.line = max(l.line, v.line)
	}
	if err := g.routes(l, prefix); err != nil {
		return nil, err
	}
	if !l.dhcp && len(l.addresses) == 0 && len(l.routes) == 0 {
		return nil, nil
	}
	if l.dhcp { // addresses and routes come from the DHCP server
		l.addresses, l.routes = nil, nil
	}
	return l, nil
}

func (g guestinfo) routes(l *link, prefix string) error {
	for i := 0; ; i++ {
		gateway, hasGateway := g[fmt.Sprintf("%sroute.%d.gateway", prefix, i)]
		destination, hasDestination := g[fmt.Sprintf("%sroute.%d.destination", prefix, i)]
		switch {
		case !hasGateway && !hasDestination:
			return nil
		case !hasDestination:
			return errorAt(gateway.line, "missing destination key")
		case !hasGateway:
			return errorAt(destination.line, "missing gateway key")
		}
		var r route
		ok := false
		if r.gateway, ok = parseAddr(gateway.text); !ok {
			return errorAt(gateway.line, "invalid gateway %q", gateway.text)
		}
		var err error
		if r.destination, err = netip.ParsePrefix(destination.text); err != nil {
			return errorAt(destination.line, "invalid destination %q: want one like 10.0.0.0/8", destination.text)
		}
		l.routes = append(l.routes, r)
	}
}
