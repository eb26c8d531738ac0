package datasource

import (
	"io"
	"net"
	"net/netip"
)

// CloudSigmaAt returns the CloudSigma source for a simulated machine.
func CloudSigmaAt(root string, open func() (io.ReadWriteCloser, error), addresses func(net.HardwareAddr) ([]netip.Addr, error)) Source {
	return cloudSigma{root: root, open: open, addresses: addresses}
}

// VMwareAt returns the VMware source for a simulated machine.
var VMwareAt = newVMware

var Vmtoolsd = vmtoolsd
