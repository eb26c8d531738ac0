//go:build !linux

package netns

import (
	"errors"
	"net/netip"
)

// Interface needs Linux.
func (Namespace) Interface(netip.Addr) (string, []netip.Prefix, error) {
	return "", nil, errors.ErrUnsupported
}

// AddAddress needs Linux.
func (Namespace) AddAddress(netip.Addr) error { return errors.ErrUnsupported }

// Announce needs Linux.
func (Namespace) Announce(netip.Addr) error { return errors.ErrUnsupported }
