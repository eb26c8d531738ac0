//go:build linux

package daemon

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/net/subnetenv"
	"github.com/strakeproject/strake/overlay/dataplane"
)

// Cleanup removes the devices, routes, firewall rules and subnet files of all networks from this host.
// It fails while a network is running.
func Cleanup(subnetFile, subnetDir string) error {
	if err := dataplane.RemoveAll(); err != nil {
		return err
	}
	files, err := filepath.Glob(filepath.Join(subnetDir, "*.env"))
	for _, file := range append(files, subnetFile) {
		if _, invalid := readSubnetFile(file); invalid == nil {
			err = errors.Join(err, os.Remove(file))
		}
	}
	return err
}

func readSubnetFile(path string) (subnetenv.File, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return subnetenv.File{}, err
	}
	env, err := subnetenv.Parse(text)
	if err != nil {
		return env, fmt.Errorf("%s: %w", path, err)
	}
	return env, nil
}

// DockerOptions selects the variables that WriteDockerOptions writes.
type DockerOptions struct {
	// Individual writes one variable for each option, and Combined one with all options. Default: both.
	Individual, Combined bool
	// Key is the name of the variable with all options. Default: DOCKER_OPTS.
	Key string
	// Existing are options with which this variable starts. Default: none.
	Existing string
	// NoIPMasq omits --ip-masq. Default: dockerd masquerades unless the network does.
	NoIPMasq bool
}

// WriteDockerOptions converts a subnet file to a file with options for dockerd, as mk-docker-opts.sh does.
func WriteDockerOptions(subnetFile, output string, c DockerOptions) error {
	env, err := readSubnetFile(subnetFile)
	if err != nil {
		return err
	}
	text, combined := "", c.Existing
	add := func(variable, flag string, value any) {
		option := fmt.Sprintf("--%s=%v", flag, value)
		combined += " " + option
		if c.Individual || !c.Combined {
			text += fmt.Sprintf("DOCKER_OPT_%s=%q\n", variable, option)
		}
	}
	add("BIP", "bip", env.Bridge())
	if !c.NoIPMasq {
		add("IPMASQ", "ip-masq", !env.IPMasq) // only one of the two programs masquerades
	}
	add("MTU", "mtu", env.MTU)
	if c.Combined || !c.Individual {
		text += fmt.Sprintf("%s=%q\n", cmp.Or(c.Key, "DOCKER_OPTS"), combined)
	}
	return replaceFile(output, []byte(text))
}

// replaceFile replaces a file atomically. It creates missing directories.
func replaceFile(path string, content []byte) error {
	if info, err := os.Lstat(path); err == nil && !info.Mode().IsRegular() {
		return os.WriteFile(path, content, 0o644) // for example /dev/stdout
	}
	return atomicfile.Write(path, bytes.NewReader(content), atomicfile.Options{Mode: 0o644, DirMode: 0o755, Umask: true, Temp: filepath.Base(path) + ".tmp"})
}

// WritePodmanNetwork creates or updates a Podman network with the subnet of a subnet file. dir is
// Podman's directory for networks, usually /etc/containers/networks.
//
// It writes Podman's file itself. "podman network create" refuses the subnet, because the device of the
// backend has its first address.
func WritePodmanNetwork(subnetFile, dir, name string) error {
	env, err := readSubnetFile(subnetFile)
	if err != nil {
		return err
	}
	path, id := filepath.Join(dir, name+".json"), podmanNetworkID(name)
	old, err := os.ReadFile(path)
	if err == nil && !strings.Contains(string(old), id) {
		return fmt.Errorf("podman has another network with the name %s", name)
	}
	type object = map[string]any
	var subnets []podmanSubnet
	for _, s := range []netip.Prefix{env.Subnet, env.IPv6Subnet} {
		if s.IsValid() {
			subnets = append(subnets, podmanSubnet{s, s.Addr().Next(), leaseRange(old, s)})
		}
	}
	text, err := json.MarshalIndent(object{
		"name": name, "id": id, "driver": "bridge", "network_interface": "podman-" + id[:6],
		"subnets": subnets, "ipv6_enabled": env.IPv6Subnet.IsValid(), "dns_enabled": true,
		"options":      object{"mtu": fmt.Sprint(env.MTU), "isolate": "false"}, // the default changes with Podman 6
		"ipam_options": object{"driver": "host-local"},
	}, "", "  ")
	if err != nil {
		return err
	}
	return replaceFile(path, text)
}

type podmanSubnet struct {
	Subnet  netip.Prefix    `json:"subnet"`
	Gateway netip.Addr      `json:"gateway"`
	Range   json.RawMessage `json:"lease_range,omitempty"`
}

// leaseRange returns the range that a file of Podman has for a subnet. Containers may own the addresses outside of it.
func leaseRange(file []byte, subnet netip.Prefix) json.RawMessage {
	var network struct{ Subnets []podmanSubnet }
	_ = json.Unmarshal(file, &network) // a new network has no file
	for _, s := range network.Subnets {
		if s.Subnet == subnet {
			return s.Range
		}
	}
	return nil
}

// RemovePodmanNetworks removes all networks that WritePodmanNetwork has defined in dir.
func RemovePodmanNetworks(dir string) (err error) {
	entries, _ := os.ReadDir(dir) // a host without Podman lacks the directory
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		if text, _ := os.ReadFile(path); strings.Contains(string(text), podmanNetworkID(strings.TrimSuffix(e.Name(), ".json"))) {
			err = errors.Join(err, os.Remove(path))
		}
	}
	return err
}

func podmanNetworkID(name string) string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte("flanneld "+name)))
}
