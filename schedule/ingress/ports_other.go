//go:build !linux

package ingress

import "net/netip"

// isTaken leaves the test to HAProxy, which then fails to reload.
func isTaken(netip.AddrPort, bool) bool { return false }
