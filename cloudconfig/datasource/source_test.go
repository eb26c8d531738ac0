package datasource_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/cloudconfig/configdrive"
	"github.com/strakeproject/strake/cloudconfig/datasource"
	"github.com/strakeproject/strake/cloudconfig/network"
)

// documents maps paths to contents. The paths are on a server or in a directory.
type documents map[string]string

// serve starts a server with the documents and returns its URL.
func serve(t testing.TB, d documents) string {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, found := d[strings.TrimPrefix(r.URL.Path, "/")]
		if !found || r.Method != http.MethodGet {
			http.NotFound(w, r)
			return
		}
		fmt.Fprint(w, body)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// write writes the documents to a new directory.
func write(t testing.TB, d documents) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range d {
		path := filepath.Join(dir, filepath.FromSlash(name))
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// served returns a function that starts a server with the documents and creates a source for it.
func served(source func(*datasource.Client, string) datasource.Source) func(testing.TB, documents) datasource.Source {
	return func(t testing.TB, d documents) datasource.Source { return source(client(), serve(t, d)) }
}

// stored returns a function that writes the documents to a directory and creates a source for it.
func stored(source func(string) datasource.Source) func(testing.TB, documents) datasource.Source {
	return func(t testing.TB, d documents) datasource.Source { return source(write(t, d)) }
}

func client() *datasource.Client { return datasource.NewClient(datasource.Config{}) }

// cloudSigma returns a CloudSigma source. The serial port answers with the document
// "context".
func cloudSigma(t testing.TB, d documents) datasource.Source {
	root := write(t, documents{"sys/class/dmi/id/product_name": "CloudSigma\n", "run/systemd/netif/leases/2": ""})
	open := func() (io.ReadWriteCloser, error) {
		near, far := net.Pipe()
		go func() {
			defer far.Close()
			request := make([]byte, 4)
			if _, err := io.ReadFull(far, request); err == nil && string(request) == "<\n\n>" {
				fmt.Fprint(far, d["context"]+"\x04")
			}
		}()
		return near, nil
	}
	return datasource.CloudSigmaAt(root, open, func(mac net.HardwareAddr) ([]netip.Addr, error) {
		if mac.String() != "22:a7:a0:0d:43:48" {
			t.Errorf("asked for the interface %v", mac)
		}
		return []netip.Addr{netip.MustParseAddr("fe80::1"), netip.MustParseAddr("10.11.12.13")}, nil
	})
}

// guestInfo maps guestinfo keys, without their prefix, to values.
type guestInfo documents

func (g guestInfo) Get(_ context.Context, key string) (string, error) {
	return g[strings.TrimPrefix(key, "guestinfo.")], nil
}

func vmware(t testing.TB, d documents) datasource.Source {
	root := write(t, documents{"sys/class/dmi/id/sys_vendor": "VMware, Inc.\n"})
	return datasource.VMwareAt(client(), root, guestInfo(d).Get)
}

func ovf(t testing.TB, d documents) datasource.Source {
	return datasource.OVF(client(), filepath.Join(write(t, d), "ovf-env.xml"))
}

func packed(text string) string {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	fmt.Fprint(w, text)
	w.Close()
	return base64.StdEncoding.EncodeToString(b.Bytes())
}

func addresses(public4, private4, public6, private6 string) (a cloudconfig.Addresses) {
	for text, addr := range map[string]*netip.Addr{public4: &a.PublicIPv4, private4: &a.PrivateIPv4, public6: &a.PublicIPv6, private6: &a.PrivateIPv6} {
		if text != "" {
			*addr = netip.MustParseAddr(text)
		}
	}
	return a
}

const droplet = `{"hostname":"drop","public_keys":["ssh-rsa A"," "],
"interfaces":{"public":[{"ipv4":{"ip_address":"192.0.2.5"},"ipv6":{"ip_address":"2001:db8::5"}},{"ipv4":{"ip_address":"192.0.2.6"}}],
"private":[{"ipv4":{"ip_address":"10.0.0.5"}}]}}`

const device = `{"addresses":[
{"address":"192.0.2.7","address_family":4,"public":true},{"address":"10.0.0.7","public":false},{"address":"2001:db8::7","public":false}]}`

const sharedConfig = `<?xml version="1.0" encoding="utf-8"?><SharedConfig version="1.0.0.0"><Incarnation number="1" instance="me"/><Instances>
<Instance id="other" address="10.0.0.1"><InputEndpoints><Endpoint loadBalancedPublicAddress="192.0.2.1:22"/></InputEndpoints></Instance>
<Instance id="me" address="10.0.0.4"><InputEndpoints><Endpoint name="a" loadBalancedPublicAddress="192.0.2.4:22"/>
<Endpoint name="b" loadBalancedPublicAddress="192.0.2.9:80"/></InputEndpoints></Instance></Instances></SharedConfig>`

const ovfEnvironment = `<?xml version="1.0" encoding="UTF-8"?>
<Environment xmlns="http://schemas.dmtf.org/ovf/environment/1" xmlns:oe="http://schemas.dmtf.org/ovf/environment/1"><PlatformSection><Kind>VMware ESXi</Kind></PlatformSection>
<PropertySection><Property oe:key="guestinfo.hostname" oe:value="ovf"/><Property oe:key="guestinfo.coreos.config.data" oe:value="I2Nsb3VkLWNvbmZpZwo="/>
<Property oe:key="guestinfo.coreos.config.data.encoding" oe:value="base64"/></PropertySection></Environment>`

func TestASourceReturnsUserDataAndMetadata(t *testing.T) {
	interfaces := documents{
		"interface.0.name": "ens192", "interface.0.role": "public", "interface.0.dhcp": "no", "interface.0.ip.0.address": "192.0.2.8/24",
		"interface.0.ip.1.address": "2001:db8::8/64", "interface.0.route.0.gateway": "192.0.2.1", "interface.0.route.0.destination": "0.0.0.0/0",
		"interface.1.mac": "00:50:56:00:00:01", "interface.1.role": "private", "interface.1.ip.0.address": "10.0.0.8/8", "dns.server.0": "192.0.2.53",
		"dns.domain.0": "example.com",
	}
	guestNetwork, err := json.Marshal(interfaces)
	if err != nil {
		t.Fatal(err)
	}
	guest := documents{"hostname": "guest", "coreos.config.data": packed("#!/bin/sh\n"), "coreos.config.data.encoding": "gzip+base64", "interface.3.name": "behind a gap"}
	for key, value := range interfaces {
		guest[key] = value
	}
	for _, tt := range []struct {
		name     string
		source   func(testing.TB, documents) datasource.Source
		stored   documents
		kind     string
		userData string
		want     datasource.Metadata
	}{
		{
			"a file has no meta-data", stored(func(dir string) datasource.Source { return datasource.File(filepath.Join(dir, "a")) }),
			documents{"a": "#cloud-config\n"},
			"local-file", "#cloud-config\n",
			datasource.Metadata{},
		},
		{
			"a URL has no meta-data", served(func(c *datasource.Client, base string) datasource.Source { return datasource.URL(c, base+"/a?b=c") }),
			documents{"a": "#cloud-config\n"},
			"url", "#cloud-config\n",
			datasource.Metadata{},
		},
		{
			"the last URL on the command line counts", func(t testing.TB, d documents) datasource.Source {
				line := "root=/dev/sda cloud-config-url=http://127.0.0.1:1/ quiet cloud_config_url=\"" + serve(t, d) + "/a\" cloud-config-url= xcloud-config-url=no\n"
				return datasource.ProcCmdline(client(), filepath.Join(write(t, documents{"cmdline": line}), "cmdline"))
			},
			documents{"a": "#!/bin/sh\n"},
			"proc-cmdline", "#!/bin/sh\n",
			datasource.Metadata{},
		},
		{"an empty config drive says nothing", stored(datasource.ConfigDrive), documents{}, "cloud-drive", "", datasource.Metadata{}},
		{
			"a config drive", stored(datasource.ConfigDrive),
			documents{
				"openstack/latest/user_data":      "#cloud-config\n",
				"openstack/latest/meta_data.json": `{"hostname":"drive","public_keys":{"b":"ssh-rsa B\n","a":"ssh-rsa A"},"network_config":{"content_path":"/../content/0000"},"uuid":"x"}`,
				"openstack/content/0000":          "auto lo\n",
			},
			"cloud-drive", "#cloud-config\n",
			datasource.Metadata{Hostname: "drive", SSHKeys: []string{"ssh-rsa A", "ssh-rsa B"}, Network: datasource.Network{Format: network.Debian, Data: []byte("auto lo\n")}},
		},
		{
			"the image of a config drive", func(t testing.TB, _ documents) datasource.Source {
				drive := configdrive.Drive{UserData: []byte("#cloud-config\n"), Hostname: "drive", Network: []byte("auto lo\n")}
				path := filepath.Join(t.TempDir(), "drive.iso")
				var image bytes.Buffer
				if err := errors.Join(drive.Files().WriteImage(&image), os.WriteFile(path, image.Bytes(), 0o644)); err != nil {
					t.Fatal(err)
				}
				return datasource.ConfigDrive(path)
			}, nil,
			"cloud-drive", "#cloud-config\n",
			datasource.Metadata{Hostname: "drive", Network: datasource.Network{Format: network.Debian, Data: []byte("auto lo\n")}},
		},
		{
			"OpenStack", served(datasource.OpenStack),
			documents{
				"openstack/latest/user_data":       "#cloud-config\n",
				"openstack/latest/meta_data.json":  `{"hostname":"stack","public_keys":{"a":"ssh-rsa A"},"network_config":{"content_path":"/content/0000"}}`,
				"openstack/content/0000":           "auto lo\n",
				"2009-04-04/meta-data/local-ipv4":  "10.0.0.3\n",
				"2009-04-04/meta-data/public-ipv4": "",
			},
			"openstack-metadata-service", "#cloud-config\n",
			datasource.Metadata{
				Hostname: "stack", SSHKeys: []string{"ssh-rsa A"}, Addresses: addresses("", "10.0.0.3", "", ""),
				Network: datasource.Network{Format: network.Debian, Data: []byte("auto lo\n")},
			},
		},
		{
			"EC2 of version 1", served(datasource.EC2),
			documents{
				"2009-04-04/": "meta-data\nuser-data\n", "2009-04-04/user-data": "#cloud-config\n", "2009-04-04/meta-data/public-keys": "0=mine\n1=yours\n",
				"2009-04-04/meta-data/public-keys/0/openssh-key": "ssh-rsa A mine\n", "2009-04-04/meta-data/public-keys/1/openssh-key": "ssh-rsa B\n",
				"2009-04-04/meta-data/hostname": "host extra", "2009-04-04/meta-data/local-ipv4": "10.0.0.2", "2009-04-04/meta-data/public-ipv4": "192.0.2.2",
			},
			"ec2-metadata-service", "#cloud-config\n",
			datasource.Metadata{Hostname: "host", SSHKeys: []string{"ssh-rsa A mine", "ssh-rsa B"}, Addresses: addresses("192.0.2.2", "10.0.0.2", "", "")},
		},
		{"EC2 without anything", served(datasource.EC2), documents{"2009-04-04/": ""}, "ec2-metadata-service", "", datasource.Metadata{}},
		{
			"DigitalOcean", served(datasource.DigitalOcean),
			documents{"metadata/v1": "", "metadata/v1/user-data": "#!a", "metadata/v1.json": droplet},
			"digitalocean-metadata-service", "#!a",
			datasource.Metadata{
				Hostname: "drop", SSHKeys: []string{"ssh-rsa A"}, Addresses: addresses("192.0.2.5", "10.0.0.5", "2001:db8::5", ""),
				Network: datasource.Network{Format: network.DigitalOcean, Data: []byte(droplet)},
			},
		},
		{
			"Packet", served(datasource.Packet),
			documents{"": "", "userdata": "#!a", "metadata": `{"hostname":"pack","ssh_keys":["ssh-rsa A"],"network":` + device + `}`},
			"packet-metadata-service", "#!a",
			datasource.Metadata{
				Hostname: "pack", SSHKeys: []string{"ssh-rsa A"}, Addresses: addresses("192.0.2.7", "10.0.0.7", "2001:db8::7", ""),
				Network: datasource.Network{Format: network.Packet, Data: []byte(device)},
			},
		},
		{"Azure before its agent knows", stored(datasource.Waagent), documents{"provisioned": ""}, "waagent", "", datasource.Metadata{}},
		{
			"Azure", stored(datasource.Waagent),
			documents{"provisioned": "", "CustomData": "#!a", "SharedConfig.xml": sharedConfig},
			"waagent", "#!a",
			datasource.Metadata{Addresses: addresses("192.0.2.4", "10.0.0.4", "", "")},
		},
		{
			"CloudSigma", cloudSigma,
			documents{"context": `{"name":"","uuid":"65b2fb23","meta":{"base64_fields":"a, cloudinit-user-data","cloudinit-user-data":"I2Ns\nb3Vk","ssh_public_key":"ssh-rsa A"},
				"nics":[{"ip_v4_conf":{"conf":"dhcp","ip":{"uuid":"192.0.2.10"}},"ip_v6_conf":null,"mac":"22:a7:a0:0d:43:47","vlan":null},
				{"ip_v4_conf":{"conf":"manual","ip":null},"mac":"22:a7:a0:0d:43:48","vlan":{"uuid":"1"}}]}`},
			"server-context", "#cloud",
			datasource.Metadata{Hostname: "65b2fb23", SSHKeys: []string{"ssh-rsa A"}, Addresses: addresses("192.0.2.10", "10.11.12.13", "", "")},
		},
		{
			"VMware", vmware, guest, "vmware", "#!/bin/sh\n",
			datasource.Metadata{Hostname: "guest", Addresses: addresses("192.0.2.8", "10.0.0.8", "2001:db8::8", ""), Network: datasource.Network{Format: network.VMware, Data: guestNetwork}},
		},
		{
			"VMware prefers the OVF environment", vmware,
			documents{"ovfEnv": ovfEnvironment, "hostname": "guest", "interface.0.dhcp": "yes"},
			"vmware", "#cloud-config\n",
			datasource.Metadata{Hostname: "ovf", Network: datasource.Network{Format: network.VMware, Data: []byte(`{"interface.0.dhcp":"yes"}`)}},
		},
		{
			"VMware names a URL", func(t testing.TB, d documents) datasource.Source {
				return vmware(t, documents{"coreos.config.url": serve(t, d) + "/a", "coreos.config.data.encoding": "b64"})
			}, documents{"a": "IyFh"}, "vmware", "#!a", datasource.Metadata{},
		},
		{"an OVF environment in a file", ovf, documents{"ovf-env.xml": ovfEnvironment}, "vmware", "#cloud-config\n", datasource.Metadata{Hostname: "ovf"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			source := tt.source(t, tt.stored)
			if got := source.Type(); got != tt.kind {
				t.Errorf("Type() = %q, want %q", got, tt.kind)
			}
			if err := source.Available(t.Context()); err != nil {
				t.Fatalf("Available() = %v, want nil", err)
			}
			data, err := source.UserData(t.Context())
			if err != nil || string(data) != tt.userData {
				t.Errorf("UserData() = %q, %v, want %q", data, err, tt.userData)
			}
			meta, err := source.Metadata(t.Context())
			if err != nil || !reflect.DeepEqual(*meta, tt.want) {
				t.Errorf("Metadata() = %+v, %v, want %+v", meta, err, tt.want)
			}
		})
	}
}

// The service refuses requests without its header.
func TestGCERequestsHaveTheFlavorHeader(t *testing.T) {
	const root = "/computeMetadata/v1/"
	paths := documents{
		root: "instance/\n", root + "instance/attributes/user-data": "#!a", root + "instance/hostname": "gce.internal",
		root + "instance/network-interfaces/0/access-configs/0/external-ip": "192.0.2.3", root + "instance/network-interfaces/0/ip": "10.0.0.3",
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Metadata-Flavor") != "Google" {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		fmt.Fprint(w, paths[r.URL.Path])
	}))
	defer server.Close()
	source := datasource.GCE(client(), server.URL+"/")
	if err := source.Available(t.Context()); err != nil {
		t.Fatal(err)
	}
	data, err := source.UserData(t.Context())
	if err != nil || string(data) != "#!a" {
		t.Errorf("UserData() = %q, %v", data, err)
	}
	want := datasource.Metadata{Hostname: "gce.internal", Addresses: addresses("192.0.2.3", "10.0.0.3", "", "")}
	if meta, err := source.Metadata(t.Context()); err != nil || !reflect.DeepEqual(*meta, want) {
		t.Errorf("Metadata() = %+v, %v, want %+v", meta, err, want)
	}
}

func TestAnErrorInMetadataNamesItsField(t *testing.T) {
	for _, tt := range []struct {
		source func(testing.TB, documents) datasource.Source
		stored documents
		want   string
	}{
		{served(datasource.EC2), documents{"2009-04-04/meta-data/public-keys": "0=a\nmine\n"}, `malformed public key: "mine"`},
		{served(datasource.EC2), documents{"2009-04-04/meta-data/public-keys": "../..=a\n"}, `malformed public key: "../..=a"`},
		{served(datasource.EC2), documents{"2009-04-04/meta-data/local-ipv4": "<html>"}, "2009-04-04/meta-data/local-ipv4"},
		{served(datasource.DigitalOcean), documents{"metadata/v1.json": `{"interfaces":{"private":[{"ipv6":{"ip_address":"x"}}]}}`}, "interfaces.private[0].ipv6.ip_address"},
		{served(datasource.EC2), documents{"2009-04-04/meta-data/public-ipv4": "fe80::1%a\nb"}, `"fe80::1%a\nb" is an address of one link`},
		{served(datasource.DigitalOcean), documents{"metadata/v1.json": `{"hostname":1}`}, "metadata/v1.json"},
		{served(datasource.Packet), documents{"metadata": `{"network":{"addresses":[{},{"address":"x"}]}}`}, "network.addresses[1].address"},
		{served(datasource.OpenStack), documents{"openstack/latest/meta_data.json": `{`}, "openstack/latest/meta_data.json: "},
		{stored(datasource.ConfigDrive), documents{"openstack/latest/meta_data.json": `[]`}, "openstack/latest/meta_data.json: "},
		{stored(datasource.Waagent), documents{"SharedConfig.xml": `<a`}, "SharedConfig.xml: "},
		{stored(datasource.Waagent), documents{"SharedConfig.xml": strings.ReplaceAll(sharedConfig, "192.0.2.4:22", "192.0.2.4")}, "loadBalancedPublicAddress of instance me"},
		{cloudSigma, documents{"context": "{"}, "server context: "},
		{cloudSigma, documents{"context": `{"nics":[{"mac":"x","vlan":{"uuid":"1"}}]}`}, "server context: nics[0]: "},
		{vmware, documents{"interface.0.dhcp": "maybe"}, `invalid DHCP option: "maybe"`},
		{vmware, documents{"interface.0.role": "other"}, `unrecognized role: "other"`},
		{vmware, documents{"interface.0.ip.0.address": "10.0.0.1"}, "interface.0.ip.0.address: "},
		{vmware, documents{"interface.0.route.0.gateway": "10.0.0.1"}, "interface.0.route.0: missing destination key"},
		{vmware, documents{"interface.0.route.0.destination": "10.0.0.0/8"}, "interface.0.route.0: missing gateway key"},
		{vmware, documents{"ovfEnv": "no XML"}, "guestinfo.ovfEnv: "},
		{ovf, documents{"ovf-env.xml": "no XML"}, "ovf-env.xml: OVF environment: "},
	} {
		source := tt.source(t, tt.stored)
		if meta, err := source.Metadata(t.Context()); err == nil || !strings.Contains(err.Error(), tt.want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s: Metadata() of %v = %+v, %v, want an error with %q", source.Type(), tt.stored, meta, err, tt.want)
		}
	}
}

func TestUserDataWithAWrongEncodingIsRefused(t *testing.T) {
	for _, tt := range []struct {
		source datasource.Source
		want   string
	}{
		{vmware(t, documents{"coreos.config.data": "a", "coreos.config.data.encoding": "rot13"}), `unsupported encoding "rot13"`},
		{vmware(t, documents{"coreos.config.data": "?", "coreos.config.data.encoding": "b64"}), "unable to decode base64"},
		{vmware(t, documents{"coreos.config.data": "YQ==", "coreos.config.data.encoding": "gz+b64"}), "unable to decode gzip"},
		{vmware(t, documents{"coreos.config.data": packed(strings.Repeat(" ", 17<<20)), "coreos.config.data.encoding": "gz+b64"}), "too large"},
		{cloudSigma(t, documents{"context": `{"meta":{"base64_fields":"cloudinit-user-data","cloudinit-user-data":"?"}}`}), "unable to decode base64"},
	} {
		if data, err := tt.source.UserData(t.Context()); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: UserData() = %.20q, %v, want an error with %q", tt.source.Type(), data, err, tt.want)
		}
	}
}

func TestAnUnavailableSourceSaysWhetherARetryHelps(t *testing.T) {
	empty := t.TempDir()
	missing := filepath.Join(empty, "missing")
	quiet := filepath.Join(write(t, documents{"cmdline": "quiet\n"}), "cmdline")
	other := write(t, documents{"sys/class/dmi/id/product_name": "KVM\n", "sys/class/dmi/id/sys_vendor": "QEMU\n"})
	sigma := write(t, documents{"sys/class/dmi/id/product_name": "CloudSigma\n"})
	nothing := serve(t, documents{})
	for _, tt := range []struct {
		name   string
		source datasource.Source
		never  bool
	}{
		{"no file", datasource.File(missing), true},
		{"no document at a URL", datasource.URL(client(), nothing), true},
		{"no URL", datasource.URL(client(), "ftp://127.0.0.1/"), true},
		{"no host", datasource.URL(client(), "http:///a"), true},
		{"no server", datasource.URL(client(), "http://127.0.0.1:1/"), false},
		{"no drive yet", datasource.ConfigDrive(missing), false},
		{"a drive that is a file", datasource.ConfigDrive(quiet), true},
		{"no agent yet", datasource.Waagent(empty), false},
		{"no service yet", datasource.EC2(client(), nothing), false},
		{"no URL on the command line", datasource.ProcCmdline(client(), quiet), true},
		{"no command line", datasource.ProcCmdline(client(), missing), true},
		{"hardware of another maker", datasource.CloudSigmaAt(other, nil, nil), true},
		{"no lease yet", datasource.CloudSigmaAt(sigma, nil, nil), false},
		{"another hypervisor", datasource.VMwareAt(client(), other, nil), true},
		{"a machine without firmware", datasource.VMwareAt(client(), empty, nil), true},
		{"no OVF environment", datasource.OVF(client(), missing), true},
	} {
		err := tt.source.Available(t.Context())
		if err == nil || errors.Is(err, datasource.ErrPermanent) != tt.never {
			t.Errorf("%s: Available() = %v, want an error, for ever: %v", tt.name, err, tt.never)
		}
	}
}

func TestAConfigDriveCannotReadFilesOutsideOfIt(t *testing.T) {
	outside := filepath.Join(write(t, documents{"secret": "secret"}), "secret")
	dir := write(t, documents{"openstack/latest/meta_data.json": `{"network_config":{"content_path":"../../secret"}}`})
	if err := os.Symlink(outside, filepath.Join(dir, "openstack", "latest", "user_data")); err != nil {
		t.Skipf("no links here: %v", err)
	}
	drive := datasource.ConfigDrive(dir)
	if data, err := drive.UserData(t.Context()); err == nil {
		t.Errorf("UserData() through a link = %q, want an error", data)
	}
	if meta, err := drive.Metadata(t.Context()); err != nil || meta.Network.Format != "" {
		t.Errorf("Metadata() = %+v, %v, want none of the network", meta, err)
	}
}

// The test replaces vmtoolsd with a script.
func TestGuestinfoIsReadThroughVmtoolsd(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("needs a shell")
	}
	path := filepath.Join(t.TempDir(), "vmtoolsd")
	script := "#!/bin/sh\ncase \"$1 $2\" in\n'--cmd info-get guestinfo.hostname') printf 'tools\\n' ;;\n*.broken) echo 'Failed to send' >&2; exit 1 ;;\n*) echo 'No value found' >&2; exit 1 ;;\nesac\n"
	if err := os.WriteFile(path, []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	tools := datasource.Vmtoolsd(path)
	for key, want := range map[string]string{"guestinfo.hostname": "tools", "guestinfo.other": ""} {
		if got, err := tools(t.Context(), key); err != nil || got != want {
			t.Errorf("Get(%q) = %q, %v, want %q", key, got, err, want)
		}
	}
	if _, err := tools(t.Context(), "guestinfo.broken"); err == nil || !strings.Contains(err.Error(), "Failed to send") {
		t.Errorf("Get() of what fails = %v, want what the program said", err)
	}
	if _, err := datasource.Vmtoolsd(path+"x")(t.Context(), "guestinfo.hostname"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Get() without the program = %v, want that there is none", err)
	}
	t.Setenv("PATH", t.TempDir())
	if _, err := datasource.Vmtoolsd("vmtoolsd")(t.Context(), "guestinfo.hostname"); err == nil || !strings.Contains(err.Error(), "open-vm-tools") {
		t.Errorf("Get() without the program = %v, want the package that has it", err)
	}
}

// scripted is a fake source that becomes available after a given time.
type scripted struct {
	name  string
	up    time.Duration // negative: never available
	takes time.Duration // duration of each call of Available
	err   error         // returned until the source is available
	start time.Time
	looks *[]time.Duration // times of the calls of Available; can be nil
}

func (s scripted) Type() string { return s.name }

func (s scripted) Available(ctx context.Context) error {
	if s.looks != nil {
		*s.looks = append(*s.looks, time.Since(s.start))
	}
	select {
	case <-time.After(s.takes):
	case <-ctx.Done():
		return ctx.Err()
	}
	if s.up < 0 || time.Since(s.start) < s.up {
		return s.err
	}
	return nil
}

func (s scripted) UserData(context.Context) ([]byte, error) { return nil, nil }

func (s scripted) Metadata(context.Context) (*datasource.Metadata, error) { return nil, nil }

var errAbsent = errors.New("absent")

// The test checks which source is selected, and when.
func TestSelectPrefersTheFirstAvailableSource(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct {
		name    string
		sources []scripted
		timeout time.Duration // default: no timeout
		want    string        // empty: no source
		after   time.Duration
	}{
		{"both are there", []scripted{{name: "a"}, {name: "b"}}, 0, "a", 0},
		{"the first is slower", []scripted{{name: "a", takes: 500 * ms}, {name: "b"}}, 0, "a", 500 * ms},
		{"the first says no", []scripted{{name: "a", up: -1, takes: 500 * ms, err: errAbsent}, {name: "b"}}, 0, "b", 500 * ms},
		{"the first says nothing", []scripted{{name: "a", takes: time.Hour}, {name: "b", takes: 10 * ms}}, 0, "b", 2010 * ms},
		{"the second is silent", []scripted{{name: "a"}, {name: "b", takes: time.Hour}}, 0, "a", 0},
		{"one comes up later", []scripted{{name: "a", up: -1, err: datasource.ErrPermanent}, {name: "b", up: 650 * ms, err: errAbsent}}, 0, "b", 700 * ms},
		{"none will come", []scripted{{name: "a", up: -1, err: datasource.ErrPermanent}, {name: "b", up: -1, takes: ms, err: datasource.ErrPermanent}}, 0, "", ms},
		{"none comes", []scripted{{name: "a", up: -1, err: errAbsent}, {name: "b", takes: time.Hour}}, 0, "", 5 * time.Minute},
		{"none comes in the time given", []scripted{{name: "a", up: -1, err: errAbsent}}, time.Second, "", time.Second},
		{"one is there at the end, another silent", []scripted{{name: "a", takes: time.Hour}, {name: "b"}}, time.Second, "b", time.Second},
		{"none is given", nil, 0, "", 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				var sources []datasource.Source
				for _, s := range tt.sources {
					s.start = start
					sources = append(sources, s)
				}
				ctx := t.Context()
				if tt.timeout > 0 {
					var cancel context.CancelFunc
					ctx, cancel = context.WithTimeout(ctx, tt.timeout)
					defer cancel()
				}
				source, err := datasource.Select(ctx, sources...)
				got := ""
				if err == nil {
					got = source.Type()
				} else if !errors.Is(err, datasource.ErrNone) || strings.Contains(err.Error(), "\n") {
					t.Errorf("Select() fails with %q, want one line of ErrNone", err)
				}
				if took := time.Since(start); got != tt.want || took != tt.after {
					t.Errorf("Select() = %q (%v) after %v, want %q after %v", got, err, took, tt.want, tt.after)
				}
			})
		})
	}
}

func TestSelectReportsTheErrorOfEachSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := time.Now()
		_, err := datasource.Select(t.Context(),
			scripted{name: "a", up: -1, err: errAbsent, start: now},
			scripted{name: "b", takes: time.Hour, start: now},
		)
		const want = "no datasource available within 5m0s: a: absent; b: no answer"
		if err == nil || err.Error() != want || !errors.Is(err, errAbsent) {
			t.Errorf("Select() = %v, want %q", err, want)
		}
	})
}

func TestSelectPollsWithBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var looks []time.Duration
		start := time.Now()
		source := scripted{name: "a", up: 2 * time.Minute, err: errAbsent, start: start, looks: &looks}
		if _, err := datasource.Select(t.Context(), source); err != nil {
			t.Fatal(err)
		}
		// The delay doubles from 100 ms, up to 30 s.
		want := []time.Duration{0, 100, 300, 700, 1500, 3100, 6300, 12700, 25500, 51100, 81100, 111100, 141100}
		if len(looks) != len(want) {
			t.Fatalf("looked at %v, want %v ms", looks, want)
		}
		for i, at := range looks {
			if at != want[i]*time.Millisecond {
				t.Errorf("look %d at %v, want %v", i, at, want[i]*time.Millisecond)
			}
		}
	})
}

// The test also fails if a goroutine remains.
func TestSelectEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeoutCause(t.Context(), time.Second, errAbsent)
		defer cancel()
		now := time.Now()
		_, err := datasource.Select(ctx,
			scripted{name: "a", takes: time.Hour, start: now}, scripted{name: "b", up: -1, err: errors.New("no"), start: now},
		)
		if !errors.Is(err, errAbsent) || time.Since(now) != time.Second {
			t.Errorf("Select() = %v after %v, want the cause of the end after 1s", err, time.Since(now))
		}
	})
}
