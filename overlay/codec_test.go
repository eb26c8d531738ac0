package overlay_test

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"github.com/strakeproject/strake/overlay"
)

func TestConfigDerivesTheRangeOfSubnets(t *testing.T) {
	for _, c := range []struct{ json, want string }{
		{`{ "Network": "10.1.0.0/16" }`, "10.1.0.0/16 len 24 10.1.1.0-10.1.255.0 udp"},
		{`{"network":"10.1.2.3/16","backend":{"type":"VXLAN","vni":7}}`, "10.1.0.0/16 len 24 10.1.1.0-10.1.255.0 vxlan"},
		{`{"Network":"10.1.0.0/22"}`, "10.1.0.0/22 len 24 10.1.1.0-10.1.3.0 udp"},
		{`{"Network":"10.1.0.0/23"}`, "10.1.0.0/23 len 25 10.1.0.128-10.1.1.128 udp"},
		{`{"Network":"10.1.0.0/24"}`, "10.1.0.0/24 len 26 10.1.0.64-10.1.0.192 udp"},
		{`{"Network":"10.1.0.0/28"}`, "10.1.0.0/28 len 30 10.1.0.4-10.1.0.12 udp"},
		{`{"Network":"10.1.0.0/16","SubnetLen":18}`, "10.1.0.0/16 len 18 10.1.64.0-10.1.192.0 udp"},
		{`{"Network":"0.0.0.0/0"}`, "0.0.0.0/0 len 24 0.0.1.0-255.255.255.0 udp"},
		{`{"Network":"10.1.0.0/16","SubnetMin":"10.1.5.0","SubnetMax":"10.1.5.0"}`, "10.1.0.0/16 len 24 10.1.5.0-10.1.5.0 udp"},
		{`{"Network":"10.1.0.0/16","Backend":{}}`, "10.1.0.0/16 len 24 10.1.1.0-10.1.255.0 "},
		{`{"Network":"10.1.0.0/16","Backend":null,"EnableIPv4":true}`, "10.1.0.0/16 len 24 10.1.1.0-10.1.255.0 udp"},
	} {
		cfg, err := overlay.ParseNetworkConfig([]byte(c.json))
		got := fmt.Sprintf("%v len %d %v-%v %s", cfg.Network, cfg.SubnetLen, cfg.SubnetMin, cfg.SubnetMax, cfg.BackendType)
		if err != nil || got != c.want {
			t.Errorf("ParseNetworkConfig(%s) = %s, %v, want %s", c.json, got, err, c.want)
		}
	}
}

func TestBadConfigIsRefusedWithAReason(t *testing.T) {
	for _, c := range []struct{ json, want string }{
		{`{"Network":`, "unexpected end of JSON input"},
		{`{}`, "Network is missing"},
		{`{"Network":""}`, "invalid CIDR address: "},
		{`{"Network":"10.1.0.0"}`, "invalid CIDR address: 10.1.0.0"},
		{`{"Network":"fd00::/56"}`, "Network fd00::/56 is not IPv4"},
		{`{"Network":"10.1.0.0/29"}`, "Network is too small. Minimum useful network prefix is /28"},
		{`{"Network":"10.1.0.0/16","SubnetLen":31}`, "SubnetLen must be less than /31"},
		{`{"Network":"10.1.0.0/16","SubnetLen":17}`, "Network must be able to accommodate at least four subnets"},
		{`{"Network":"10.1.0.0/16","SubnetLen":-1}`, "json: cannot unmarshal number -1"},
		{`{"Network":"10.1.0.0/16","SubnetMin":"10.2.0.0"}`, "SubnetMin is not in the range of the Network"},
		{`{"Network":"10.1.0.0/16","SubnetMax":"10.2.0.0"}`, "SubnetMax is not in the range of the Network"},
		{`{"Network":"10.1.0.0/16","SubnetMin":"10.1.5.1"}`, "SubnetMin is not on a SubnetLen boundary: 10.1.5.1"},
		{`{"Network":"10.1.0.0/16","SubnetMin":"five"}`, `SubnetMin is not an IPv4 address: "five"`},
		{`{"Network":"10.1.0.0/16","SubnetMin":"10.1.9.0","SubnetMax":"10.1.2.0"}`, "SubnetMin 10.1.9.0 is above SubnetMax 10.1.2.0"},
		{`{"EnableIPv4":false}`, "EnableIPv4 cannot be false"},
		{`{"Network":"10.1.0.0/16","EnableIPv6":true}`, "IPv6Network is missing"},
		{`{"Network":"10.1.0.0/16","EnableIPv6":true,"IPv6Network":"fd00::/57"}`, "the IPv6 range is too small: it needs a /64 for each of the 255"},
		{`{"Network":"10.1.0.0/16","EnableIPv6":true,"IPv6Network":"fd00::/56","IPv6SubnetLen":127}`, "IPv6SubnetLen 127 is not between /58 and /126"},
		{`{"Network":"10.1.0.0/16","EnableIPv6":true,"IPv6Network":"fd00::/48","IPv6SubnetMin":"fd00::1"}`, "IPv6SubnetMin fd00::1 is not a subnet"},
		{`{"Network":"10.1.0.0/16","Backend":"vxlan"}`, "error decoding Backend property of config: "},
	} {
		cfg, err := overlay.ParseNetworkConfig([]byte(c.json))
		if err == nil || !strings.HasPrefix(err.Error(), c.want) {
			t.Errorf("ParseNetworkConfig(%s) = %+v, %v, want error %q", c.json, cfg, err, c.want)
		}
	}
}

func TestAttributesAreStoredAsFlanneldDoes(t *testing.T) {
	ip := netip.MustParseAddr("10.99.0.11")
	for _, c := range []struct {
		attrs overlay.Attributes
		want  string
	}{
		{
			overlay.Attributes{PublicIP: ip, BackendType: "vxlan", BackendData: json.RawMessage(`{"VtepMAC":"c6:5b:5d:58:9c:a8"}`)},
			`{"PublicIP":"10.99.0.11","BackendType":"vxlan","BackendData":{"VtepMAC":"c6:5b:5d:58:9c:a8"}}`,
		},
		{overlay.Attributes{PublicIP: ip, BackendType: "host-gw"}, `{"PublicIP":"10.99.0.11","BackendType":"host-gw"}`},
		{overlay.Attributes{PublicIP: ip}, `{"PublicIP":"10.99.0.11"}`},
		{overlay.Attributes{PublicIP: ip, MachineID: "m"}, `{"PublicIP":"10.99.0.11","MachineID":"m"}`},
	} {
		got, err := json.Marshal(c.attrs)
		if err != nil || string(got) != c.want {
			t.Errorf("Marshal(%+v) = %s, %v, want %s", c.attrs, got, err, c.want)
		}
	}
}

func FuzzParseNetworkConfig(f *testing.F) {
	f.Add([]byte(`{ "Network": "10.1.0.0/16" }`))
	f.Add([]byte(`{"Network":"10.1.0.0/28","SubnetLen":30,"SubnetMin":"10.1.0.4","SubnetMax":"10.1.0.12","Backend":{"Type":"vxlan"}}`))
	f.Add([]byte(`{"Network":"10.1.0.0/16","EnableIPv6":true,"IPv6Network":"ff00::/8","IPv6SubnetLen":12}`))
	f.Add([]byte(`{"Network":"0.0.0.0/0","Backend":null}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		cfg, err := overlay.ParseNetworkConfig(data)
		if err != nil {
			return
		}
		if !cfg.Network.Contains(cfg.SubnetMin) || !cfg.Network.Contains(cfg.SubnetMax) ||
			cfg.SubnetMax.Less(cfg.SubnetMin) || cfg.SubnetLen > 30 || cfg.SubnetLen < cfg.Network.Bits()+2 {
			t.Errorf("ParseNetworkConfig(%q) = %+v, which contradicts itself", data, cfg)
		}
	})
}

func FuzzAttributes(f *testing.F) {
	f.Add([]byte(`{"PublicIP":"10.99.0.11","BackendType":"vxlan","BackendData":{"VtepMAC":"c6:5b:5d:58:9c:a8"}}`))
	f.Add([]byte(`{"PublicIP":"10.99.0.11","PublicIPv6":null,"BackendData": { "VNI": 1 } ,"MachineID":"m","Later":[]}`))
	f.Add([]byte(`{"publicip":"10.99.0.11","BackendData":null}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		var a overlay.Attributes
		if json.Unmarshal(data, &a) != nil {
			return
		}
		stored, err := json.Marshal(a)
		if err != nil {
			t.Fatalf("%q can be read but not written: %v", data, err)
		}
		var back, again overlay.Attributes
		if err := json.Unmarshal(stored, &back); err != nil {
			t.Fatalf("Unmarshal(%s): %v", stored, err)
		}
		// After the first round trip the value must not change any more.
		stored, _ = json.Marshal(back)
		if err := json.Unmarshal(stored, &again); err != nil || !reflect.DeepEqual(back, again) {
			t.Errorf("%q became %+v and then %+v, %v", data, back, again, err)
		}
	})
}

func FuzzParseLeaseKey(f *testing.F) {
	for _, name := range []string{
		"10.1.76.0-24", "10.1.76.5-24", "10.1.46.0-24&fd00:1:0:2e::-64", "0.0.0.0-0&fd00::-64",
		"x10.1.76.0-24", "10.1.76.0-33", "10.1.76.0/24", "fd00::-64", "",
	} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		p, err := overlay.ParseLeaseKey(name)
		if err != nil {
			return
		}
		if back, err := overlay.ParseLeaseKey(overlay.LeaseKey(p)); err != nil || back != p || p != p.Masked() {
			t.Errorf("ParseLeaseKey(%q) = %v, whose key reads as %v, %v", name, p, back, err)
		}
	})
}
