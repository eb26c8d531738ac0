//go:build linux

// Package hostinfo looks at this machine: its ID, address and capacity, the state of its disks, the activity of its
// containers, and the kills for lack of memory.
package hostinfo

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/host/machineid"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/record"
)

// Parts of the machine that units may not use, so that its own services keep running.
const (
	reservedCPU    = 100       // thousandths of a core
	reservedMemory = 256 << 20 // or an eighth of the memory, if that is less
)

// Read returns the description of this machine. It returns an error if the machine has no ID. The
// address is the zero Addr if there is no route to other networks.
func Read() (record.Machine, error) {
	id, err := machineid.Read("/")
	if err != nil {
		return record.Machine{}, fmt.Errorf("unable to determine local machine ID: %w", err)
	}
	return Describe(id)
}

// Describe is like Read, with an ID of your choice.
func Describe(id string) (m record.Machine, err error) {
	m = record.Machine{ID: id, Facts: map[string]string{"arch": runtime.GOARCH}}
	if out, err := command.Output(context.Background(), 10*time.Second, "systemctl", "--version"); err == nil {
		m.Facts["systemd"] = systemdVersion(string(out))
	}
	if m.Capacity, err = capacity(); err != nil {
		return m, fmt.Errorf("capacity of the machine: %w", err)
	}
	m.PublicIP, m.Identity = defaultInterface()
	if m.Identity == "" {
		m.Identity, _ = os.Hostname()
	}
	return m, nil
}

// systemdVersion returns the version in the output of systemctl --version.
func systemdVersion(output string) string {
	// systemd 252 (252.38-1~deb12u1)
	if f := strings.Fields(output); len(f) > 1 {
		return f[1]
	}
	return ""
}

// capacity returns the resources of the machine without the reserved part. Disk is the size of
// the file system that contains /var.
func capacity() (*schedule.Resources, error) {
	text, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return nil, err
	}
	memory, err := memoryField(string(text), "MemTotal")
	if err != nil {
		return nil, err
	}
	var disk unix.Statfs_t
	if err := unix.Statfs("/var", &disk); err != nil {
		return nil, fmt.Errorf("size of the disk of /var: %w", err)
	}
	cpu := int64(runtime.NumCPU()) * 1000
	return &schedule.Resources{
		CPU:    cpu - min(reservedCPU, cpu/8),
		Memory: memory - min(reservedMemory, memory/8),
		Disk:   int64(min(disk.Blocks*uint64(disk.Bsize), schedule.MaxAmount)),
	}, nil
}

// FreeMemory returns the bytes that new processes can get without swapping.
func FreeMemory() (int64, error) {
	text, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return 0, err
	}
	return memoryField(string(text), "MemAvailable")
}

// memoryField returns a size in bytes from /proc/meminfo.
func memoryField(meminfo, name string) (int64, error) {
	for line := range strings.Lines(meminfo) {
		// MemTotal:       24626376 kB
		if f := strings.Fields(line); len(f) == 3 && f[0] == name+":" {
			n, err := strconv.ParseInt(f[1], 10, 64)
			return n << 10, err
		}
	}
	return 0, errors.New("/proc/meminfo has no " + name)
}

// defaultInterface returns the first global IPv4 address and the hardware address of the
// interface with the default route.
func defaultInterface() (addr netip.Addr, hardware string) {
	routes, err := os.ReadFile("/proc/net/route")
	if err != nil {
		return netip.Addr{}, ""
	}
	i, err := net.InterfaceByName(defaultRoute(routes))
	if err != nil {
		return netip.Addr{}, ""
	}
	addrs, _ := i.Addrs() // after an error there is no address
	for _, a := range addrs {
		p, err := netip.ParsePrefix(a.String())
		if err == nil && p.Addr().Is4() && p.Addr().IsGlobalUnicast() {
			return p.Addr(), i.HardwareAddr.String()
		}
	}
	return netip.Addr{}, i.HardwareAddr.String()
}

// defaultRoute returns the interface of the default route with the lowest metric in
// /proc/net/route, or "".
func defaultRoute(routes []byte) string {
	name, least := "", 0
	for lines := bufio.NewScanner(bytes.NewReader(routes)); lines.Scan(); {
		// Iface Destination Gateway Flags RefCnt Use Metric Mask ...
		f := strings.Fields(lines.Text())
		if len(f) < 8 || f[1] != "00000000" || f[7] != "00000000" {
			continue
		}
		if metric, err := strconv.Atoi(f[6]); err == nil && (name == "" || metric < least) {
			name, least = f[0], metric
		}
	}
	return name
}
