// Package subnetenv formats and parses the subnet file of the overlay network.
package subnetenv

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
)

// File is the file that tells the container runtime its subnet. It has the format
// of flanneld's subnet.env: one shell assignment per line.
type File struct {
	Network     netip.Prefix // FLANNEL_NETWORK
	Subnet      netip.Prefix // FLANNEL_SUBNET; the file contains the first host address, 10.1.76.1/24, for the bridge
	IPv6Network netip.Prefix // FLANNEL_IPV6_NETWORK; zero without IPv6
	IPv6Subnet  netip.Prefix // FLANNEL_IPV6_SUBNET
	MTU         int          // FLANNEL_MTU, in bytes
	IPMasq      bool         // FLANNEL_IPMASQ; true if the container runtime must not do the masquerading
}

// String returns the content of the file.
func (e File) String() string {
	text := fmt.Sprintf("FLANNEL_NETWORK=%s\nFLANNEL_SUBNET=%s\n", e.Network, bridgeAddr(e.Subnet))
	if e.IPv6Network.IsValid() {
		text += fmt.Sprintf("FLANNEL_IPV6_NETWORK=%s\n", e.IPv6Network)
	}
	if e.IPv6Subnet.IsValid() {
		text += fmt.Sprintf("FLANNEL_IPV6_SUBNET=%s\n", bridgeAddr(e.IPv6Subnet))
	}
	return text + fmt.Sprintf("FLANNEL_MTU=%d\nFLANNEL_IPMASQ=%t\n", e.MTU, e.IPMasq)
}

// Bridge returns the IPv4 address for the bridge of the containers, such as 10.1.76.1/24.
func (e File) Bridge() netip.Prefix { return bridgeAddr(e.Subnet) }

func bridgeAddr(subnet netip.Prefix) netip.Prefix {
	if subnet.IsSingleIP() {
		return subnet
	}
	return netip.PrefixFrom(subnet.Masked().Addr().Next(), subnet.Bits())
}

// Parse parses the content of the file. It ignores unknown assignments, blank
// lines and comments.
func Parse(data []byte) (File, error) {
	var e File
	n := 0
	for line := range bytes.Lines(data) {
		n++
		name, value, _ := strings.Cut(strings.TrimSpace(string(line)), "=")
		var err error
		switch name {
		case "FLANNEL_NETWORK":
			e.Network, err = netip.ParsePrefix(value)
		case "FLANNEL_SUBNET":
			e.Subnet, err = netip.ParsePrefix(value)
			e.Subnet = e.Subnet.Masked()
		case "FLANNEL_IPV6_NETWORK":
			e.IPv6Network, err = netip.ParsePrefix(value)
		case "FLANNEL_IPV6_SUBNET":
			e.IPv6Subnet, err = netip.ParsePrefix(value)
			e.IPv6Subnet = e.IPv6Subnet.Masked()
		case "FLANNEL_MTU":
			e.MTU, err = strconv.Atoi(value)
		case "FLANNEL_IPMASQ":
			e.IPMasq, err = strconv.ParseBool(value)
		}
		if err != nil {
			return File{}, fmt.Errorf("line %d: %s: %w", n, name, err)
		}
	}
	if !e.Subnet.IsValid() || !e.Subnet.Addr().Is4() {
		return File{}, errors.New("no IPv4 FLANNEL_SUBNET")
	}
	return e, nil
}
