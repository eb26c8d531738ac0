package bridge

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/bits"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Podman describes the Podman of a machine. The package reads Podman's files and calls no program, because Podman
// can wait for ever for a lock. No command of Podman changes the range of a network.
type Podman struct {
	ConfigDir string // has a file NAME.json for each network
	CNIDir    string // has the networks of the older backend
	NamesDir  string // has the running containers of each network, for aardvark-dns
	LockFile  string // is locked while Podman changes NamesDir
	// Pool is split into subnets with the prefix length Bits.
	Pool netip.Prefix
	Bits int
	// Routes are the networks that the machine reaches.
	Routes []netip.Prefix
}

var (
	configDirSetting = regexp.MustCompile(`(?m)^\s*network_config_dir\s*=\s*"(/[^"]*)"`)
	poolSetting      = regexp.MustCompile(`(?m)^\s*default_subnet_pools\s*=\s*\[\s*\{([^}]*)\}`)
	poolBase         = regexp.MustCompile(`base"?\s*=\s*"([^"]*)"`)
	poolSize         = regexp.MustCompile(`size"?\s*=\s*(\d+)`)
)

// ReadPodman reads the settings of the Podman of root. The directory is "/", except in tests.
func ReadPodman(root string) Podman {
	p := Podman{
		ConfigDir: filepath.Join(root, "etc/containers/networks"),
		CNIDir:    filepath.Join(root, "etc/cni/net.d"),
		NamesDir:  filepath.Join(root, "run/containers/networks/aardvark-dns"),
		LockFile:  filepath.Join(root, "run/lock/netavark.lock"),
		Pool:      netip.MustParsePrefix("10.89.0.0/16"),
		Bits:      24,
		Routes:    readRoutes(filepath.Join(root, "proc/net/route")),
	}
	for _, pattern := range []string{"usr/share/containers/containers.conf", "etc/containers/containers.conf", "etc/containers/containers.conf.d/*.conf"} {
		files, _ := filepath.Glob(filepath.Join(root, pattern)) // the patterns are valid
		for _, file := range files {
			text, _ := os.ReadFile(file) // Podman reports the error
			p.applySettings(root, string(text))
		}
	}
	return p
}

func (p *Podman) applySettings(root, text string) {
	if dir := firstGroup(configDirSetting, text); dir != "" {
		p.ConfigDir = filepath.Join(root, dir)
		p.CNIDir = p.ConfigDir
	}
	pool := firstGroup(poolSetting, text)
	base, errBase := netip.ParsePrefix(firstGroup(poolBase, pool))
	size, errSize := strconv.Atoi(firstGroup(poolSize, pool))
	isValid := errBase == nil && errSize == nil && base.Addr().Is4()
	if isValid && size >= base.Bits() && size <= 30 {
		p.Pool = base.Masked()
		p.Bits = size
	}
}

func firstGroup(pattern *regexp.Regexp, text string) string {
	if m := pattern.FindStringSubmatch(text); m != nil {
		return m[1]
	}
	return ""
}

// readRoutes returns the IPv4 routes that are no default route.
func readRoutes(file string) (all []netip.Prefix) {
	text, _ := os.ReadFile(file) // only Linux has it
	for line := range strings.Lines(string(text)) {
		fields := strings.Fields(line)
		if len(fields) < 8 {
			continue
		}
		destination, errDestination := strconv.ParseUint(fields[1], 16, 32)
		mask, errMask := strconv.ParseUint(fields[7], 16, 32)
		if errDestination != nil || errMask != nil || mask == 0 {
			continue
		}
		var addr [4]byte
		binary.NativeEndian.PutUint32(addr[:], uint32(destination))
		all = append(all, netip.PrefixFrom(netip.AddrFrom4(addr), bits.OnesCount64(mask)))
	}
	return all
}

// lastFree returns the last subnet of the pool that overlaps no used one. A route to more than the whole pool does
// not count, as for Podman.
func (p Podman) lastFree(used []netip.Prefix) (netip.Prefix, error) {
	used = slices.DeleteFunc(slices.Clone(used), func(u netip.Prefix) bool { return u.Bits() <= p.Pool.Bits() && slices.Contains(p.Routes, u) })
	for last := lastOf(p.Pool); p.Pool.Contains(last); {
		subnet := netip.PrefixFrom(last, p.Bits).Masked()
		if !slices.ContainsFunc(used, subnet.Overlaps) {
			return subnet, nil
		}
		last = subnet.Addr().Prev()
	}
	return netip.Prefix{}, fmt.Errorf("all subnets of %s are in use: give the network a subnet", p.Pool)
}

// podmanNetwork has the fields of "podman network inspect", which prints the file.
type podmanNetwork struct {
	Driver   string `json:"driver"`
	Device   string `json:"network_interface"`
	Internal bool   `json:"internal"`
	HasDNS   bool   `json:"dns_enabled"`
	HasIPv6  bool   `json:"ipv6_enabled"`
	Subnets  []struct {
		Prefix  netip.Prefix `json:"subnet"`
		Gateway netip.Addr   `json:"gateway"`
		Range   leaseRange   `json:"lease_range"`
	} `json:"subnets"`
	Options map[string]string `json:"options"`
	IPAM    map[string]string `json:"ipam_options"`
}

type leaseRange struct {
	First netip.Addr `json:"start_ip"`
	Last  netip.Addr `json:"end_ip"`
}

// File returns the path of the file that defines a network.
func (p Podman) File(name string) string { return filepath.Join(p.ConfigDir, name+".json") }

// read returns nil for a missing network.
func (p Podman) read(name string) (*podmanNetwork, error) {
	text, err := os.ReadFile(p.File(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	n := &podmanNetwork{}
	if err == nil {
		err = json.Unmarshal(text, n)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", p.File(name), err)
	}
	return n, nil
}

// isHidden reports whether Podman has a network without such a file.
func (p Podman) isHidden(name string) bool {
	_, err := os.Stat(filepath.Join(p.CNIDir, name+".conflist"))
	return err == nil || name == "podman"
}

func (n *podmanNetwork) keepsAddresses() bool {
	if len(n.Subnets) == 0 || slices.ContainsFunc(n.subnets(), Subnet.isUnusable) {
		return false
	}
	return n.Driver == "bridge" && cmp.Or(n.IPAM["driver"], "host-local") == "host-local"
}

func (n *podmanNetwork) subnets() (all []Subnet) {
	for _, s := range n.Subnets {
		all = append(all, Subnet{s.Prefix.Masked(), s.Gateway, Range(s.Range)})
	}
	return all
}

// differs compares the network with a definition.
func (n *podmanNetwork) differs(d Definition) bool {
	hasIPv6 := d.IPv6
	for _, stated := range d.Subnets {
		s := find(n.subnets(), stated.Prefix)
		if s == nil || cmp.Or(stated.Gateway, s.Gateway) != s.Gateway {
			return true
		}
		hasIPv6 = hasIPv6 || stated.Prefix.Addr().Is6()
	}
	// Podman writes true for 1, and may add a default for isolate.
	plain := strings.NewReplacer("true", "1", "false", "0").Replace
	options := maps.Clone(n.Options)
	if d.Options["isolate"] == "" {
		delete(options, "isolate")
	}
	switch {
	case n.Driver != cmp.Or(d.Driver, "bridge"):
	case n.Internal != d.Internal:
	case n.HasIPv6 != hasIPv6:
	case d.Device != "" && n.Device != d.Device:
	case !maps.EqualFunc(options, d.Options, func(a, b string) bool { return plain(a) == plain(b) }):
	default:
		return false
	}
	return true
}

// Remove deletes a network on which no container runs. Unlike "podman network rm", it spares the stopped containers.
// They find the next network with this name.
func (p Podman) Remove(name string) error { return os.Remove(p.File(name)) }

// setRanges changes the ranges in Podman's file, and keeps all its other fields.
func (p Podman) setRanges(name string, ranges map[netip.Prefix]Range) error {
	n, err := p.read(name)
	if n == nil {
		return err
	}
	var fields map[string]json.RawMessage
	var subnets []map[string]json.RawMessage
	text, err := os.ReadFile(p.File(name))
	if err == nil {
		err = errors.Join(json.Unmarshal(text, &fields), json.Unmarshal(fields["subnets"], &subnets))
	}
	if err != nil || len(subnets) != len(n.Subnets) {
		return fmt.Errorf("read the subnets in %s: %w", p.File(name), cmp.Or(err, errors.New("the file has changed")))
	}
	isChanged := false
	for i, s := range n.subnets() {
		if next, ok := ranges[s.Prefix]; ok && next != s.Range {
			subnets[i]["lease_range"], _ = json.Marshal(leaseRange(next)) // addresses always have a text
			isChanged = true
		}
	}
	if !isChanged {
		return nil
	}
	if fields["subnets"], err = json.Marshal(subnets); err != nil {
		return err
	}
	if text, err = json.MarshalIndent(fields, "", "  "); err != nil {
		return err
	}
	return update(p.File(name), text)
}
