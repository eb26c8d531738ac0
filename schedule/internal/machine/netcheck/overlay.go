//go:build linux

package netcheck

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"reflect"

	"github.com/strakeproject/strake/internal/net/subnetenv"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/overlay"
)

const (
	// ConfigKey has the config of the overlay network.
	ConfigKey = overlay.DefaultPrefix + "/config"
	// SubnetFile has the subnet of this host.
	SubnetFile = "/run/flannel/subnet.env"
)

// ErrGatewayBehindNAT refuses the backend host-gw for a machine behind NAT.
var ErrGatewayBehindNAT = errors.New("the backend host-gw does not work behind NAT: use wireguard")

// DefaultRange is the range of an overlay network unless the first machine uses it otherwise.
var DefaultRange = netip.MustParsePrefix("10.244.0.0/16")

// spareRanges can replace DefaultRange. The last ones are for hosts with a route to all of 10.0.0.0/8.
var spareRanges = []string{"10.245.0.0/16", "10.246.0.0/16", "10.247.0.0/16", "10.248.0.0/16", "172.29.0.0/16", "172.28.0.0/16", "172.27.0.0/16"}

// ReadNetwork returns the config of the overlay network, or "" if there is none.
func ReadNetwork(ctx context.Context, store kv.Store) (string, error) {
	event, err := store.Get(ctx, ConfigKey, kv.GetOptions{})
	if errors.Is(err, kv.ErrKeyNotFound) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	return event.Node.Value, nil
}

// overlap is a route of the host that shares addresses with a range.
type overlap struct {
	Route
	// isWider is true if the route only contains the range, as one to 10.0.0.0/8 does. Its network may well have no
	// host there.
	isWider bool
}

func (o overlap) String() string { return fmt.Sprintf("%s on %s", o.To, o.Interface) }

// findOverlap returns the overlap that matters most.
func findOverlap(network netip.Prefix, routes []Route) (worst overlap, found bool) {
	for _, r := range routes {
		isDefault := r.To.Bits() < 8 // VPNs divide the default route
		if isDefault || !r.To.Overlaps(network) {
			continue
		}
		o := overlap{r, r.To.Bits() < network.Bits()}
		isClearer := !o.isWider && o.To.Bits() < worst.To.Bits() // a subnet says more than one of its addresses
		if !found || worst.isWider || isClearer {
			worst = o
			found = true
		}
	}
	return worst, found
}

// hostRoutes leaves out the subnet that an earlier overlay network has given to the containers of this host.
func hostRoutes() ([]Route, error) {
	all, err := Routes()
	text, _ := os.ReadFile(SubnetFile) // most hosts have none
	env, _ := subnetenv.Parse(text)
	var routes []Route
	for _, r := range all {
		if !env.Subnet.Contains(r.To.Addr()) || r.To.Bits() < env.Subnet.Bits() {
			routes = append(routes, r)
		}
	}
	return routes, err
}

// ChooseRange returns the range for the overlay network of a new cluster, and a sentence if the operator should
// know of it. Only DefaultRange gives way to another range. self is the address of the machine in the cluster.
func ChooseRange(want netip.Prefix, self netip.Addr) (_ netip.Prefix, note string, _ error) {
	routes, err := hostRoutes()
	if err != nil {
		return netip.Prefix{}, "", err
	}
	return chooseRange(want, append(routes, Route{To: netip.PrefixFrom(self, 32), Interface: "the NAT"}))
}

func chooseRange(want netip.Prefix, routes []Route) (_ netip.Prefix, note string, _ error) {
	o, found := findOverlap(want, routes)
	if !found {
		return want, "", nil
	}
	if want == DefaultRange {
		for _, text := range spareRanges {
			spare := netip.MustParsePrefix(text)
			if _, found := findOverlap(spare, routes); !found {
				return spare, fmt.Sprintf("The overlay network gets the range %s, because %s overlaps %s.", spare, want, o), nil
			}
		}
	}
	if o.isWider {
		return want, widerNote(want, o), nil
	}
	return netip.Prefix{}, "", fmt.Errorf("the range %s of the overlay network overlaps %s\nSet network.range in /etc/strake.yaml to a range that your networks do not use", want, o)
}

// checkRange tests the range of an existing overlay network for a new machine.
func checkRange(network netip.Prefix, self netip.Addr, hasOverlay bool) (note string, _ error) {
	const moveRange = "Or give the cluster another range in " + ConfigKey + ", and then restart its containers"
	if network.Contains(self) { // the other machines would send its packets into the tunnel
		return "", fmt.Errorf("the address %s lies in the range %s of the cluster's overlay network\nGive this machine another address. %s", self, network, moveRange)
	}
	if !hasOverlay {
		return "", nil
	}
	routes, err := hostRoutes()
	o, found := findOverlap(network, routes)
	switch {
	case err != nil || !found:
		return "", err
	case o.isWider:
		return widerNote(network, o), nil
	}
	return "", fmt.Errorf("the range %s of the cluster's overlay network overlaps %s\nGive that network other addresses. %s", network, o, moveRange)
}

func widerNote(network netip.Prefix, o overlap) string {
	return fmt.Sprintf("The overlay network takes %s out of the route %s. This machine reaches no other host in that part.", network, o)
}

// MTUAdvice tells how to lower the MTU of an overlay network.
func MTUAdvice(network overlay.NetworkConfig, mtu int) string {
	if network.BackendType == "udp" {
		return fmt.Sprintf("The backend udp has no key MTU. Lower the MTU of the machines' interfaces to %d", mtu)
	}
	// A command is safe to print only if the config has nothing else to keep, and so no secret.
	const form = `{"Network": %q, "Backend": {"Type": %q, "MTU": %d}}`
	text := fmt.Sprintf(form, network.Network, network.BackendType, mtu)
	plain, _ := overlay.ParseConfig([]byte(text)) // an error makes it differ
	var options map[string]json.RawMessage
	_ = json.Unmarshal(network.BackendOptions, &options) // ParseConfig has read them
	delete(options, "MTU")
	plain.BackendOptions = network.BackendOptions
	if len(options) == 1 && reflect.DeepEqual(plain, network) {
		return fmt.Sprintf("Lower the key MTU of the overlay network. In the cluster, run:\n    etcdctl set %s '%s'", ConfigKey, text)
	}
	return fmt.Sprintf(`In the cluster, set the key "MTU": %d in the object Backend of %s`, mtu, ConfigKey)
}
