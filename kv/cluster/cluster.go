//go:build linux

// Package cluster runs a store on machines that come and go. The machines decide themselves which of
// them are members:
//
//	id, err := cluster.Create(ctx, cfg, self, 3) // on later machines: trust.Join
//	node, err := cluster.New(cfg, id)
//	running.Go(func() { node.Run(ctx) }) // a sync.WaitGroup
//	err = node.Ready(ctx)
//	_, err = node.Store().Set(ctx, "/config/color", "red", kv.SetOptions{})
//
// A Node serves no joins. Serve [trust.Identity.JoinHandler] on a TLS listener of your own, as the Example
// does, and pass its address to [trust.Join]. Package schedule/node runs the whole machine, joins included.
//
// The first machines become members, until the store has the wanted number. All further machines are
// spares. A spare replaces a member that was removed, or that has been down for Config.ReplaceAfter.
// The spare catches up and votes before the other member is removed. A [trust.Machine.Witness] votes, but
// passes the leadership on. A machine replaces its own member at once if the data is bad, see [Damage]. Each
// change needs a quorum. If a majority of the members is lost for ever, see [Recovery].
//
// All connections use mutual TLS, see package trust.
package cluster

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/net/silence"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/raft/election"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/raftstore"
)

// The keys of this package.
const (
	sizeKey       = "/_cluster/store/size"       // wanted number of members
	heartbeatsKey = "/_cluster/store/heartbeats" // has a key with a lease or a TTL for each healthy member
	lockKey       = "/_cluster/store/lock"       // held during each change of the members
	leavingKey    = "/_cluster/store/leaving"    // has a key with a TTL for each machine that waits for a successor
	removalsKey   = "/_cluster/store/removals"   // has a key for each removal that is decided, until it is complete
	offersKey     = "/_cluster/levels"           // has a key with a TTL for each machine above the level
)

// The requests that members serve beside the v2 API. Both need a quorum.
const (
	membersPath = "/cluster/v1/members" // /v2/members may be outdated, and does not mark learners
	backupPath  = "/cluster/v1/backup"
)

// ErrWouldLoseQuorum means that too few of the other members are healthy. Nothing has changed.
var ErrWouldLoseQuorum = errors.New("the store would lose its quorum")

// Config configures a Node. Only Dir is required.
type Config struct {
	// Dir has the identity of the machine and, on a member, the data of the store.
	Dir string
	// ClientPort and PeerPort must be equal on all machines. Default: 2379 and 2380.
	ClientPort, PeerPort uint16
	// InnerAddr is the address at which the connections of other machines arrive behind 1:1 NAT. The Node listens
	// there, too. The host must also treat the address of the machine as a local one. Default: no NAT.
	InnerAddr netip.Addr
	// RecoveryPort is the port at which all machines serve [Node.RecoveryHandler]. Default: none, and
	// [Node.Recover] fails.
	RecoveryPort uint16
	// ReplaceAfter is how long a member must be down before a spare replaces it. It should be longer
	// than a reboot. Default: 5 min.
	ReplaceAfter time.Duration
	// Interval is the time between two checks of the members. A member counts as down after five
	// intervals. Default: 1 s, scaled.
	Interval time.Duration
	// ElectionTimeout is how long a member waits for a heartbeat of the leader. The heartbeats, the checks and
	// the timeouts of requests grow with it. Minimum: 1.25 s. Default: a sixteenth of
	// the timing of the cluster, also after a change of the timing.
	ElectionTimeout time.Duration
	// HoldLevel returns an error while this machine may go back to its previous version, see [Level]. It must not
	// block. Default: the level rises as soon as all machines support it.
	HoldLevel func() error
	// CheckCgroup returns an error if a client of [Node.ServeGateway] may not use the store. It gets the client's control
	// group, without the part that this process shares. Default: the gateway refuses all containers.
	CheckCgroup func(ctx context.Context, cgroup string) error
	// Logger receives changes of the members, and errors. Default: no logging.
	Logger *slog.Logger
}

func (c Config) dataDir() string { return filepath.Join(c.Dir, "store") }

func (c Config) clientAddr(a netip.Addr) string {
	return netip.AddrPortFrom(a, cmp.Or(c.ClientPort, 2379)).String()
}

func (c Config) peerAddr(a netip.Addr) string {
	return netip.AddrPortFrom(a, cmp.Or(c.PeerPort, 2380)).String()
}

// listenTLS listens at an address of this machine, and at the same port of InnerAddr.
func (c Config) listenTLS(ctx context.Context, address string, settings *tls.Config) (net.Listener, error) {
	addresses := []string{address}
	if c.InnerAddr.IsValid() {
		_, port, _ := net.SplitHostPort(address) // ListenAll reports a mistake
		addresses = append(addresses, net.JoinHostPort(c.InnerAddr.String(), port))
	}
	l, err := sockets.ListenAll(ctx, addresses...)
	if err != nil {
		return nil, err
	}
	return tls.NewListener(l, settings), nil
}

func (c Config) peerURLs(m trust.Machine) []string {
	return []string{"https://" + c.peerAddr(m.Addr)}
}

func (c Config) member(self trust.Machine) member.Config {
	return member.Config{
		Name: self.Name, DataDir: c.dataDir(), AdvertisePeerURLs: c.peerURLs(self),
		AdvertiseClientURLs: []string{c.gatewayURL(self.Addr)}, Logger: c.Logger,
		CacheBytes: 4 << 20, LogRetainBytes: 8 << 20, // the memory of these machines is for their units
		V3: mvcc.Config{Retention: v3Retention},
		// Heartbeats are most of the work of an idle machine.
		HeartbeatInterval: election.Scale(c.ElectionTimeout, election.DefaultTimeout) / 5, ElectionTimeout: election.Scale(c.ElectionTimeout, election.DefaultTimeout),
	}
}

// Node is the access of one machine to the store. All methods work without Run, so a command line
// tool can use a Node beside the daemon. They are safe for concurrent use.
type Node struct {
	door
	cfg       Config
	id        *trust.Identity
	client    *client.Client
	transport *http.Transport             // of client
	local     atomic.Pointer[localMember] // nil on a spare; written by Run
	err       atomic.Pointer[error]       // of the last check; written by Run
	cutOff    atomic.Bool                 // the last request of Run has failed; set earlier than err
	running   atomic.Pointer[controller]  // nil without Run
	retiming  sync.Mutex                  // held by applyTiming

	damage     atomic.Pointer[error]  // see Damaged; written by Run
	lastDamage atomic.Pointer[Damage] // see LastDamage; written by Run
}

// plumbing has the methods of a Node that only our own packages call.
type plumbing struct{ *Node }

type door = friend.Door[plumbing]

// New returns a Node. It does no I/O.
func New(cfg Config, id *trust.Identity) (*Node, error) {
	cfg.ReplaceAfter = cmp.Or(cfg.ReplaceAfter, 5*time.Minute)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Dir == "" || cfg.ReplaceAfter < 0 || cfg.Interval < 0 {
		return nil, errors.New("cluster config: Dir is missing, or a duration is negative")
	}
	if id.Level() > kv.MaxLevel {
		return nil, fmt.Errorf("%w: the cluster has level %d, this program supports %d", raftstore.ErrLevel, id.Level(), kv.MaxLevel)
	}
	n := &Node{cfg: cfg, id: id}
	n.door = friend.NewDoor(plumbing{n})
	n.transport = n.newTransport()
	var err error
	if n.client, err = client.New(client.Config{Endpoints: n.endpoints(id.Self()), Transport: n.transport, Quorum: true}); err != nil {
		return nil, err
	}
	n.applyTiming()
	return n, nil
}

// requestTimeout is the time after which the client tries the next member. An election takes about
// two seconds.
const requestTimeout = 3 * time.Second

// dialer notices within three seconds that an idle connection, such as a watch, has lost its peer.
func (n *Node) dialer() *sockets.Dialer {
	second := n.scale(time.Second)
	return &sockets.Dialer{Timeout: second * 3 / 2, KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: second, Interval: second, Count: 2}}
}

func (n *Node) newTransport() *http.Transport {
	return &http.Transport{DialTLSContext: n.dialTLS, MaxIdleConnsPerHost: 32, IdleConnTimeout: 30 * time.Second}
}

// dialTLS takes its time limits from the current timing. Those of an http.Transport cannot change.
func (n *Node) dialTLS(ctx context.Context, network, address string) (net.Conn, error) {
	settings := n.id.Client()
	settings.ServerName, _, _ = net.SplitHostPort(address) // the dial reports a bad address
	plain, err := n.dialer().DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, n.scale(requestTimeout))
	defer cancel()
	conn := tls.Client(plain, settings)
	if err := conn.HandshakeContext(ctx); err != nil {
		plain.Close()
		return nil, fmt.Errorf("TLS handshake with %s: %w", address, err)
	}
	return conn, nil
}

// endpoints returns the URLs of the given machines, and then those of all others. Any of them may
// become a member while this machine is cut off. A spare refuses the connection, which costs little.
func (n *Node) endpoints(first ...trust.Machine) []string {
	var urls []string
	for _, m := range slices.Concat(first, n.id.Machines()) {
		if url := "https://" + n.cfg.clientAddr(m.Addr); !slices.Contains(urls, url) {
			urls = append(urls, url)
		}
	}
	return urls
}

// Store returns the store. All its reads are linearizable. It is also a [kv.Leaser].
func (n *Node) Store() kv.Store { return nearStore{n.client, n} }

// Close closes idle connections.
func (n *Node) Close() { n.client.Close() }

// Status describes the members of the store.
type Status struct {
	Size    int // wanted number of members
	Members []Member

	removals []string // the key hashes in removalsKey
}

// Member is a member of the store.
type Member struct {
	kv.Member
	// Machine is zero if the member is not in the list of machines.
	Machine trust.Machine
	// Healthy is true if the member has recently reached a quorum, and has applied all writes.
	Healthy bool
	// Leaving is true while [Node.Remove] takes its machine out.
	Leaving bool
}

// On returns the member on a machine.
func (s Status) On(machine trust.Machine) (m Member, found bool) {
	if i := slices.IndexFunc(s.Members, func(m Member) bool { return m.Machine == machine }); i >= 0 {
		return s.Members[i], true
	}
	return m, false
}

// Status reads the members, and refreshes the list of machines. It needs a quorum.
func (n *Node) Status(ctx context.Context) (s Status, err error) {
	dir, err := n.remote().Get(ctx, kv.Parent(sizeKey), kv.GetOptions{Recursive: true})
	if err != nil {
		return s, err
	}
	members, err := n.members(ctx)
	if err == nil {
		err = n.id.Refresh(ctx, n.remote()) // last, so that the machine of a new member is known
	}
	if err != nil {
		return s, err
	}
	return n.statusOf(dir.Node, members)
}

// localStatus is like Status, but reads a member on this machine. The result may be outdated.
func (n *Node) localStatus(ctx context.Context, m *member.Member) (Status, error) {
	dir, err := m.Get(ctx, kv.Parent(sizeKey), kv.GetOptions{Recursive: true})
	if err != nil {
		return Status{}, err
	}
	return n.statusOf(dir.Node, m.Members())
}

func (n *Node) statusOf(dir kv.Node, members []kv.Member) (s Status, err error) {
	exists := map[string]bool{}
	for _, child := range dir.Nodes {
		if child.Key == sizeKey {
			if s.Size, err = strconv.Atoi(child.Value); err != nil {
				return s, fmt.Errorf("%s: %w", sizeKey, err)
			}
		}
		for _, record := range child.Nodes {
			if exists[record.Key] = true; child.Key == removalsKey {
				s.removals = append(s.removals, path.Base(record.Key))
			}
		}
	}
	for _, listed := range members {
		m := Member{Member: listed, Healthy: exists[heartbeatKey(listed.ID)]}
		for _, machine := range n.id.Machines() {
			if slices.Equal(m.PeerURLs, n.cfg.peerURLs(machine)) {
				m.Machine, m.Leaving = machine, exists[kv.Join(leavingKey, machine.KeyHash)] || slices.Contains(s.removals, machine.KeyHash)
			}
		}
		s.Members = append(s.Members, m)
	}
	return s, nil
}

func (n *Node) members(ctx context.Context) (all []kv.Member, err error) {
	if b, ok := n.barrierOf(ctx); ok {
		return b.members, nil
	}
	ctx, cancel := context.WithTimeout(ctx, n.scale(requestTimeout))
	defer cancel()
	var body bytes.Buffer
	if err = n.get(ctx, membersPath, &body); err == nil {
		err = json.Unmarshal(body.Bytes(), &all)
	}
	return all, err
}

// get copies a response to w. It asks the members in the order of the client, until one has a quorum.
func (n *Node) get(ctx context.Context, path string, w io.Writer) (failures error) {
	for _, endpoint := range n.client.Endpoints() {
		ctx, watchdog := silence.Watch(ctx, silence.Limit)
		defer watchdog.Stop()
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, endpoint+path, nil)
		if err != nil {
			return err
		}
		response, err := n.transport.RoundTrip(request)
		if err == nil {
			defer response.Body.Close()
			if response.StatusCode == http.StatusOK {
				_, err = io.Copy(w, watchdog.Reader(response.Body))
				return err
			}
			err = errors.New(response.Status)
		}
		failures = errors.Join(failures, fmt.Errorf("get %s: %w", request.URL, err))
	}
	return failures
}

func heartbeatKey(member uint64) string { return fmt.Sprintf("%s/%x", heartbeatsKey, member) }

// change runs a callback with the current status, while no other machine changes the members.
func (n *Node) change(ctx context.Context, f func(context.Context, Status) error) error {
	return kv.Lock(ctx, n.client, lockKey, kv.LockOptions{Owner: n.id.Self().Name}, func(ctx context.Context, _ uint64) error {
		s, err := n.Status(ctx)
		if err != nil {
			return err
		}
		return f(ctx, s)
	})
}
