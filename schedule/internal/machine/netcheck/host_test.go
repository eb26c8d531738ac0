//go:build linux

package netcheck

import (
	"errors"
	"net"
	"syscall"
	"testing"
)

func TestAnotherProgramAtThePortOfTheTunnelIsAnError(t *testing.T) {
	if hasOverlayDevice() {
		t.Skip("this host has an overlay network")
	}
	vpn, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	port := vpn.LocalAddr().(*net.UDPAddr).AddrPort().Port()
	if err := CheckPortIsFree(port); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("got %v, want EADDRINUSE", err)
	}
	if err := errors.Join(vpn.Close(), CheckPortIsFree(port)); err != nil {
		t.Errorf("got %v for a free port", err)
	}
}
