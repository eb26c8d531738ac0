//go:build linux

package kernel

import (
	"fmt"
	"strings"

	"github.com/vishvananda/netlink"
)

// InnerDevices returns patterns for the tunnel and the bridges of containers. Podman's are known before they exist.
// A bridge with another name counts if it has only veth ports, and no default route.
func InnerDevices(links []netlink.Link) ([]string, error) {
	defaults, err := Dump(func() ([]netlink.Route, error) {
		return netlink.RouteListFiltered(netlink.FAMILY_V4, &netlink.Route{}, netlink.RT_FILTER_DST)
	})
	if err != nil {
		return nil, fmt.Errorf("list default routes: %w", err)
	}
	isUplink := map[int]bool{}
	for _, r := range defaults {
		isUplink[r.LinkIndex] = true
	}
	for _, link := range links {
		if link.Type() != "veth" {
			isUplink[link.Attrs().MasterIndex] = true
		}
	}
	names := []string{"flannel*", "podman*"}
	for _, link := range links {
		name := link.Attrs().Name
		if link.Type() == "bridge" && !isUplink[link.Attrs().Index] && !strings.HasPrefix(name, "podman") {
			names = append(names, name)
		}
	}
	return names, nil
}
