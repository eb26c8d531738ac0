package cluster_test

import (
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/cloudconfig/cluster"
)

func machines(t *testing.T, n int, first string) []cluster.Machine {
	t.Helper()
	list, err := cluster.Machines("core", n, netip.MustParseAddr(first))
	if err != nil {
		t.Fatal(err)
	}
	return list
}

func TestMachinesHaveConsecutiveAddresses(t *testing.T) {
	list := machines(t, 3, "10.0.0.255")
	if got, want := list[2], (cluster.Machine{Name: "core3", Address: netip.MustParseAddr("10.0.1.1")}); got != want {
		t.Errorf("the third machine is %v, want %v", got, want)
	}
	if _, err := cluster.Machines("core", 3, netip.MustParseAddr("255.255.255.254")); err == nil {
		t.Error("Machines() beyond the last address succeeds")
	}
	if list, err := cluster.Machines("core", 2, netip.Addr{}); err != nil || list[1].Address.IsValid() {
		t.Errorf("Machines() without an address = %v, %v, want names only", list, err)
	}
}

func TestConfigsWithCertificatesOpenNoPlainPort(t *testing.T) {
	common := &cloudconfig.Config{CoreOS: cloudconfig.CoreOS{
		Etcd2: cloudconfig.Environment{{Name: "ETCD_CERT_FILE", Value: "/c.pem"}, {Name: "ETCD_PEER_CERT_FILE", Value: "/p.pem"}},
	}}
	c := cluster.Cluster{Machines: machines(t, 2, "10.0.0.1")}
	etcd := c.Configs(common)[1].CoreOS.Etcd2
	for name, want := range map[string]string{
		"ETCD_LISTEN_CLIENT_URLS":          "https://0.0.0.0:2379",
		"ETCD_ADVERTISE_CLIENT_URLS":       "https://10.0.0.2:2379",
		"ETCD_LISTEN_PEER_URLS":            "https://0.0.0.0:2380",
		"ETCD_INITIAL_ADVERTISE_PEER_URLS": "https://10.0.0.2:2380",
		"ETCD_INITIAL_CLUSTER":             "core1=https://10.0.0.1:2380,core2=https://10.0.0.2:2380",
	} {
		if got := etcd.Lookup(name); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
}

func TestTheInitialClusterHasTheSchemeOfThePeerURLs(t *testing.T) {
	c := cluster.Cluster{Machines: machines(t, 2, "10.0.0.1")}
	for options, scheme := range map[string]string{
		"initial-advertise-peer-urls: https://<IP>:2380":                            "https",
		"listen-peer-urls: https://0.0.0.0:2380":                                    "https",
		"advertise-client-urls: https://<IP>:2379":                                  "http",
		"initial-advertise-peer-urls: http://<IP>:2380\n    peer-cert-file: /p.pem": "http",
	} {
		configs, err := c.Render([]byte("#cloud-config\ncoreos:\n  etcd2:\n    initial-cluster: <INITIAL_CLUSTER>\n    " + options + "\n"))
		if err != nil {
			t.Fatal(err)
		}
		want := fmt.Sprintf("initial-cluster: core1=%[1]s://10.0.0.1:2380,core2=%[1]s://10.0.0.2:2380\n", scheme)
		if got := string(configs[1]); !strings.Contains(got, want) {
			t.Errorf("with %q: got\n%s\nwant the line %q", options, got, want)
		}
	}
}

func TestConfigsKeepTheOptionsOfTheCommonConfig(t *testing.T) {
	common := &cloudconfig.Config{SSHAuthorizedKeys: []string{"ssh-ed25519 A"}, CoreOS: cloudconfig.CoreOS{
		Etcd2: cloudconfig.Environment{{Name: "ETCD_DEBUG", Value: "true"}, {Name: "ETCD_LISTEN_CLIENT_URLS", Value: "http://127.0.0.1:2379"}},
	}}
	c := cluster.Cluster{Machines: machines(t, 2, "10.0.0.1"), SSHKeys: []string{"ssh-ed25519 B"}}
	configs := c.Configs(common)
	second := configs[1]
	if got := strings.Join(second.SSHAuthorizedKeys, ","); second.Hostname != "core2" || got != "ssh-ed25519 A,ssh-ed25519 B" {
		t.Errorf("the second config has the name %q and the keys %q", second.Hostname, got)
	}
	for name, want := range map[string]string{
		"ETCD_DEBUG":                       "true",
		"ETCD_LISTEN_CLIENT_URLS":          "http://127.0.0.1:2379",
		"ETCD_NAME":                        "core2",
		"ETCD_INITIAL_ADVERTISE_PEER_URLS": "http://10.0.0.2:2380",
		"ETCD_INITIAL_CLUSTER":             "core1=http://10.0.0.1:2380,core2=http://10.0.0.2:2380",
		"ETCD_DISCOVERY":                   "",
	} {
		if got := second.CoreOS.Etcd2.Lookup(name); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
	if got := second.CoreOS.Fleet.Lookup("FLEET_PUBLIC_IP"); got != "10.0.0.2" {
		t.Errorf("FLEET_PUBLIC_IP is %q, want 10.0.0.2", got)
	}
	if len(common.CoreOS.Etcd2) != 2 || len(common.SSHAuthorizedKeys) != 1 {
		t.Errorf("Configs() changed the common config: %+v", common)
	}

	c.Discovery = "https://discovery.example/token"
	etcd := c.Configs(common)[0].CoreOS.Etcd2
	if etcd.Lookup("ETCD_DISCOVERY") != c.Discovery || etcd.Lookup("ETCD_INITIAL_CLUSTER") != "" {
		t.Errorf("with a discovery token the options are %v, want ETCD_DISCOVERY and no ETCD_INITIAL_CLUSTER", etcd)
	}
}

func TestMachinesWithoutAddressesUseTheirNames(t *testing.T) {
	c := cluster.Cluster{Machines: []cluster.Machine{{Name: "a"}, {Name: "b"}}}
	config := c.Configs(&cloudconfig.Config{})[0]
	if got, want := config.CoreOS.Etcd2.Lookup("ETCD_INITIAL_CLUSTER"), "a=http://a:2380,b=http://b:2380"; got != want {
		t.Errorf("ETCD_INITIAL_CLUSTER is %q, want %q", got, want)
	}
}

// This test checks only errors. The tests of the command coreos-cloudinit render whole templates.
func TestRenderNamesTheLineOfAnError(t *testing.T) {
	c := cluster.Cluster{Machines: machines(t, 2, "10.0.0.1")}
	_, err := c.Render([]byte("#cloud-config\nssh_authorized_keys:\n- <SSH_KEY>\n"))
	if missing, ok := errors.AsType[*cluster.MissingError](err); !ok || missing.Line != 3 || missing.Placeholder != "<SSH_KEY>" {
		t.Errorf("Render() without keys = %v, want a MissingError for <SSH_KEY> in line 3", err)
	}
	_, err = c.Render([]byte("#cloud-config\ncoreos: {update: {reboot-strategy: <IP>}}\n"))
	if err == nil || !strings.Contains(err.Error(), "for core1: line 2: error") {
		t.Errorf("Render() of an invalid config = %v, want an error in line 2", err)
	}
}

// Configs and Render must agree for any cluster: a template with all placeholders gives the
// same configs as the Go API, and both can be parsed.
func TestAnyClusterHasTheSameConfigsFromATemplate(t *testing.T) {
	const template = `#cloud-config
hostname: <HOSTNAME>
ssh_authorized_keys:
- <SSH_KEY>
coreos:
  fleet: {public-ip: <IP>}
  etcd2:
    name: <HOSTNAME>
    advertise-client-urls: http://<IP>:2379
    initial-advertise-peer-urls: http://<IP>:2380
    listen-client-urls: http://0.0.0.0:2379
    listen-peer-urls: http://0.0.0.0:2380
    %s
`
	rapid.Check(t, func(t *rapid.T) {
		first := netip.AddrFrom4([4]byte{10, 0, rapid.Byte().Draw(t, "network"), rapid.Byte().Draw(t, "host")})
		machines, err := cluster.Machines(rapid.StringMatching(`[a-z][a-z0-9-]{0,5}`).Draw(t, "prefix"), rapid.IntRange(1, 9).Draw(t, "n"), first)
		if err != nil {
			t.Fatal(err)
		}
		c := cluster.Cluster{Machines: machines, SSHKeys: rapid.SliceOfN(rapid.StringMatching(`ssh-ed25519 [A-Za-z0-9+/]{4} [a-z]+@[a-z]+`), 1, 3).Draw(t, "keys")}
		option := "initial-cluster: <INITIAL_CLUSTER>"
		if rapid.Bool().Draw(t, "discovery") {
			c.Discovery = "https://discovery.example/" + rapid.StringMatching(`[0-9a-f]{32}`).Draw(t, "token")
			option = "discovery: " + rapid.SampledFrom([]string{"<DISCOVERY>", "https://discovery.etcd.io/<TOKEN>"}).Draw(t, "placeholder")
		}
		texts, err := c.Render(fmt.Appendf(nil, template, option))
		if err != nil {
			t.Fatal(err)
		}
		for i, config := range c.Configs(&cloudconfig.Config{}) {
			text, err := cloudconfig.Marshal(config)
			if err != nil {
				t.Fatal(err)
			}
			want, err := cloudconfig.Parse(text)
			if err != nil {
				t.Fatalf("%v in\n%s", err, text)
			}
			if got, err := cloudconfig.Parse(texts[i]); err != nil || !reflect.DeepEqual(got, want) {
				t.Fatalf("the template gives (%v)\n%s\nwant the same as\n%s", err, texts[i], text)
			}
		}
	})
}

func TestAKeyStaysTextInATemplate(t *testing.T) {
	for _, key := range []string{`ssh-ed25519 AAAA work: laptop`, `from="a,b",command="c #d" ssh-ed25519 AAAA it's`, `ssh-ed25519 AAAA PC\user`} {
		for _, value := range []string{"\n- <SSH_KEY>", "\r\n  - \"<SSH_KEY>\"\r", "\n- '<SSH_KEY>' # mine", " [<SSH_KEY>]"} {
			c := cluster.Cluster{Machines: machines(t, 1, "10.0.0.1"), SSHKeys: []string{key}}
			texts, err := c.Render([]byte("#cloud-config\nssh_authorized_keys:" + value + "\n"))
			if err != nil {
				t.Fatalf("%q in %q: %v", key, value, err)
			}
			if got, err := cloudconfig.Parse(texts[0]); err != nil || len(got.SSHAuthorizedKeys) != 1 || got.SSHAuthorizedKeys[0] != key {
				t.Errorf("%q in %q: got %s, %v", key, value, texts[0], err)
			}
		}
	}
}
