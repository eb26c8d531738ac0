//go:build linux

// Package tunnel finds the largest packets that the tunnel of an overlay network can send between two hosts:
// with UDP before the tunnel exists, and with ping through it.
//
// Each size in this package is an MTU of the network below the tunnel, as the key MTU of a backend takes it.
package tunnel

import (
	"cmp"
	"encoding/json"
	"slices"
)

// Tunnel describes the packets of a backend. It is zero for a backend without a tunnel.
type Tunnel struct {
	// Port is the UDP port.
	Port uint16
	// MTU is the key MTU of the backend, or 0 if each host takes the MTU of its interface.
	MTU int
	// Overhead is the difference between the MTU and the MTU of the tunnel's device.
	Overhead int
	// unused is the part of Overhead that only IPv6 below the tunnel would need.
	unused int
}

// Of returns the tunnel of a backend. The options are its object in the network config.
func Of(backend string, options []byte) Tunnel {
	var o struct{ Port, ListenPort, MTU uint16 }
	_ = json.Unmarshal(options, &o) // the backend reports a mistake
	switch backend {
	case "wireguard":
		return Tunnel{Port: cmp.Or(o.ListenPort, 51820), MTU: int(o.MTU), Overhead: 80, unused: 20}
	case "vxlan":
		return Tunnel{Port: cmp.Or(o.Port, 8472), MTU: int(o.MTU), Overhead: 50}
	case "udp":
		return Tunnel{Port: cmp.Or(o.Port, 8285), Overhead: 28}
	}
	return Tunnel{}
}

// usualMTUs are the sizes that a probe tries below the full one.
var usualMTUs = []int{1500, 1480, 1460, 1440, 1420, 1400, 1380, 1360, 1340, 1320, 1300, 1280, 1200, 1000, 576}

// between returns full, and the usual sizes from there down to least.
func between(full, least int) []int {
	isOutside := func(mtu int) bool { return mtu >= full || mtu < least }
	return append([]int{full}, slices.DeleteFunc(slices.Clone(usualMTUs), isOutside)...)
}
