package overlay

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/kv"
)

// Lease is the lease of one host: a key below <prefix>/subnets.
type Lease struct {
	// Subnet is an IPv4 subnet, with host bits cleared.
	Subnet netip.Prefix
	// Attributes describe the host. They are zero if the value of the key is
	// invalid. The subnet is taken even then.
	Attributes Attributes
	// Expiration is when the lease expires unless the host renews it. Zero means
	// never: the lease is a reservation of an operator.
	Expiration time.Time

	key   string // the full key
	index uint64 // ModifiedIndex of the key, the condition for the next write

	// takenOver: this host replaced the lease of another machine with the same
	// public IP.
	takenOver bool
	// movedFrom is the public IP that the lease had under the machine id of this host, if that was another one.
	movedFrom netip.Addr
}

// Reservation reports whether the lease never expires.
func (l Lease) Reservation() bool { return l.Expiration.IsZero() }

// Attributes is the value of a lease in the store.
type Attributes struct {
	// PublicIP is the address to which other hosts send packets. It also identifies
	// the host if MachineID is empty.
	PublicIP netip.Addr
	// PublicIPv6 is set if the backend needs an IPv6 address of the host.
	PublicIPv6 netip.Addr
	// BackendType is the type of the backend. Some backends, such as udp, leave it empty.
	BackendType string
	// BackendData is the data that other hosts need besides PublicIP, or nil. The
	// backend defines its content.
	BackendData json.RawMessage
	// MachineID distinguishes hosts with the same PublicIP. It is empty in leases
	// of flanneld, which ignores it.
	MachineID string
}

// attributesJSON is the JSON format of Attributes: the fields of flanneld, and MachineID.
type attributesJSON struct {
	PublicIP    netip.Addr
	PublicIPv6  netip.Addr      `json:",omitzero"`
	BackendType string          `json:",omitempty"`
	BackendData json.RawMessage `json:",omitempty"`
	MachineID   string          `json:",omitempty"`
}

// MarshalJSON returns the value that is stored for a lease.
func (a Attributes) MarshalJSON() ([]byte, error) { return json.Marshal(attributesJSON(a)) }

// UnmarshalJSON parses the stored value. It ignores unknown fields, because hosts with
// other versions share the network.
func (a *Attributes) UnmarshalJSON(data []byte) error {
	var b attributesJSON
	if err := json.Unmarshal(data, &b); err != nil {
		return err
	}
	if !b.PublicIP.Is4() {
		return errors.New("PublicIP is missing or not IPv4")
	}
	if string(b.BackendData) == "null" {
		b.BackendData = nil
	}
	if b.BackendData != nil {
		var compact bytes.Buffer
		if err := json.Compact(&compact, b.BackendData); err != nil {
			return err
		}
		b.BackendData = compact.Bytes()
	}
	*a = Attributes(b)
	return nil
}

func (a Attributes) equal(b Attributes) bool {
	return a.PublicIP == b.PublicIP && a.PublicIPv6 == b.PublicIPv6 && a.BackendType == b.BackendType &&
		a.MachineID == b.MachineID && bytes.Equal(a.BackendData, b.BackendData)
}

// sameHost reports whether a and b belong to the same host. Their public IPs must be
// equal, and their machine ids too if both have one.
func (a Attributes) sameHost(b Attributes) bool {
	if a.PublicIP != b.PublicIP {
		return false
	}
	return a.MachineID == "" || b.MachineID == "" || a.MachineID == b.MachineID
}

// valid reports whether the value in the store could be parsed.
func (a Attributes) valid() bool { return a.PublicIP.IsValid() }

// host returns the name of the host for messages.
func (a Attributes) host() string {
	switch {
	case !a.valid():
		return "an invalid lease"
	case a.MachineID == "":
		return a.PublicIP.String()
	}
	return a.MachineID + " (" + a.PublicIP.String() + ")"
}

// leaseKey returns the last segment of a lease's key, such as "10.1.76.0-24".
func leaseKey(subnet netip.Prefix) string {
	return subnet.Addr().String() + "-" + strconv.Itoa(subnet.Bits())
}

// parseLeaseKey parses the last segment of a lease's key. The key of a dual-stack lease
// has an IPv6 subnet after an ampersand, which is ignored. A lease for IPv6 only has the
// IPv4 subnet 0.0.0.0-0: this is an error.
func parseLeaseKey(name string) (netip.Prefix, error) {
	name4, _, _ := strings.Cut(name, "&")
	text, length, ok := strings.Cut(name4, "-")
	if !ok {
		return netip.Prefix{}, fmt.Errorf("%q is not of the form a.b.c.d-len", name)
	}
	p, err := netip.ParsePrefix(text + "/" + length)
	if err != nil || !p.Addr().Is4() || p.Bits() == 0 {
		return netip.Prefix{}, fmt.Errorf("%q does not name an IPv4 subnet", name)
	}
	return p.Masked(), nil
}

// decodeLease parses a node of the directory subnets. If only the value is invalid, it
// returns an error and also a lease with a valid Subnet, because the subnet is taken.
func decodeLease(n kv.Node) (Lease, error) {
	subnet, err := parseLeaseKey(kv.Base(n.Key))
	if err != nil {
		return Lease{}, err
	}
	l := Lease{Subnet: subnet, Expiration: n.Expiration, key: n.Key, index: n.ModifiedIndex}
	if err := json.Unmarshal([]byte(n.Value), &l.Attributes); err != nil {
		return l, fmt.Errorf("value of lease: %w", err)
	}
	return l, nil
}
