package datasource

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/cloudconfig/configdrive"
	"github.com/strakeproject/strake/cloudconfig/network"
)

// File returns a source for user-data in a local file. The source has no meta-data. Select does
// not wait until the file exists.
func File(path string) Source { return file{path: path} }

// noMetadata implements Source.Metadata for sources that have only user-data.
type noMetadata struct{}

func (noMetadata) Metadata(context.Context) (*Metadata, error) { return &Metadata{}, nil }

type file struct {
	noMetadata
	path string
}

func (file) Type() string { return "local-file" }

func (f file) Available(context.Context) error { return checkFile(f.path) }

func (f file) UserData(context.Context) ([]byte, error) { return readFile(f.path, maxUserData) }

func checkFile(path string) error {
	if _, err := os.Stat(path); err != nil {
		return permanent("%w", err)
	}
	return nil
}

// URL returns a source for user-data at an HTTP or HTTPS URL. The source has no meta-data. Select
// does not retry if the server answers that the document does not exist.
func URL(c *Client, url string) Source { return remote{client: c, url: url} }

type remote struct {
	noMetadata
	client *Client
	url    string
}

func (remote) Type() string { return "url" }

func (u remote) Available(ctx context.Context) error {
	_, err := u.client.getOnce(ctx, request{url: u.url, limit: maxUserData})
	if err != nil && !retryable(err) {
		return fmt.Errorf("%w: %w", ErrPermanent, err)
	}
	return err
}

func (u remote) UserData(ctx context.Context) ([]byte, error) {
	return u.client.get(ctx, request{url: u.url, limit: maxUserData})
}

// ProcCmdline returns a source for user-data at a URL. It reads the URL from the last parameter
// cloud-config-url=URL in the kernel command line. The source has no meta-data. It is available
// even if the URL does not work. If path is empty, the command line is read from /proc/cmdline.
func ProcCmdline(c *Client, path string) Source {
	return procCmdline{client: c, path: cmp.Or(path, "/proc/cmdline")}
}

type procCmdline struct {
	noMetadata
	client *Client
	path   string
}

func (procCmdline) Type() string { return "proc-cmdline" }

func (p procCmdline) Available(context.Context) error {
	_, err := p.url()
	return err
}

func (p procCmdline) UserData(ctx context.Context) ([]byte, error) {
	url, err := p.url()
	if err != nil {
		return nil, err
	}
	return URL(p.client, url).UserData(ctx)
}

func (p procCmdline) url() (string, error) {
	line, err := readFile(p.path, maxMetadata)
	if err != nil {
		return "", permanent("%w", err)
	}
	url := ""
	for word := range strings.FieldsSeq(string(line)) {
		// The kernel accepts quotes around a parameter and around its value.
		name, value, _ := strings.Cut(strings.Trim(word, `"`), "=")
		if strings.ReplaceAll(name, "_", "-") == "cloud-config-url" {
			url = cmp.Or(strings.Trim(value, `"`), url)
		}
	}
	if url == "" {
		return "", permanent("%s: no cloud-config-url", p.path)
	}
	return url, nil
}

// linkLocalURL is the URL of the metadata service on most platforms.
const linkLocalURL = "http://169.254.169.254/"

const (
	ec2Version      = "2009-04-04/" // of the meta-data
	ec2TokenSeconds = 6 * 60 * 60
	// ec2TokenTimeout limits a token request. It is short because, in a container, the response
	// often never arrives: EC2 limits its number of network hops.
	ec2TokenTimeout = 2 * time.Second
	ec2MaxKeys      = 1000
)

// EC2 returns a source for the metadata service of Amazon EC2 and compatible platforms, by
// default at http://169.254.169.254/. It uses version 2 of the service (IMDSv2) with a session
// token. If the service has no tokens, it uses version 1.
func EC2(c *Client, base string) Source {
	return &ec2{service: newService(c, base, linkLocalURL)}
}

type ec2 struct {
	service

	mu       sync.Mutex
	hasToken bool   // token is valid; guarded by mu
	token    string // empty for version 1; guarded by mu
}

func (*ec2) Type() string { return "ec2-metadata-service" }

func (e *ec2) Available(ctx context.Context) error {
	_, err := e.client.getOnce(ctx, e.request(ctx, ec2Version, maxMetadata))
	if unauthorized(err) {
		e.dropToken()
	}
	return err
}

func (e *ec2) UserData(ctx context.Context) ([]byte, error) {
	return e.get(ctx, ec2Version+"user-data", maxUserData)
}

func (e *ec2) Metadata(ctx context.Context) (*Metadata, error) {
	get, m := getter(e.get), &Metadata{}
	var err error
	if m.SSHKeys, err = ec2Keys(ctx, get); err != nil {
		return m, err
	}
	if m.Hostname, err = get.word(ctx, ec2Version+"meta-data/hostname"); err != nil {
		return m, err
	}
	return m, ec2Addresses(ctx, get, m)
}

func ec2Addresses(ctx context.Context, get getter, m *Metadata) error {
	if err := get.addr(ctx, ec2Version+"meta-data/local-ipv4", &m.Addresses, setPrivate); err != nil {
		return err
	}
	return get.addr(ctx, ec2Version+"meta-data/public-ipv4", &m.Addresses, setPublic)
}

// ec2Keys reads the SSH keys. The document public-keys lists them in lines like
// "0=name".
func ec2Keys(ctx context.Context, get getter) ([]string, error) {
	const path = ec2Version + "meta-data/public-keys"
	list, err := get(ctx, path, maxMetadata)
	if err != nil {
		return nil, err
	}
	var keys []string
	for line := range strings.Lines(string(list)) {
		if line = strings.TrimSpace(line); line == "" {
			continue
		}
		index, _, found := strings.Cut(line, "=")
		if _, err := strconv.ParseUint(index, 10, 32); err != nil || !found {
			return nil, fmt.Errorf("%s: malformed public key: %q", path, line)
		}
		if len(keys) == ec2MaxKeys {
			return nil, fmt.Errorf("%s: more than %d keys", path, ec2MaxKeys)
		}
		key, err := get(ctx, path+"/"+index+"/openssh-key", maxMetadata)
		if err != nil {
			return nil, err
		}
		keys = appendKey(keys, string(key))
	}
	return keys, nil
}

// get downloads a document, or returns nil if it does not exist. If the session token has expired,
// the download is retried with a new token, at most twice.
func (e *ec2) get(ctx context.Context, path string, limit int64) ([]byte, error) {
	wait := backoff{first: firstRetry, longest: slowestRetry}
	for attempt := 1; ; attempt++ {
		data, err := e.client.get(ctx, e.request(ctx, path, limit))
		if notFound(err) {
			return nil, nil
		}
		if !unauthorized(err) || attempt == 3 {
			return data, err
		}
		e.dropToken()
		if err := wait.sleep(ctx); err != nil {
			return nil, err
		}
	}
}

// request returns a request with the session token.
func (e *ec2) request(ctx context.Context, path string, limit int64) request {
	r := e.service.request(path, limit)
	if token := e.sessionToken(ctx); token != "" {
		r.header = http.Header{"X-Aws-Ec2-Metadata-Token": {token}}
	}
	return r
}

// sessionToken returns the session token, and requests it if necessary. It returns "" if the
// service has only version 1, or if the request fails.
func (e *ec2) sessionToken(ctx context.Context) string {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.hasToken {
		return e.token
	}
	r := e.service.request("latest/api/token", 4<<10)
	r.method, r.timeout = http.MethodPut, ec2TokenTimeout
	r.header = http.Header{"X-Aws-Ec2-Metadata-Token-Ttl-Seconds": {strconv.Itoa(ec2TokenSeconds)}}
	token, err := e.client.getOnce(ctx, r)
	if err != nil {
		e.client.logger.Debug("No session token from the metadata service", "error", err)
		e.hasToken = notFound(err) // the service has only version 1: do not request a token again
		return ""
	}
	e.token, e.hasToken = strings.TrimSpace(string(token)), true
	return e.token
}

func (e *ec2) dropToken() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.token, e.hasToken = "", false
}

// GCE returns a source for the metadata service of Google Compute Engine, by default at
// http://metadata.google.internal/. Its meta-data contains no SSH keys.
func GCE(c *Client, base string) Source {
	s := newService(c, base, "http://metadata.google.internal/")
	s.header = http.Header{"Metadata-Flavor": {"Google"}}
	return gce{s}
}

const gceVersion = "computeMetadata/v1/"

type gce struct{ service }

func (gce) Type() string { return "gce-metadata-service" }

func (g gce) Available(ctx context.Context) error { return g.check(ctx, gceVersion) }

func (g gce) UserData(ctx context.Context) ([]byte, error) {
	return g.get(ctx, gceVersion+"instance/attributes/user-data", maxUserData)
}

func (g gce) Metadata(ctx context.Context) (*Metadata, error) {
	const root = gceVersion + "instance/"
	get, m := getter(g.get), &Metadata{}
	var err error
	if err = get.addr(ctx, root+"network-interfaces/0/access-configs/0/external-ip", &m.Addresses, setPublic); err != nil {
		return nil, err
	}
	if err = get.addr(ctx, root+"network-interfaces/0/ip", &m.Addresses, setPrivate); err != nil {
		return nil, err
	}
	if m.Hostname, err = get.word(ctx, root+"hostname"); err != nil {
		return nil, err
	}
	return m, nil
}

// DigitalOcean returns a source for the metadata service of DigitalOcean, by default at
// http://169.254.169.254/.
func DigitalOcean(c *Client, base string) Source {
	return digitalOcean{newService(c, base, linkLocalURL)}
}

type digitalOcean struct{ service }

func (digitalOcean) Type() string { return "digitalocean-metadata-service" }

func (d digitalOcean) Available(ctx context.Context) error { return d.check(ctx, "metadata/v1") }

func (d digitalOcean) UserData(ctx context.Context) ([]byte, error) {
	return d.get(ctx, "metadata/v1/user-data", maxUserData)
}

type dropletInterface struct {
	IPv4 dropletAddress `json:"ipv4"`
	IPv6 dropletAddress `json:"ipv6"`
}

type dropletAddress struct {
	IPAddress string `json:"ip_address"`
}

func (d digitalOcean) Metadata(ctx context.Context) (*Metadata, error) {
	var droplet struct {
		Hostname   string   `json:"hostname"`
		PublicKeys []string `json:"public_keys"`
		Interfaces struct {
			Public  []dropletInterface `json:"public"`
			Private []dropletInterface `json:"private"`
		} `json:"interfaces"`
	}
	data, err := getter(d.get).json(ctx, "metadata/v1.json", &droplet)
	if err != nil {
		return nil, err
	}
	m := &Metadata{Hostname: droplet.Hostname}
	for _, key := range droplet.PublicKeys {
		m.SSHKeys = appendKey(m.SSHKeys, key)
	}
	public, private := droplet.Interfaces.Public, droplet.Interfaces.Private
	if len(public)+len(private) > 0 {
		m.Network = Network{Format: network.DigitalOcean, Data: data}
	}
	// Use the addresses of the first public and of the first private interface.
	if len(public) > 0 {
		if err := public[0].addresses("interfaces.public[0]", &m.Addresses, setPublic); err != nil {
			return nil, err
		}
	}
	if len(private) > 0 {
		if err := private[0].addresses("interfaces.private[0]", &m.Addresses, setPrivate); err != nil {
			return nil, err
		}
	}
	return m, nil
}

// addresses parses the IPv4 and IPv6 addresses of the interface and passes them to the setter.
func (i dropletInterface) addresses(field string, a *cloudconfig.Addresses, set addressSetter) error {
	ipv4, err := parseAddr(field+".ipv4.ip_address", i.IPv4.IPAddress)
	if err != nil {
		return err
	}
	ipv6, err := parseAddr(field+".ipv6.ip_address", i.IPv6.IPAddress)
	if err != nil {
		return err
	}
	set(a, ipv4)
	set(a, ipv6)
	return nil
}

// Packet returns a source for the metadata service of Packet (later Equinix Metal), by default at
// https://metadata.packet.net/.
func Packet(c *Client, base string) Source {
	return packet{newService(c, base, "https://metadata.packet.net/")}
}

type packet struct{ service }

func (packet) Type() string { return "packet-metadata-service" }

func (p packet) Available(ctx context.Context) error { return p.check(ctx, "") }

func (p packet) UserData(ctx context.Context) ([]byte, error) {
	return p.get(ctx, "userdata", maxUserData)
}

func (p packet) Metadata(ctx context.Context) (*Metadata, error) {
	var device struct {
		Hostname string          `json:"hostname"`
		SSHKeys  []string        `json:"ssh_keys"`
		Network  json.RawMessage `json:"network"`
	}
	if _, err := getter(p.get).json(ctx, "metadata", &device); err != nil {
		return nil, err
	}
	m := &Metadata{Hostname: device.Hostname}
	for _, key := range device.SSHKeys {
		m.SSHKeys = appendKey(m.SSHKeys, key)
	}
	if len(device.Network) == 0 || string(device.Network) == "null" {
		return m, nil
	}
	m.Network = Network{Format: network.Packet, Data: device.Network}
	var interfaces struct {
		Addresses []struct {
			Address string `json:"address"`
			Public  bool   `json:"public"`
		} `json:"addresses"`
	}
	if err := json.Unmarshal(device.Network, &interfaces); err != nil {
		return nil, fmt.Errorf("metadata: network: %w", err)
	}
	for i, a := range interfaces.Addresses {
		addr, err := parseAddr(fmt.Sprintf("metadata: network.addresses[%d].address", i), a.Address)
		if err != nil {
			return nil, err
		}
		// Packet marks some IPv6 addresses as private although they are routed.
		if a.Public || addr.Is6() {
			setPublic(&m.Addresses, addr)
		} else {
			setPrivate(&m.Addresses, addr)
		}
	}
	return m, nil
}

// Waagent returns a source for the directory of the Microsoft Azure agent, usually
// /var/lib/waagent. The source is available when the agent has written the file "provisioned".
func Waagent(dir string) Source { return waagent{dir} }

type waagent struct{ dir string }

func (waagent) Type() string { return "waagent" }

func (w waagent) Available(context.Context) error {
	_, err := os.Stat(filepath.Join(w.dir, "provisioned"))
	return err
}

func (w waagent) UserData(context.Context) ([]byte, error) {
	return readBelow(w.dir, "CustomData", maxUserData)
}

func (w waagent) Metadata(context.Context) (*Metadata, error) {
	const name = "SharedConfig.xml"
	data, err := readBelow(w.dir, name, maxMetadata)
	if err != nil {
		return nil, err
	}
	m := &Metadata{}
	if len(bytes.TrimSpace(data)) == 0 {
		return m, nil
	}
	if m.Addresses, err = azureAddresses(data); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return m, nil
}

// azureAddresses returns the addresses of this machine from SharedConfig.xml, which
// lists all machines of the deployment.
func azureAddresses(data []byte) (a cloudconfig.Addresses, err error) {
	var shared struct {
		Incarnation struct {
			Instance string `xml:"instance,attr"` // id of this machine
		}
		Instances []struct {
			ID        string `xml:"id,attr"`
			Address   string `xml:"address,attr"`
			Endpoints []struct {
				Public string `xml:"loadBalancedPublicAddress,attr"`
			} `xml:"InputEndpoints>Endpoint"`
		} `xml:"Instances>Instance"`
	}
	if err := xml.Unmarshal(data, &shared); err != nil {
		return a, err
	}
	for _, instance := range shared.Instances {
		if instance.ID != shared.Incarnation.Instance {
			continue
		}
		addr, err := parseAddr("address of instance "+instance.ID, instance.Address)
		if err != nil {
			return a, err
		}
		setPrivate(&a, addr)
		if len(instance.Endpoints) == 0 || instance.Endpoints[0].Public == "" {
			continue
		}
		field := "loadBalancedPublicAddress of instance " + instance.ID
		host, _, err := net.SplitHostPort(instance.Endpoints[0].Public)
		if err != nil {
			return a, fmt.Errorf("%s: %w", field, err)
		}
		if addr, err = parseAddr(field, host); err != nil {
			return a, err
		}
		setPublic(&a, addr)
	}
	return a, nil
}

// The paths of the OpenStack documents, on a config drive and on the metadata service.
const (
	openStackRoot     = "openstack"
	openStackMetadata = openStackRoot + "/latest/meta_data.json"
	openStackUserData = openStackRoot + "/latest/user_data"
)

// ConfigDrive returns a source for an OpenStack config drive. The path is the directory where the
// drive is mounted, or an ISO 9660 image.
func ConfigDrive(path string) Source { return configDrive{path} }

type configDrive struct{ path string }

func (configDrive) Type() string { return "cloud-drive" }

func (d configDrive) Available(context.Context) error {
	_, err := d.open()
	return err
}

func (d configDrive) UserData(ctx context.Context) ([]byte, error) {
	get, err := d.open()
	if err != nil {
		return nil, err
	}
	return get(ctx, openStackUserData, maxUserData)
}

func (d configDrive) Metadata(ctx context.Context) (*Metadata, error) {
	get, err := d.open()
	if err != nil {
		return nil, err
	}
	return readOpenStack(ctx, get)
}

// open returns a getter for the files of the drive.
func (d configDrive) open() (getter, error) {
	info, err := os.Stat(d.path)
	if err != nil {
		return nil, err
	}
	if info.IsDir() {
		return func(_ context.Context, name string, limit int64) ([]byte, error) {
			return readBelow(d.path, name, limit)
		}, nil
	}
	image, err := os.Open(d.path)
	if err != nil {
		return nil, err
	}
	defer image.Close()
	files, err := configdrive.ReadImage(image)
	if errors.Is(err, configdrive.ErrImage) {
		return nil, permanent("%s: %w", d.path, err)
	}
	if err != nil {
		return nil, err
	}
	return func(_ context.Context, name string, limit int64) ([]byte, error) {
		if int64(len(files[name])) > limit {
			return nil, fmt.Errorf("read %s: %w: more than %d bytes", name, errTooLarge, limit)
		}
		return files[name], nil
	}, nil
}

// OpenStack returns a source for the metadata service of OpenStack, by default at
// http://169.254.169.254/. It reads the addresses from the EC2-compatible documents of the
// service, because the OpenStack documents contain no addresses.
func OpenStack(c *Client, base string) Source {
	return openStack{newService(c, base, linkLocalURL)}
}

type openStack struct{ service }

func (openStack) Type() string { return "openstack-metadata-service" }

func (o openStack) Available(ctx context.Context) error { return o.check(ctx, openStackMetadata) }

func (o openStack) UserData(ctx context.Context) ([]byte, error) {
	return o.get(ctx, openStackUserData, maxUserData)
}

func (o openStack) Metadata(ctx context.Context) (*Metadata, error) {
	m, err := readOpenStack(ctx, o.get)
	if err != nil {
		return nil, err
	}
	if err := ec2Addresses(ctx, o.get, m); err != nil {
		return m, err
	}
	return m, nil
}

// readOpenStack reads the meta-data of a config drive or of the metadata service.
func readOpenStack(ctx context.Context, get getter) (*Metadata, error) {
	var server struct {
		Hostname      string            `json:"hostname"`
		PublicKeys    map[string]string `json:"public_keys"`
		NetworkConfig struct {
			ContentPath string `json:"content_path"`
		} `json:"network_config"`
	}
	if _, err := get.json(ctx, openStackMetadata, &server); err != nil {
		return nil, err
	}
	m := &Metadata{Hostname: server.Hostname}
	for _, name := range slices.Sorted(maps.Keys(server.PublicKeys)) {
		m.SSHKeys = appendKey(m.SSHKeys, server.PublicKeys[name])
	}
	if name := server.NetworkConfig.ContentPath; name != "" {
		data, err := get(ctx, openStackRoot+path.Clean("/"+name), maxMetadata)
		if err != nil {
			return nil, err
		}
		if len(data) > 0 {
			m.Network = Network{Format: network.Debian, Data: data}
		}
	}
	return m, nil
}
