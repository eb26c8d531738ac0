package overlay

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"math/big"
	"net/netip"
	"reflect"
	"strings"
)

// NetworkConfig is the configuration that all hosts of the network share. An operator
// writes it as JSON to the key <prefix>/config. Only Network is required:
//
//	{"Network": "10.1.0.0/16", "SubnetLen": 24, "SubnetMin": "10.1.1.0",
//	 "SubnetMax": "10.1.255.0", "Backend": {"Type": "alloc"}}
//
// With "EnableIPv6": true and an "IPv6Network", each lease also includes an IPv6 subnet. It has the
// same position in IPv6Network as the IPv4 subnet has in Network: 10.1.46.0/24 includes
// fd00:1:0:2e::/64. So the IPv6 subnet needs no lease of its own, and cannot be taken twice.
type NetworkConfig struct {
	// Network is the address range of the network: IPv4, with host bits cleared.
	Network netip.Prefix
	// SubnetLen is the prefix length of the subnets. Default: 24. If the prefix length of
	// the network is greater than 22, the default is this length plus 2.
	SubnetLen int
	// SubnetMin and SubnetMax are the addresses of the first and the last subnet
	// that hosts can lease. Default: the second and the last subnet of the network.
	SubnetMin, SubnetMax netip.Addr
	// IPv6Network is the IPv6 range of the network, or zero without EnableIPv6.
	IPv6Network netip.Prefix
	// IPv6SubnetMin is the IPv6 subnet that belongs to SubnetMin. Its length is IPv6SubnetLen of
	// the JSON, by default 64.
	IPv6SubnetMin netip.Prefix
	// BackendType selects the backend, in lower case: "vxlan", "host-gw", "udp", "wireguard" or
	// "alloc". It is "udp" if the JSON has no Backend, and empty if the Backend has
	// no Type.
	BackendType string
	// BackendOptions is the Backend object of the JSON, or nil.
	BackendOptions json.RawMessage
	// PublicIP is not in the JSON. A Network sets it to Config.PublicIP, for its backend.
	PublicIP netip.Addr

	warning string // see Status.ConfigWarning
}

// Networks returns Network, followed by IPv6Network if IPv6 is enabled.
func (c *NetworkConfig) Networks() []netip.Prefix {
	if c.IPv6Network.IsValid() {
		return []netip.Prefix{c.Network, c.IPv6Network}
	}
	return []netip.Prefix{c.Network}
}

// SubnetsOf returns the subnet of a lease, followed by its IPv6 subnet if it has one.
func (c *NetworkConfig) SubnetsOf(l Lease) []netip.Prefix {
	if c.IPv6Network.IsValid() && c.allows(l.Subnet) {
		return []netip.Prefix{l.Subnet, advance(c.IPv6SubnetMin, c.distance(c.SubnetMin, l.Subnet.Addr()))}
	}
	return []netip.Prefix{l.Subnet}
}

// defaultBackend is slow, but it is the default of flannel 0.11, and all hosts of a
// network must use the same backend.
const defaultBackend = "udp"

// maxSubnetLen is the longest prefix with room for a host.
const maxSubnetLen = 30

// configJSON is the JSON format of NetworkConfig. Field names are case-insensitive, and
// unknown fields get a warning.
type configJSON struct {
	Network   *string
	SubnetLen uint
	SubnetMin *string
	SubnetMax *string
	Backend   json.RawMessage

	EnableIPv4                   *bool
	EnableIPv6                   bool
	IPv6Network                  netip.Prefix
	IPv6SubnetLen                uint8
	IPv6SubnetMin, IPv6SubnetMax netip.Addr
}

// ParseConfig parses and validates a network config, and sets defaults.
func ParseConfig(data []byte) (NetworkConfig, error) {
	var in configJSON
	if err := json.Unmarshal(data, &in); err != nil {
		return NetworkConfig{}, err
	}
	var c NetworkConfig
	for _, step := range []func(*configJSON) error{
		c.setNetwork, c.setSubnetLen, c.setRange, c.setIPv6, c.setBackend,
	} {
		if err := step(&in); err != nil {
			if warning := c.describeUnknownKeys(data); warning != "" {
				err = fmt.Errorf("%w; %s", err, warning)
			}
			return NetworkConfig{}, err
		}
	}
	c.warning = c.describeUnknownKeys(data)
	return c, nil
}

func (c *NetworkConfig) setNetwork(in *configJSON) error {
	if in.EnableIPv4 != nil && !*in.EnableIPv4 {
		return errors.New("EnableIPv4 cannot be false: each lease needs an IPv4 subnet")
	}
	if in.Network == nil {
		return errors.New("Network is missing")
	}
	p, err := netip.ParsePrefix(*in.Network)
	if err != nil {
		return fmt.Errorf("invalid CIDR address: %s", *in.Network)
	}
	if !p.Addr().Is4() {
		return fmt.Errorf("Network %s is not IPv4", p)
	}
	c.Network = p.Masked()
	return nil
}

func (c *NetworkConfig) setSubnetLen(in *configJSON) error {
	bits := c.Network.Bits()
	switch {
	case in.SubnetLen > maxSubnetLen:
		return errors.New("SubnetLen must be less than /31")
	case in.SubnetLen > 0 && int(in.SubnetLen) < bits+2:
		return errors.New("Network must be able to accommodate at least four subnets")
	case in.SubnetLen > 0:
		c.SubnetLen = int(in.SubnetLen)
	case bits > maxSubnetLen-2:
		return errors.New("Network is too small. Minimum useful network prefix is /28")
	case bits <= 22:
		c.SubnetLen = 24
	default:
		c.SubnetLen = bits + 2
	}
	return nil
}

func (c *NetworkConfig) setRange(in *configJSON) error {
	first := toInt(c.Network.Addr())
	last := first + (1<<(32-c.Network.Bits()) - 1<<(32-c.SubnetLen))
	c.SubnetMin = toAddr(first + c.subnetSize())
	c.SubnetMax = toAddr(last)
	for _, limit := range []struct {
		name string
		text *string
		to   *netip.Addr
	}{
		{"SubnetMin", in.SubnetMin, &c.SubnetMin},
		{"SubnetMax", in.SubnetMax, &c.SubnetMax},
	} {
		if limit.text == nil {
			continue
		}
		addr, err := netip.ParseAddr(*limit.text)
		switch {
		case err != nil || !addr.Is4():
			return fmt.Errorf("%s is not an IPv4 address: %q", limit.name, *limit.text)
		case !c.Network.Contains(addr):
			return fmt.Errorf("%s is not in the range of the Network", limit.name)
		case netip.PrefixFrom(addr, c.SubnetLen).Masked().Addr() != addr:
			return fmt.Errorf("%s is not on a SubnetLen boundary: %s", limit.name, addr)
		}
		*limit.to = addr
	}
	if c.SubnetMax.Less(c.SubnetMin) {
		return fmt.Errorf("SubnetMin %s is above SubnetMax %s", c.SubnetMin, c.SubnetMax)
	}
	return nil
}

func (c *NetworkConfig) setIPv6(in *configJSON) error {
	if !in.EnableIPv6 {
		return nil
	}
	if c.IPv6Network = in.IPv6Network.Masked(); !c.IPv6Network.Addr().Is6() {
		return errors.New("IPv6Network is missing or not IPv6")
	}
	bits := cmp.Or(int(in.IPv6SubnetLen), max(64, c.IPv6Network.Bits()+2))
	if bits > 126 || bits < c.IPv6Network.Bits()+2 {
		return fmt.Errorf("IPv6SubnetLen %d is not between /%d and /126", bits, c.IPv6Network.Bits()+2)
	}
	c.IPv6SubnetMin = advance(netip.PrefixFrom(c.IPv6Network.Addr(), bits), c.distance(c.Network.Addr(), c.SubnetMin))
	if in.IPv6SubnetMin.IsValid() {
		c.IPv6SubnetMin = netip.PrefixFrom(in.IPv6SubnetMin, bits)
		if !c.IPv6Network.Contains(in.IPv6SubnetMin) || c.IPv6SubnetMin != c.IPv6SubnetMin.Masked() {
			return fmt.Errorf("IPv6SubnetMin %s is not a subnet of the IPv6Network", in.IPv6SubnetMin)
		}
	}
	last := advance(c.IPv6SubnetMin, c.distance(c.SubnetMin, c.SubnetMax)).Addr()
	if !c.IPv6Network.Contains(last) || in.IPv6SubnetMax.IsValid() && in.IPv6SubnetMax.Less(last) {
		return fmt.Errorf("the IPv6 range is too small: it needs a /%d for each of the %d IPv4 subnets", bits, c.count())
	}
	return nil
}

// advance returns the nth IPv6 subnet after p, or zero if the addresses end before it.
func advance(p netip.Prefix, n uint64) netip.Prefix {
	sum := new(big.Int).SetUint64(n)
	sum.Lsh(sum, uint(128-p.Bits())).Add(sum, new(big.Int).SetBytes(p.Addr().AsSlice()))
	if !p.IsValid() || sum.BitLen() > 128 {
		return netip.Prefix{}
	}
	return netip.PrefixFrom(netip.AddrFrom16([16]byte(sum.FillBytes(make([]byte, 16)))), p.Bits())
}

func (c *NetworkConfig) setBackend(in *configJSON) error {
	if len(in.Backend) == 0 || string(in.Backend) == "null" {
		c.BackendType = defaultBackend
		return nil
	}
	var backend struct{ Type string }
	if err := json.Unmarshal(in.Backend, &backend); err != nil {
		return fmt.Errorf("error decoding Backend property of config: %w", err)
	}
	c.BackendType = strings.ToLower(backend.Type)
	c.BackendOptions = in.Backend
	return nil
}

func (c *NetworkConfig) equal(o NetworkConfig) bool {
	return c.sameBackend(o) && c.SubnetLen == o.SubnetLen && c.SubnetMin == o.SubnetMin && c.SubnetMax == o.SubnetMax &&
		c.IPv6SubnetMin == o.IPv6SubnetMin && reflect.DeepEqual(c.options(), o.options())
}

// sameBackend reports whether both configs need the same devices and routes. A device can change its MTU.
func (c *NetworkConfig) sameBackend(o NetworkConfig) bool {
	a, b := c.options(), o.options()
	delete(a, "MTU")
	delete(b, "MTU")
	return c.Network == o.Network && c.IPv6Network == o.IPv6Network && c.BackendType == o.BackendType && reflect.DeepEqual(a, b)
}

// options decodes BackendOptions, because blanks and the order of fields must not interrupt the traffic.
func (c *NetworkConfig) options() (decoded map[string]any) {
	_ = json.Unmarshal(c.BackendOptions, &decoded) // fails only if there are none
	return decoded
}

// allows reports whether a host can lease the subnet with this config.
func (c *NetworkConfig) allows(subnet netip.Prefix) bool {
	return subnet.Bits() == c.SubnetLen && subnet == subnet.Masked() &&
		!subnet.Addr().Less(c.SubnetMin) && !c.SubnetMax.Less(subnet.Addr())
}

// subnets yields all subnets that hosts can lease, in order.
func (c *NetworkConfig) subnets() iter.Seq[netip.Prefix] {
	return func(yield func(netip.Prefix) bool) {
		last := toInt(c.SubnetMax)
		for at := toInt(c.SubnetMin); at <= last; at += c.subnetSize() {
			if !yield(netip.PrefixFrom(toAddr(at), c.SubnetLen)) {
				return
			}
		}
	}
}

// count returns the number of subnets that hosts can lease.
func (c *NetworkConfig) count() int {
	return int(c.distance(c.SubnetMin, c.SubnetMax)) + 1
}

// distance returns the number of subnets from one address to a later one.
func (c *NetworkConfig) distance(from, to netip.Addr) uint64 {
	return (toInt(to) - toInt(from)) / c.subnetSize()
}

// subnetSize is the number of addresses in a subnet.
func (c *NetworkConfig) subnetSize() uint64 { return 1 << (32 - c.SubnetLen) }

// toInt and toAddr convert between IPv4 addresses and integers. The integers have 64 bits,
// so that adding to the last address does not overflow.
func toInt(a netip.Addr) uint64 {
	b := a.As4()
	return uint64(b[0])<<24 | uint64(b[1])<<16 | uint64(b[2])<<8 | uint64(b[3])
}

func toAddr(i uint64) netip.Addr {
	return netip.AddrFrom4([4]byte{byte(i >> 24), byte(i >> 16), byte(i >> 8), byte(i)})
}
