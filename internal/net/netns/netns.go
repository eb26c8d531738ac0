// Package netns looks into the network namespace of a container. It asks the kernel, because Podman can hang.
package netns

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"math/bits"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Namespace is the folder of a process, such as /proc/self. A method finds nothing, or fails, after the process has ended.
type Namespace string

// Host is the namespace of the machine.
const Host Namespace = "/proc/self"

// ErrNone means that the container has ended, does not run yet, or uses the network of the host.
var ErrNone = errors.New("the container has no network of its own")

// Below returns the namespace of the container that a conmon process watches.
func Below(conmon int) (Namespace, error) {
	children, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", conmon))
	if err != nil {
		return "", err
	}
	for _, pid := range strings.Fields(string(children)) {
		child := Namespace("/proc/" + pid)
		if isHost, err := child.IsHost(); err == nil && !isHost {
			return child, nil
		}
	}
	return "", ErrNone
}

// IsHost reports whether the process uses the network of the machine.
func (n Namespace) IsHost() (bool, error) {
	theirs, errTheirs := os.Readlink(n.file("ns/net"))
	ours, errOurs := os.Readlink(Host.file("ns/net"))
	return theirs == ours, errors.Join(errTheirs, errOurs)
}

func (n Namespace) file(name string) string { return filepath.Join(string(n), name) }

func (n Namespace) read(name string) string {
	text, _ := os.ReadFile(n.file(name))
	return string(text)
}

// Addresses returns the IPv4 addresses of the namespace.
func (n Namespace) Addresses() (all []netip.Addr) {
	// An own address is a line "|-- 10.244.1.5" that is followed by "/32 host LOCAL".
	words := strings.Fields(n.read("net/fib_trie"))
	for i := 0; i+3 < len(words); i++ {
		if addr, err := netip.ParseAddr(words[i]); err == nil && slices.Equal(words[i+1:i+4], []string{"/32", "host", "LOCAL"}) {
			all = append(all, addr)
		}
	}
	return all
}

// Behind returns the address of the namespace on a bridge of the host through which it has a default route. It
// returns the zero value for a container that has only internal networks, or only macvlan.
func (n Namespace) Behind(host Namespace) netip.Addr {
	gateways, subnets := n.routes()
	ofHost := host.Addresses()
	for _, addr := range n.Addresses() {
		for _, gateway := range gateways {
			isNeighbor := slices.ContainsFunc(subnets, func(p netip.Prefix) bool { return p.Contains(addr) && p.Contains(gateway) })
			if isNeighbor && slices.Contains(ofHost, gateway) {
				return addr
			}
		}
	}
	return netip.Addr{}
}

// routes returns the gateways of the default routes, and the subnets that need no gateway.
func (n Namespace) routes() (gateways []netip.Addr, subnets []netip.Prefix) {
	const destination, gateway, mask = 1, 2, 7
	for line := range strings.Lines(n.read("net/route")) {
		fields := strings.Fields(line)
		if len(fields) <= mask {
			continue
		}
		via := parseAddr(fields[gateway])
		subnet := netip.PrefixFrom(parseAddr(fields[destination]), countOnes(fields[mask]))
		switch {
		case !via.IsValid() || !subnet.IsValid():
		case via.IsUnspecified():
			subnets = append(subnets, subnet)
		case subnet.Bits() == 0:
			gateways = append(gateways, via)
		}
	}
	return gateways, subnets
}

// parseAddr reads hexadecimal words of 32 bits, each in the byte order of the machine.
func parseAddr(text string) netip.Addr {
	bytes, err := hex.DecodeString(text)
	if err != nil {
		return netip.Addr{}
	}
	for i := 0; i+4 <= len(bytes); i += 4 {
		binary.NativeEndian.PutUint32(bytes[i:], binary.BigEndian.Uint32(bytes[i:]))
	}
	addr, _ := netip.AddrFromSlice(bytes)
	return addr.Unmap()
}

func countOnes(mask string) int {
	n, _ := strconv.ParseUint(mask, 16, 32) // 0 for the heading
	return bits.OnesCount64(n)
}
