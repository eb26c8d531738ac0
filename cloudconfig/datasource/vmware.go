package datasource

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/base64"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"strings"
	"time"

	"github.com/strakeproject/strake/cloudconfig/network"
)

// guestInfo returns the value of a guestinfo key such as "guestinfo.hostname". It
// returns "" if the key is not set.
type guestInfo func(ctx context.Context, key string) (string, error)

// VMware returns a source for the guestinfo of a VMware virtual machine. It needs the program
// vmtoolsd from the package open-vm-tools.
//
// A value in the OVF environment (guestinfo.ovfEnv) takes precedence over a separate
// guestinfo key. The user-data is in coreos.config.data, or at the URL in
// coreos.config.url. Its encoding is in coreos.config.data.encoding.
func VMware(c *Client) Source { return newVMware(c, "/", vmtoolsd("vmtoolsd")) }

// newVMware returns the source for VMware. The parameter root is the root directory of the machine.
func newVMware(c *Client, root string, tools guestInfo) Source {
	return vmware{
		client:    c,
		available: func() error { return checkVMware(root) },
		open: func(ctx context.Context) (guestInfo, error) {
			text, err := tools(ctx, "guestinfo.ovfEnv")
			if err != nil {
				return nil, fmt.Errorf("guestinfo.ovfEnv: %w", err)
			}
			if strings.TrimSpace(text) == "" {
				return tools, nil
			}
			environment, err := parseOVF([]byte(text))
			if err != nil {
				return nil, fmt.Errorf("guestinfo.ovfEnv: %w", err)
			}
			return func(ctx context.Context, key string) (string, error) {
				if value := environment[key]; value != "" {
					return value, nil
				}
				return tools(ctx, key)
			}, nil
		},
	}
}

// OVF returns a source for an OVF environment in a file, such as ovf-env.xml on the drive that
// VMware attaches. It reads the same keys as [VMware]. Select does not wait until the file
// exists.
func OVF(c *Client, path string) Source {
	return vmware{
		client:    c,
		available: func() error { return checkFile(path) },
		open: func(context.Context) (guestInfo, error) {
			data, err := readFile(path, maxUserData)
			if err != nil {
				return nil, err
			}
			environment, err := parseOVF(data)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", path, err)
			}
			return func(_ context.Context, key string) (string, error) { return environment[key], nil }, nil
		},
	}
}

type vmware struct {
	client    *Client
	available func() error
	open      func(ctx context.Context) (guestInfo, error) // called once for user-data and once for meta-data
}

func (vmware) Type() string { return "vmware" }

func (v vmware) Available(context.Context) error { return v.available() }

func (v vmware) UserData(ctx context.Context) ([]byte, error) {
	get, err := v.open(ctx)
	if err != nil {
		return nil, err
	}
	r := guestReader{ctx: ctx, get: get}
	data, encoding := []byte(r.value("coreos.config.data")), r.value("coreos.config.data.encoding")
	if len(data) == 0 {
		url := r.value("coreos.config.url")
		if r.err != nil || url == "" {
			return nil, r.err
		}
		if data, err = URL(v.client, url).UserData(ctx); err != nil {
			return nil, err
		}
	}
	if r.err != nil {
		return nil, r.err
	}
	decoded, err := decode(data, encoding)
	if err != nil {
		return nil, fmt.Errorf("coreos.config.data: %w", err)
	}
	return decoded, nil
}

func (v vmware) Metadata(ctx context.Context) (*Metadata, error) {
	get, err := v.open(ctx)
	if err != nil {
		return nil, err
	}
	r := guestReader{ctx: ctx, get: get}
	m := &Metadata{Hostname: r.value("hostname")}
	r.network = make(map[string]string)
	for i := 0; r.networkInterface(fmt.Sprintf("interface.%d.", i), m); i++ {
	}
	for _, list := range []string{"dns.server.%d", "dns.domain.%d"} {
		for i := 0; r.value(fmt.Sprintf(list, i)) != ""; i++ {
		}
	}
	if r.err != nil {
		return nil, r.err
	}
	if len(r.network) > 0 {
		data, err := json.Marshal(r.network)
		if err != nil {
			return nil, err
		}
		m.Network = Network{Format: network.VMware, Data: data}
	}
	return m, nil
}

// guestReader reads guestinfo values and keeps the first error, so that the caller checks only
// once. After an error, every read returns "".
type guestReader struct {
	ctx     context.Context
	get     guestInfo
	reads   int
	network map[string]string // if not nil, value adds each non-empty value here
	err     error
}

func (r *guestReader) value(key string) string {
	const maxReads = 10000 // stops the loops if a hypervisor returns a value for every index
	if r.reads++; r.reads > maxReads {
		r.fail("more than %d values", maxReads)
	}
	if r.err != nil {
		return ""
	}
	value, err := r.get(r.ctx, "guestinfo."+key)
	if err != nil {
		r.fail("guestinfo.%s: %w", key, err)
		return ""
	}
	if value != "" && r.network != nil {
		r.network[key] = value
	}
	return value
}

// fail records the first error.
func (r *guestReader) fail(format string, args ...any) {
	if r.err == nil {
		r.err = fmt.Errorf(format, args...)
	}
}

// networkInterface reads the values of one interface and adds its addresses to m. It
// returns false if the interface has no values.
func (r *guestReader) networkInterface(prefix string, m *Metadata) bool {
	before := len(r.network)
	r.value(prefix + "name")
	r.value(prefix + "mac")
	if dhcp := r.value(prefix + "dhcp"); dhcp != "" && dhcp != "yes" && dhcp != "no" {
		r.fail("%sdhcp: invalid DHCP option: %q", prefix, dhcp)
	}
	role := r.value(prefix + "role")
	if role != "" && role != "public" && role != "private" {
		r.fail("%srole: unrecognized role: %q", prefix, role)
	}
	for i := 0; ; i++ {
		key := fmt.Sprintf("%sip.%d.address", prefix, i)
		text := r.value(key)
		if text == "" {
			break
		}
		ip, err := netip.ParsePrefix(text)
		if err != nil {
			r.fail("%s: %w", key, err)
		}
		switch role {
		case "public":
			setPublic(&m.Addresses, ip.Addr())
		case "private":
			setPrivate(&m.Addresses, ip.Addr())
		}
	}
	for i := 0; r.err == nil; i++ {
		route := fmt.Sprintf("%sroute.%d", prefix, i)
		gateway, destination := r.value(route+".gateway"), r.value(route+".destination")
		switch {
		case gateway == "" && destination == "":
			return r.err == nil && len(r.network) > before
		case destination == "":
			r.fail("%s: missing destination key", route)
		case gateway == "":
			r.fail("%s: missing gateway key", route)
		}
	}
	return false
}

// checkVMware reads the vendor of the machine from its firmware.
func checkVMware(root string) error {
	vendor, err := readBelow(root, "sys/class/dmi/id/sys_vendor", maxMetadata)
	if err != nil {
		return permanent("%w", err)
	}
	if !strings.HasPrefix(string(vendor), "VMware") {
		return permanent("the hardware vendor is %q", strings.TrimSpace(string(vendor)))
	}
	return nil
}

// vmtoolsd returns a guestInfo that runs the program at path.
func vmtoolsd(path string) guestInfo {
	return func(ctx context.Context, key string) (string, error) {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		stdout, stderr := &limitedBuffer{left: maxUserData}, &limitedBuffer{left: 4 << 10}
		cmd := exec.CommandContext(ctx, path, "--cmd", "info-get "+key)
		cmd.Stdout, cmd.Stderr = stdout, stderr
		cmd.WaitDelay = time.Second // a child process may keep the pipes open
		err := cmd.Run()
		value := strings.TrimSuffix(stdout.String(), "\n")
		if err == nil {
			return value, nil
		}
		if errors.Is(err, exec.ErrNotFound) {
			return "", fmt.Errorf("%w; install open-vm-tools", err)
		}
		output := strings.TrimSpace(value + " " + stderr.String())
		if _, ok := errors.AsType[*exec.ExitError](err); ok && strings.Contains(output, "No value found") {
			return "", nil
		}
		return "", fmt.Errorf("%s: %w: %s", cmd.Path, err, output)
	}
}

// limitedBuffer is a buffer whose Write fails when it is full.
type limitedBuffer struct {
	bytes.Buffer
	left int
}

func (l *limitedBuffer) Write(p []byte) (int, error) {
	if len(p) > l.left {
		return 0, errTooLarge
	}
	l.left -= len(p)
	return l.Buffer.Write(p)
}

// parseOVF returns the properties of an OVF environment. If a key occurs twice, the last value is
// used.
func parseOVF(data []byte) (map[string]string, error) {
	var environment struct {
		Properties []struct {
			Key   string `xml:"key,attr"`
			Value string `xml:"value,attr"`
		} `xml:"PropertySection>Property"`
	}
	if err := xml.Unmarshal(data, &environment); err != nil {
		return nil, fmt.Errorf("OVF environment: %w", err)
	}
	properties := make(map[string]string)
	for _, p := range environment.Properties {
		properties[p.Key] = p.Value
	}
	return properties, nil
}

// decode decodes user-data. It supports the same encodings as write_files in a cloud-config.
func decode(data []byte, encoding string) ([]byte, error) {
	switch encoding {
	case "":
		return data, nil
	case "b64", "base64":
		return decodeBase64(string(data))
	case "gz", "gzip":
		return gunzip(data)
	case "gz+b64", "gz+base64", "gzip+b64", "gzip+base64":
		raw, err := decodeBase64(string(data))
		if err != nil {
			return nil, err
		}
		return gunzip(raw)
	}
	return nil, fmt.Errorf("unsupported encoding %q", encoding)
}

func decodeBase64(text string) ([]byte, error) {
	raw, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(text), ""))
	if err != nil {
		return nil, fmt.Errorf("unable to decode base64: %w", err)
	}
	return raw, nil
}

func gunzip(data []byte) ([]byte, error) {
	r, err := gzip.NewReader(bytes.NewReader(data))
	if err != nil {
		return nil, fmt.Errorf("unable to decode gzip: %w", err)
	}
	raw, err := readLimited(r, maxUserData)
	if err != nil {
		return nil, fmt.Errorf("unable to decode gzip: %w", err)
	}
	return raw, nil
}
