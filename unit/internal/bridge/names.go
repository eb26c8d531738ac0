package bridge

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// This file reads and extends the files from which aardvark-dns answers. No command of Podman gives a running
// container a further name.

// nameLine is a line of such a file. After a line with the gateways, each line has an ID, IPv4 addresses, IPv6
// addresses, names, and perhaps DNS servers. An empty list leaves two spaces.
type nameLine struct {
	file      string
	id        string
	addresses []netip.Addr
	names     []string // aliases follow the name of the container
	servers   []string
}

func (l nameLine) String() string {
	var v4, v6 []string
	for _, addr := range l.addresses {
		if addr.Is4() {
			v4 = append(v4, addr.String())
		} else {
			v6 = append(v6, addr.String())
		}
	}
	fields := []string{l.id, strings.Join(v4, ","), strings.Join(v6, ","), strings.Join(l.names, ",")}
	return strings.Join(append(fields, l.servers...), " ")
}

func (p Podman) nameLines(network string) (all []nameLine) {
	for _, name := range []string{network, network + "%int"} { // the second is for an internal network
		file := filepath.Join(p.NamesDir, name)
		text, _ := os.ReadFile(file) // it is missing while no container runs
		for line := range strings.Lines(string(text)) {
			fields := strings.Split(strings.TrimSpace(line), " ")
			if len(fields) < 4 {
				continue
			}
			l := nameLine{file: file, id: fields[0], names: strings.Split(fields[3], ","), servers: fields[4:]}
			for text := range strings.SplitSeq(fields[1]+","+fields[2], ",") {
				if addr, err := netip.ParseAddr(text); err == nil {
					l.addresses = append(l.addresses, addr)
				}
			}
			all = append(all, l)
		}
	}
	return all
}

// running returns the names of the running containers by address.
func (p Podman) running(network string) map[netip.Addr]string {
	all := map[netip.Addr]string{}
	for _, l := range p.nameLines(network) {
		for _, addr := range l.addresses {
			all[addr] = l.names[0]
		}
	}
	return all
}

// Names are further names of a container on one network.
type Names struct {
	Network string
	Names   []string // the first one counts as the name of the container
	// The names resolve to Addresses. Default: the addresses that Podman has given to the container.
	Addresses []netip.Addr `json:",omitempty"`
}

// AddNames lets a network answer for the container that has one of the given addresses. It writes nothing if the
// network has the names, or has no DNS server. Podman removes them when the container stops.
func (p Podman) AddNames(ctx context.Context, n Names, container []netip.Addr) error {
	if _, isMissing := p.missingLine(n, container); !isMissing {
		return nil
	}
	lock, err := lockFile(ctx, p.LockFile)
	if err != nil {
		return fmt.Errorf("lock the networks of Podman: %w", err)
	}
	defer lock.Close()
	line, isMissing := p.missingLine(n, container)
	if !isMissing {
		return nil
	}
	file, err := os.OpenFile(line.file, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(file, line)
	if err := errors.Join(err, file.Close()); err != nil {
		return err
	}
	return p.reloadNames()
}

func (p Podman) missingLine(n Names, container []netip.Addr) (_ nameLine, isMissing bool) {
	lines := p.nameLines(n.Network)
	own := slices.IndexFunc(lines, func(l nameLine) bool {
		return slices.ContainsFunc(l.addresses, func(addr netip.Addr) bool { return slices.Contains(container, addr) })
	})
	if own < 0 {
		return nameLine{}, false
	}
	line := lines[own]
	line.names = n.Names
	if n.Addresses != nil {
		line.addresses = n.Addresses
	}
	return line, !slices.ContainsFunc(lines, func(l nameLine) bool { return l.String() == line.String() })
}

func (p Podman) reloadNames() error {
	text, err := os.ReadFile(filepath.Join(p.NamesDir, "aardvark.pid"))
	if err != nil {
		return err
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil || pid <= 0 {
		return fmt.Errorf("%q is not the process ID of aardvark-dns", text)
	}
	server, err := os.FindProcess(pid)
	if err != nil {
		return err
	}
	return errors.Join(server.Signal(syscall.SIGHUP), server.Release())
}
