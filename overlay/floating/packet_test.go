//go:build linux

package floating

import (
	"bytes"
	"net/netip"
	"testing"
)

func FuzzParse(f *testing.F) {
	v4, v6 := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")
	for _, p := range [][]byte{
		encodeARP(mac{2}, v4, v4),
		encodeBeacon([]claim{{addr: v4, mac: mac{2}, announced: true}, {addr: v6}}),
		encodeARP(mac{2}, netip.IPv4Unspecified(), v4),
		encodeNDP(mac{2}, v6, netip.IPv6LinkLocalAllNodes(), advertisement, v6),
		encodeNDP(mac{2}, v6, v6, solicitation, v6),
	} {
		for size := range len(p) + 1 {
			f.Add(p[:size])
		}
	}
	f.Fuzz(func(t *testing.T, p []byte) {
		for _, c := range parseBeacon(p) {
			if !bytes.HasPrefix(p, []byte(beaconHeader)) || !bytes.Contains(p, append(c.addr.AsSlice(), c.mac[:]...)) {
				t.Errorf("%x: got %v, want a claim from a beacon", p, c)
			}
		}
		for _, parse := range []func([]byte) (claim, bool){parseARP, parseNDP} {
			c, ok := parse(p)
			if !ok {
				continue
			}
			if !c.addr.IsValid() || !bytes.Contains(p, c.addr.AsSlice()) {
				t.Errorf("%x: got address %s, want one from the packet", p, c.addr)
			}
			if padded, ok := parse(append(bytes.Clone(p), 1, 2, 3)); !ok || padded != c {
				t.Errorf("%x with padding: got %v, %v, want %v", p, padded, ok, c)
			}
		}
	})
}
