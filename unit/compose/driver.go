package compose

import (
	"cmp"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/unit/internal/bridge"
)

// This file translates the definition of a network. Docker ignores an option that it does not know, and Podman
// refuses it at the start. So only known options with valid values pass.

const (
	bridgePrefix  = "com.docker.network.bridge."
	bindingOption = bridgePrefix + "host_binding_ipv4"
	mtuOption     = "com.docker.network.driver.mtu"
)

// driverOption is an option that Podman has, too.
type driverOption struct {
	name   string // in Podman; "" for the same
	values *regexp.Regexp
	what   string // describes the values
}

var (
	number        = driverOption{values: regexp.MustCompile(`^\d{1,9}$`), what: "a number"}
	boolean       = driverOption{values: regexp.MustCompile(`^(true|false|1|0)$`), what: "true or false"}
	interfaceName = driverOption{values: regexp.MustCompile(`^\w[\w.-]{0,14}$`), what: "the name of an interface, with at most 15 characters"}
)

func oneOf(name string, values ...string) driverOption {
	return driverOption{name, regexp.MustCompile("^(" + strings.Join(values, "|") + ")$"), "one of " + strings.Join(values, ", ")}
}

var (
	macvlanMode = oneOf("mode", "bridge", "private", "vepa", "passthru")
	ipvlanMode  = oneOf("mode", "l2", "l3", "l3s")

	driverOptions = map[string]map[string]driverOption{
		"bridge": {
			mtuOption: number, bridgePrefix + "name": interfaceName,
			"mtu": number, "metric": number, "no_default_route": boolean, "vlan": number, "vrf": interfaceName,
			"isolate": oneOf("", "true", "false", "strict"), "mode": oneOf("", "managed", "unmanaged"),
		},
		"macvlan": {
			"parent": interfaceName, "macvlan_mode": macvlanMode, mtuOption: {"mtu", number.values, number.what},
			"mode": macvlanMode, "mtu": number, "metric": number, "no_default_route": boolean, "bclim": {values: regexp.MustCompile(`^-?\d{1,9}$`), what: "a number"},
		},
		"ipvlan": {
			"parent": interfaceName, "ipvlan_mode": ipvlanMode, mtuOption: {"mtu", number.values, number.what},
			"mode": ipvlanMode, "mtu": number, "metric": number, "no_default_route": boolean,
		},
		"overlay": {},
	}
)

// switches are the options of Docker for which Podman has one fixed value. The text says what the other value lacks.
var switches = map[string]struct {
	value bool
	text  string
}{
	bridgePrefix + "enable_icc":           {true, "the containers of the network can reach each other; to part them, use several networks"},
	bridgePrefix + "enable_ip_masquerade": {true, "traffic that leaves the machine gets its address; to keep traffic in, use internal: true"},
	bridgePrefix + "default_bridge":       {false, "only the services that name the network join it"},
	bridgePrefix + "inhibit_ipv4":         {false, "the bridge has the address of the gateway"},
}

// defineNetwork fills the file of a network that the project defines.
func defineNetwork(f *file, n types.NetworkConfig) {
	driver := cmp.Or(n.Driver, "bridge")
	if driverOptions[driver] == nil {
		f.fail(f.at("driver"), "Podman has no driver %s: use bridge, overlay, macvlan or ipvlan", driver)
		return
	}
	f.set("driver", "Driver", strings.TrimPrefix(driver, "bridge"))
	for _, key := range slices.Sorted(maps.Keys(n.DriverOpts)) {
		addDriverOption(f, driver, key, n.DriverOpts[key])
	}
	f.assign("labels", "Label", n.Labels)
	if !slices.Contains([]string{"", "default", "host-local", "dhcp", "none"}, n.Ipam.Driver) {
		f.fail(f.at("ipam driver"), "Podman has no driver %s for addresses: remove it", n.Ipam.Driver)
	}
	f.set("ipam driver", "IPAMDriver", strings.TrimPrefix(n.Ipam.Driver, "default"))
	if n.Internal {
		f.add("internal", "Internal", "true")
	}
	if n.EnableIPv6 != nil && *n.EnableIPv6 {
		f.add("enable_ipv6", "IPv6", "true")
	}
	addSubnets(f, n.Ipam.Config)
	if driver == "ipvlan" && len(n.Ipam.Config) == 0 {
		f.fail(f.at("driver"), "an ipvlan network needs a subnet in ipam.config")
	}
	if driver == "bridge" && n.DriverOpts["isolate"] == "" { // with that option, the file asks for Podman's rules
		f.add("", composefile.Section+"."+composefile.IsolateKey, "true")
	}
}

func addDriverOption(f *file, driver, key, value string) {
	origin := from("driver_opts " + key)
	option, isKnown := driverOptions[driver][key]
	fixed, isSwitch := switches[key]
	switch {
	case isKnown && !option.values.MatchString(value):
		f.fail(f.at(origin), "%q is not %s", value, option.what)
	case isKnown:
		f.words(origin, "Options", cmp.Or(option.name, key)+"="+value)
	case key == bindingOption && driver == "bridge": // see defaultHostIP
		if _, err := netip.ParseAddr(value); err != nil {
			f.fail(f.at(origin), "%q is not an IP address", value)
		}
	case isSwitch && driver == "bridge":
		isOn, err := strconv.ParseBool(value)
		if err != nil {
			f.fail(f.at(origin), "%q is not true or false", value)
		} else if isOn != fixed.value {
			f.warn(f.at(origin), "it has no effect: %s", fixed.text)
		}
	case key == "encrypted" && driver == "overlay":
		f.warn(f.at(origin), "it has no effect: the cluster encrypts all such networks with network.backend: wireguard in strake.yaml, which is the default")
	default:
		f.warn(f.at(origin), "it has no effect: Podman has no such option for the driver %s", driver)
	}
}

// addSubnets fills in defaults where only a later subnet has a value, because Podman pairs the lists by position.
func addSubnets(f *file, pools []*types.IPAMPool) {
	pools = slices.DeleteFunc(slices.Clone(pools), func(p *types.IPAMPool) bool { return p.Subnet+p.Gateway+p.IPRange == "" })
	for i, pool := range pools {
		subnet, err := netip.ParsePrefix(pool.Subnet)
		if err != nil {
			f.fail(f.at("ipam config"), "%q is not a subnet such as 172.20.0.0/24", pool.Subnet)
			continue
		}
		gateway := pool.Gateway
		addresses := pool.IPRange
		if slices.ContainsFunc(pools[i:], func(p *types.IPAMPool) bool { return p.Gateway != "" }) {
			gateway = cmp.Or(gateway, subnet.Masked().Addr().Next().String())
		}
		if slices.ContainsFunc(pools[i:], func(p *types.IPAMPool) bool { return p.IPRange != "" }) {
			addresses = cmp.Or(addresses, pool.Subnet)
		}
		if addr, _ := netip.ParseAddr(gateway); gateway != "" && !subnet.Contains(addr) {
			f.fail(f.at("ipam config"), "the gateway %q is not an address in %s", gateway, subnet)
		}
		if addresses != "" && !subnet.Contains(bridge.ParseRange(addresses).First) {
			f.fail(f.at("ipam config"), "the ip_range %q is not a part of %s", addresses, subnet)
		}
		f.set("ipam config", "Subnet", pool.Subnet)
		f.set("ipam config", "Gateway", gateway)
		f.set("ipam config", "IPRange", addresses)
	}
}

// checkAddress refuses a fixed address that a network of the project cannot have.
func (s service) checkAddress(key, text string) {
	n := s.project.Networks[key]
	origin := from("networks " + key)
	addr, err := netip.ParseAddr(text)
	isInside := func(pool *types.IPAMPool) bool {
		subnet, err := netip.ParsePrefix(pool.Subnet)
		return err != nil || subnet.Contains(addr) // addSubnets reports the error
	}
	switch {
	case text == "":
	case err != nil:
		s.refuse(origin, "%q is not an IP address", text)
	case bool(n.External), n.Driver == "overlay": // the plan and the reader of the folder check these
	case !slices.ContainsFunc(n.Ipam.Config, isInside):
		s.refuse(origin, "the network has no subnet with the address %s in ipam.config", text)
	}
}

// defaultHostIP returns the address for the published ports without one, or "" for all addresses.
func (s service) defaultHostIP() string {
	for _, key := range s.c.NetworksByPriority() {
		n := s.project.Networks[key]
		if addr, err := netip.ParseAddr(n.DriverOpts[bindingOption]); err == nil && !addr.IsUnspecified() && n.Driver != "overlay" {
			return addr.String()
		}
	}
	return ""
}
