package ingress

import (
	"bytes"
	"fmt"
	"net/netip"
)

// publicPorts has the addresses of the public ports. One port in use would keep HAProxy from starting at all,
// so the proxy tries each before it writes a configuration.
type publicPorts struct{ free, taken []netip.AddrPort }

// findPublicPorts tries the public ports of the routes. installed is the configuration that HAProxy has now.
func findPublicPorts(cfg ProxyConfig, r Routes, installed []byte) (ports publicPorts) {
	for _, port := range []uint16{r.PublicHTTPPort, r.PublicHTTPSPort} {
		if port == 0 {
			continue
		}
		for _, ip := range cfg.addresses() {
			addr := netip.AddrPortFrom(ip, port)
			if isTaken(addr, hasBind(installed, addr)) {
				ports.taken = append(ports.taken, addr)
			} else {
				ports.free = append(ports.free, addr)
			}
		}
	}
	return ports
}

func hasBind(text []byte, addr netip.AddrPort) bool {
	return bytes.Contains(text, fmt.Appendf(nil, " bind %s\n", addr)) || bytes.Contains(text, fmt.Appendf(nil, " bind %s ", addr))
}
