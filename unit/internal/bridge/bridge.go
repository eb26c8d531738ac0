// Package bridge lets containers keep their addresses on Podman's bridge networks.
//
// Podman gives each start the next address of a network, so a client that has looked up a name once loses its server.
// Podman does accept a fixed address, but gives it to any other container while its owner is down. So:
//
//  1. A [Book] has a record for each network, with its subnets and the address of each unit.
//  2. The range from which Podman assigns addresses shrinks to the largest gap between these.
//  3. The Book chooses the subnet of a new network, from the end of Podman's pool. Podman takes subnets from the
//     start, so the subnet is still free when the network is created again after "podman system prune".
//
// [Book.Sweep] says when an address goes.
package bridge

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/host/atomicfile"
)

// AddressLife is how long an address outlasts its unit. An update, a reboot and a drain all unload a unit.
const AddressLife = 7 * 24 * time.Hour

// Book has the records of one machine. The caller serializes all that writes.
type Book struct {
	Dir    string // on a disk
	Podman Podman
}

// Definition is what a .network file states.
type Definition struct {
	Name     string
	Driver   string            // "" for a bridge
	Device   string            // the name of the bridge, or the parent of a macvlan network; "" for any
	Options  map[string]string // of the driver, as Podman stores them
	Subnets  []Subnet
	IPv6     bool
	Internal bool
	NoDNS    bool
	NoIPAM   bool // Podman assigns no addresses itself
	// Any accepts each network that Podman has under the name.
	Any bool
}

// Subnet is a subnet of a network. In a Definition, only the Prefix is required.
type Subnet struct {
	Prefix  netip.Prefix
	Gateway netip.Addr
	// Range has the addresses for the containers without a fixed one.
	Range Range
}

// Network is the record of a bridge network.
type Network struct {
	Name    string
	Device  string
	Subnets []Subnet
	Units   map[string]*Lease
	// IsStated is true if the subnets are from a Definition.
	IsStated bool `json:",omitempty"`

	Internal bool `json:"-"`
	HasDNS   bool `json:"-"`

	book    Book
	running map[netip.Addr]string // the name of the container that has an address now
}

// Lease has one address in each subnet.
type Lease struct {
	Addresses []netip.Addr
	// Unloaded is when Sweep has first missed the unit.
	Unloaded time.Time `json:",omitzero"`
	// Brief ends the lease together with its unit.
	Brief bool `json:",omitempty"`
}

// Open returns a network as it is, or as Podman must create it. It returns nil for a network on which no address can
// be kept. It writes nothing.
func (b Book) Open(d Definition) (*Network, error) {
	present, err := b.Podman.read(d.Name)
	if err != nil {
		return nil, err
	}
	n := b.read(d.Name)
	n.running = b.Podman.running(d.Name)
	switch {
	case present != nil && present.keepsAddresses():
		n.follow(present, d)
	case present != nil, d.Driver != "", d.NoIPAM, b.Podman.isHidden(d.Name), slices.ContainsFunc(d.Subnets, Subnet.isUnusable):
		return nil, nil
	default:
		if err := n.plan(d); err != nil {
			return nil, fmt.Errorf("network %s: %w", d.Name, err)
		}
	}
	return n, nil
}

// Differs reports whether Podman has the network with another definition. "podman network create --ignore" keeps it.
func (b Book) Differs(d Definition) bool {
	present, _ := b.Podman.read(d.Name) // Open reports the error
	if present == nil || d.Any {
		return false
	}
	hasLostSubnets := d.Subnets == nil && b.read(d.Name).IsStated
	return hasLostSubnets || present.differs(d)
}

// follow takes the subnets that Podman has.
func (n *Network) follow(present *podmanNetwork, d Definition) {
	subnets := present.subnets()
	for i, s := range subnets {
		// The range in Podman's file is the one that Save has narrowed, unless the subnet is new to the Book.
		if stated := find(d.Subnets, s.Prefix); stated != nil {
			n.IsStated = true
			subnets[i].Range = stated.Range
		} else if known := find(n.Subnets, s.Prefix); known != nil {
			subnets[i].Range = known.Range
		}
		subnets[i].complete()
	}
	n.Subnets = subnets
	n.Device = present.Device
	n.Internal = present.Internal
	n.HasDNS = present.HasDNS
}

// plan chooses what the definition leaves open. It repeats an earlier choice if that is still free.
func (n *Network) plan(d Definition) error {
	used, devices := n.book.used(d.Name)
	subnets := slices.Clone(d.Subnets)
	if n.IsStated && !d.Any { // such a subnet was no choice
		n.Subnets = nil
	}
	n.IsStated = d.Subnets != nil
	for _, is6 := range []bool{false, true} {
		isOfFamily := func(s Subnet) bool { return s.Prefix.Addr().Is6() == is6 }
		isWanted := !is6 || d.IPv6
		if !isWanted || slices.ContainsFunc(subnets, isOfFamily) {
			continue
		}
		earlier := slices.IndexFunc(n.Subnets, isOfFamily)
		switch {
		case earlier >= 0 && !slices.ContainsFunc(used, n.Subnets[earlier].Prefix.Overlaps):
			subnets = append(subnets, n.Subnets[earlier])
		case is6:
			subnets = append(subnets, Subnet{Prefix: uniqueLocal(d.Name)})
		default:
			prefix, err := n.book.Podman.lastFree(used)
			if err != nil {
				return err
			}
			subnets = append(subnets, Subnet{Prefix: prefix})
		}
	}
	for i := range subnets {
		subnets[i].complete()
	}
	switch {
	case d.Device != "":
		n.Device = d.Device
	case n.Device == "" || slices.Contains(devices, n.Device):
		n.Device = "podman-" + Tag(d.Name)
	}
	n.Subnets = subnets
	n.Internal = d.Internal
	n.HasDNS = !d.NoDNS
	return nil
}

// Tag returns eight characters that stand for the name of a network.
func Tag(network string) string {
	return fmt.Sprintf("%.4x", sha256.Sum256([]byte("network "+network)))
}

// uniqueLocal returns a subnet as in RFC 4193.
func uniqueLocal(network string) netip.Prefix {
	sum := sha256.Sum256([]byte(network))
	addr := [16]byte{0xfd}
	copy(addr[1:8], sum[:])
	return netip.PrefixFrom(netip.AddrFrom16(addr), 64)
}

// used returns what the machine, Podman and the records use, apart from one network.
func (b Book) used(except string) (prefixes []netip.Prefix, devices []string) {
	add := func(device string, subnets []Subnet) {
		devices = append(devices, device)
		for _, s := range subnets {
			prefixes = append(prefixes, s.Prefix)
		}
	}
	for _, name := range names(b.Dir) {
		if n := b.read(name); name != except {
			add(n.Device, n.Subnets)
		}
	}
	for _, name := range names(b.Podman.ConfigDir) {
		if other, _ := b.Podman.read(name); other != nil && name != except { // Podman skips an invalid file, too
			add(other.Device, other.subnets())
		}
	}
	return append(prefixes, b.Podman.Routes...), devices
}

// Request asks for the addresses of a unit.
type Request struct {
	Unit, Container string
	FormerName      string       // with which the container may have started
	Fixed           []netip.Addr // from its file
	Brief           bool         // see Lease
}

// Assign returns the address of a unit in each subnet. It is the first of these:
//
//  1. the address in its file
//  2. the address that it has had
//  3. the address with which its container runs
//  4. a free one
//  5. the one that has been unused for the longest time
func (n *Network) Assign(r Request) ([]netip.Addr, error) {
	earlier := n.Units[r.Unit].addresses()
	delete(n.Units, r.Unit)
	lease := &Lease{Brief: r.Brief}
	for _, s := range n.Subnets {
		addr, err := n.choose(s, r, earlier)
		if err != nil {
			return nil, err
		}
		delete(n.Units, n.holder(addr))
		lease.Addresses = append(lease.Addresses, addr)
	}
	n.Units[r.Unit] = lease
	return lease.Addresses, nil
}

func (n *Network) choose(s Subnet, r Request, earlier []netip.Addr) (netip.Addr, error) {
	if i := slices.IndexFunc(r.Fixed, s.Prefix.Contains); i >= 0 {
		return r.Fixed[i], nil // another unit that has it gets a new one at its next start
	}
	isFree := func(addr netip.Addr) bool {
		name, isRunning := n.running[addr]
		if isRunning && name != r.Container && name != r.FormerName {
			return false
		}
		return s.Prefix.Contains(addr) && addr != s.Gateway && n.holder(addr) == ""
	}
	for _, addr := range slices.Concat(earlier, n.AddressesOf(r.Container)) {
		if isFree(addr) {
			return addr, nil
		}
	}
	for addr := range s.Range.candidates() {
		if isFree(addr) {
			return addr, nil
		}
	}
	var oldest *Lease
	for _, lease := range n.Units {
		isSpare := !lease.Unloaded.IsZero() && slices.ContainsFunc(lease.Addresses, s.Range.contains)
		isOlder := oldest == nil || lease.Unloaded.Before(oldest.Unloaded)
		if isSpare && isOlder {
			oldest = lease
		}
	}
	if oldest == nil {
		return netip.Addr{}, fmt.Errorf("the network %s has no free address from %s to %s", n.Name, s.Range.First, s.Range.Last)
	}
	return oldest.Addresses[slices.IndexFunc(oldest.Addresses, s.Range.contains)], nil
}

// AddressesOf returns the addresses with which a container runs now.
func (n *Network) AddressesOf(container string) (all []netip.Addr) {
	for addr, name := range n.running {
		if name == container {
			all = append(all, addr)
		}
	}
	return all
}

func (n *Network) holder(addr netip.Addr) string {
	for name, lease := range n.Units {
		if slices.Contains(lease.Addresses, addr) {
			return name
		}
	}
	return ""
}

func (l *Lease) addresses() []netip.Addr {
	if l == nil {
		return nil
	}
	return l.Addresses
}

// Kept returns the addresses of all units in order.
func (n *Network) Kept() (all []netip.Addr) {
	for _, lease := range n.Units {
		all = append(all, lease.Addresses...)
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return all
}

// Dynamic returns the range of a subnet that is left to Podman.
func (n *Network) Dynamic(s Subnet) Range {
	return s.Range.largestGap(append(n.Kept(), s.Gateway))
}

// Save writes the record, and keeps Podman away from its addresses.
func (n *Network) Save() error {
	if err := n.write(); err != nil {
		return err
	}
	ranges := map[netip.Prefix]Range{}
	for _, s := range n.Subnets {
		ranges[s.Prefix] = n.Dynamic(s)
	}
	return n.book.Podman.setRanges(n.Name, ranges)
}

// Sweep ends the lease of each unit that has not been on its network for AddressLife. A record goes with its last
// lease, and Podman then gets its whole range back. Sweep returns the networks that have no member now. For the
// address from Reserve, isOn gets the network "".
func (b Book) Sweep(now time.Time, isOn func(unit, network string) bool) (idle []string, err error) {
	for _, name := range names(b.Dir) {
		n := b.read(name)
		isUsed := false
		for unit, lease := range n.Units {
			holder, isPrivate := strings.CutPrefix(unit, privatePrefix)
			switch {
			case isPrivate && isOn(holder, ""):
				lease.Unloaded = time.Time{}
			case !isPrivate && isOn(unit, name):
				isUsed = true
				lease.Unloaded = time.Time{}
			case lease.Brief:
				delete(n.Units, unit)
			case lease.Unloaded.IsZero():
				lease.Unloaded = now
			case now.Sub(lease.Unloaded) > AddressLife:
				delete(n.Units, unit)
			}
		}
		if !isUsed {
			idle = append(idle, name)
		}
		if len(n.Units) > 0 {
			err = errors.Join(err, n.write())
			continue
		}
		ranges := map[netip.Prefix]Range{}
		for _, s := range n.Subnets {
			ranges[s.Prefix] = s.Range
		}
		err = errors.Join(err, b.Podman.setRanges(name, ranges), os.Remove(b.file(name)))
	}
	return idle, err
}

func (b Book) file(name string) string { return filepath.Join(b.Dir, name+".json") }

// read returns an empty record in place of a missing or damaged one. Assign then finds the running containers.
func (b Book) read(name string) *Network {
	n := &Network{}
	if text, err := os.ReadFile(b.file(name)); err != nil || json.Unmarshal(text, n) != nil {
		n = &Network{}
	}
	if n.Units == nil {
		n.Units = map[string]*Lease{}
	}
	maps.DeleteFunc(n.Units, func(_ string, lease *Lease) bool { return lease == nil })
	n.Subnets = slices.DeleteFunc(n.Subnets, Subnet.isUnusable)
	n.Name = name
	n.book = b
	return n
}

func (n *Network) write() error {
	text, err := json.MarshalIndent(n, "", "  ")
	if err != nil {
		return err
	}
	if err := os.MkdirAll(n.book.Dir, 0o700); err != nil { // its parent may be new, too, and gets the data of units
		return err
	}
	return update(n.book.file(n.Name), text)
}

// update replaces a file unless it has the text.
func update(path string, text []byte) error {
	old, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if bytes.Equal(old, text) {
		return nil
	}
	return atomicfile.Write(path, bytes.NewReader(text), atomicfile.Options{Mode: 0o644, DirMode: 0o755, Sync: true})
}

// names returns the networks that have a file in a directory.
func names(dir string) (all []string) {
	entries, _ := os.ReadDir(dir) // it is missing before the first network
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), ".json"); ok {
			all = append(all, name)
		}
	}
	return all
}

func find(subnets []Subnet, prefix netip.Prefix) *Subnet {
	if i := slices.IndexFunc(subnets, func(s Subnet) bool { return s.Prefix == prefix }); i >= 0 {
		return &subnets[i]
	}
	return nil
}
