package datasource

import (
	"cmp"
	"context"

	"github.com/strakeproject/strake/cloudconfig/network"
)

// ClientOptions is an old name.
//
// Deprecated: Use [Config].
type ClientOptions = Config

// ErrNever is an old name.
//
// Deprecated: Use [ErrPermanent].
var ErrNever = ErrPermanent

// Format is an old name.
//
// Deprecated: Use [network.Format].
type Format = network.Format

// FormatDebian is an old name.
//
// Deprecated: Use [network.Debian].
const FormatDebian = network.Debian

// FormatDigitalOcean is an old name.
//
// Deprecated: Use [network.DigitalOcean].
const FormatDigitalOcean = network.DigitalOcean

// FormatPacket is an old name.
//
// Deprecated: Use [network.Packet].
const FormatPacket = network.Packet

// FormatVMware is an old name.
//
// Deprecated: Use [network.VMware].
const FormatVMware = network.VMware

// GuestInfo has the values that VMware sets for a machine.
//
// Deprecated: Use [VMware].
type GuestInfo interface {
	// Get returns the value of a key such as "guestinfo.hostname", or "" if it is not set.
	Get(ctx context.Context, key string) (string, error)
}

// Vmtoolsd reads guestinfo with the program of the VMware Tools.
//
// Deprecated: Use [VMware].
type Vmtoolsd struct {
	// Path is the program. Default: vmtoolsd on the search path.
	Path string
}

// Get implements GuestInfo.
func (v Vmtoolsd) Get(ctx context.Context, key string) (string, error) {
	return vmtoolsd(cmp.Or(v.Path, "vmtoolsd"))(ctx, key)
}
