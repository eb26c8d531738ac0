package member

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/net/unixurl"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/kv/internal/memberurl"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/httppeer"
)

// Config configures a member. Fields with their zero value get the default named here.
type Config struct {
	// Name is the name of this member in InitialCluster. Default "default".
	Name string
	// DataDir is created if it does not exist. Default: Name plus ".etcd", in the
	// working directory.
	DataDir string
	// LogDir is the directory of the raft log. It must be the same at each start.
	// Default: a directory in DataDir.
	LogDir string

	// PeerCertFile and PeerKeyFile are this member's certificate and key in PEM, for use as a server and as a client.
	// PeerCAFile has the authority of all members. All peer URLs must then be https. Changed files count from the next
	// connection on. Default: no TLS, http only.
	PeerCertFile, PeerKeyFile, PeerCAFile string
	// PeerTLS replaces these three files, and has more settings. PeerListeners must use it, too; see ListenTLS.
	PeerTLS *httppeer.TLS
	// PeerListeners accept the connections of peers; see Listen. The Member closes them, and adds the TLS of
	// PeerCertFile. Default: Open listens at AdvertisePeerURLs if InitialCluster has several members, or if Join or
	// PeerCertFile is set. A member with peers otherwise listens at its stored URLs.
	PeerListeners []net.Listener
	// DialPeer opens connections to peers. Default: net.Dialer.
	DialPeer func(ctx context.Context, network, addr string) (net.Conn, error)

	// AdvertisePeerURLs are the URLs at which peers reach this member. Default: its URLs in
	// InitialCluster, or else DefaultPeerURL.
	AdvertisePeerURLs []string
	// InitialCluster lists all members of a new cluster, including this one with its
	// AdvertisePeerURLs; see ParseCluster. Default: this member only.
	//
	// A member with data ignores InitialCluster, with one exception. While this member
	// was down, all other members may have been replaced by members with other URLs.
	// Then InitialCluster must list one of the current members.
	InitialCluster []raftstore.InitialMember
	// InitialClusterToken distinguishes clusters that have the same members. Default
	// "etcd-cluster". A member with data ignores it.
	InitialClusterToken string
	// Join has the peer URLs of some members of a running cluster, which a member without data joins.
	// Member.AddMember must have added it under its AdvertisePeerURLs.
	Join []string
	// Existing is etcd's way to join, in place of Join: InitialCluster must list all members of the running cluster,
	// including this one. A member with data ignores it.
	Existing bool
	// ForceNewCluster makes the member in DataDir the only member of a new cluster. The
	// member keeps its data and gets the AdvertisePeerURLs. Use it when a majority is
	// lost permanently; see raftstore.Recover. Ignored if DataDir is empty.
	ForceNewCluster bool
	// AdvertiseClientURLs are the URLs at which clients reach this member. They are
	// stored in the cluster at each start. Default: none.
	AdvertiseClientURLs []string

	// HeartbeatInterval is the time between two heartbeats of the leader. Default 100
	// ms.
	HeartbeatInterval time.Duration
	// ElectionTimeout is how long a member waits for a heartbeat before it starts an
	// election. The actual time is random: one to two times this value. Default 1 s.
	ElectionTimeout time.Duration

	// LogRetainBytes is how much of the log is kept for members that lag behind. It also
	// bounds the log replay after a restart: the state is flushed to disk after every
	// 2*LogRetainBytes of log. Default 64 MiB.
	LogRetainBytes int64
	// LogCapBytes is the most log that a leader keeps for a reachable member that lags by more
	// than LogRetainBytes. Beyond this cap the member gets a snapshot. Default 1 GiB.
	LogCapBytes int64
	// CacheBytes is the size of the database's block cache. The other caches and buffers are
	// proportional to it. They fill up even if clients only refresh TTLs. Default: they grow to some hundred MiB
	// during fast writes, and shrink at rest.
	CacheBytes int64

	// VerifyInterval is the time between two checks, in which the member reads all its files and compares its
	// hash with the other members. It also checks after each start. Default 24 h.
	VerifyInterval time.Duration

	// V3 has the limits of the v3 key space, and how long it keeps its history.
	V3 mvcc.Config

	// RollbackWindow is how long a member that starts with the data of an earlier version keeps the
	// cluster's level from rising, so that an operator can go back. Default: the level rises as
	// soon as all members support it.
	RollbackWindow time.Duration
	// HoldLevel keeps the level from rising while it returns an error, see raftstore.Config.
	HoldLevel func() error

	// Version is the server version that peers see. Default "3.4.0", the etcd release
	// with this v2 API.
	Version string

	// Now is the wall clock. It determines the expiration times that clients see, but
	// not when nodes expire. Default time.Now.
	Now func() time.Time
	// Logger receives the events that an operator should know about. Default: none.
	Logger *slog.Logger
}

// Defaults of Config. They are the same as in etcd 3.4.
const (
	DefaultName      = "default"
	DefaultPeerURL   = "http://localhost:2380"
	DefaultClientURL = "http://localhost:2379"
	DefaultToken     = "etcd-cluster"
	DefaultHeartbeat = 100 * time.Millisecond
	DefaultElection  = time.Second
)

const (
	defaultLogRetain = 64 << 20
	defaultLogCap    = 1 << 30
	defaultVersion   = "3.4.0"
)

// maxElection is the longest election timeout that etcd 3.4 accepts.
const maxElection = 50 * time.Second

func (c *Config) isSelf(m raftstore.InitialMember) bool { return m.Name == c.Name }

func (c *Config) fill() error {
	c.Name = cmp.Or(c.Name, DefaultName)
	c.DataDir = cmp.Or(c.DataDir, c.Name+".etcd")
	c.InitialClusterToken = cmp.Or(c.InitialClusterToken, DefaultToken)
	c.HeartbeatInterval = cmp.Or(c.HeartbeatInterval, DefaultHeartbeat)
	c.ElectionTimeout = cmp.Or(c.ElectionTimeout, DefaultElection)
	c.LogDir = cmp.Or(c.LogDir, filepath.Join(c.memberDir(), logName))
	c.LogRetainBytes = cmp.Or(c.LogRetainBytes, defaultLogRetain)
	c.LogCapBytes = max(cmp.Or(c.LogCapBytes, defaultLogCap), c.LogRetainBytes)
	c.Version = cmp.Or(c.Version, defaultVersion)
	if len(c.Join) > 0 && (c.Existing || len(c.InitialCluster) > 0) {
		return errors.New("Config.Join replaces InitialCluster and Existing: set only Join")
	}
	if len(c.AdvertisePeerURLs) == 0 {
		c.AdvertisePeerURLs = []string{DefaultPeerURL}
		if i := slices.IndexFunc(c.InitialCluster, c.isSelf); i >= 0 {
			c.AdvertisePeerURLs = c.InitialCluster[i].URLs
		}
	}
	if len(c.InitialCluster) == 0 {
		c.InitialCluster = []raftstore.InitialMember{{Name: c.Name, URLs: c.AdvertisePeerURLs}}
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	hb, el := c.HeartbeatInterval, c.ElectionTimeout
	switch {
	case hb < time.Millisecond:
		return flagtext.Errorf("{HeartbeatInterval|--heartbeat-interval} must be >0 (set to %dms)", hb.Milliseconds())
	case el < 5*hb:
		return flagtext.Errorf("{ElectionTimeout|--election-timeout}[%dms] should be at least as 5 times as {HeartbeatInterval|--heartbeat-interval}[%dms]",
			el.Milliseconds(), hb.Milliseconds())
	case el > maxElection:
		return flagtext.Errorf("{ElectionTimeout|--election-timeout}[%dms] is too long, and should be set less than %dms",
			el.Milliseconds(), maxElection.Milliseconds())
	case c.PeerTLS != nil && c.hasPeerFiles():
		return errors.New("Config.PeerTLS replaces PeerCertFile, PeerKeyFile and PeerCAFile: set only one kind")
	}
	return nil
}

// ParseURLs parses a comma-separated list of URLs. As in etcd, each has a scheme, a host and a port, and no
// path. With the schemes unix and unixs, host and path together name a socket.
func ParseURLs(list string) ([]string, error) {
	var urls []string
	for s := range strings.SplitSeq(list, ",") {
		s = strings.TrimSpace(s)
		if _, err := memberurl.Parse(s); err != nil {
			return nil, err
		}
		urls = append(urls, s)
	}
	return urls, nil
}

// Listen opens a listener for each URL. The scheme must be unix, or else http with an IP
// address or localhost.
func Listen(ctx context.Context, urls []string) ([]net.Listener, error) {
	return ListenTLS(ctx, urls, nil)
}

// ListenTLS is like Listen, but also accepts https and unixs URLs, which use the given TLS configuration.
func ListenTLS(ctx context.Context, urls []string, settings *tls.Config) ([]net.Listener, error) {
	var ls []net.Listener
	for _, s := range urls {
		l, err := listen(ctx, s, settings)
		if err != nil {
			return nil, errors.Join(err, closeAll(ls))
		}
		ls = append(ls, l)
	}
	return ls, nil
}

func listen(ctx context.Context, s string, settings *tls.Config) (net.Listener, error) {
	u, err := memberurl.Parse(s)
	if err != nil {
		return nil, err
	}
	isSecure := unixurl.HTTPScheme(u.Scheme) == "https"
	if isSecure && settings == nil {
		return nil, fmt.Errorf("cannot listen on %s: %s needs a certificate and a key", s, u.Scheme)
	}
	var l net.Listener
	switch _, notIP := netip.ParseAddr(u.Hostname()); {
	case unixurl.Is(u.Scheme):
		l, err = unixurl.Listen(ctx, u.Host+u.Path)
	case notIP != nil && u.Hostname() != "localhost" && u.Hostname() != "":
		return nil, fmt.Errorf("expected IP in URL for binding (%s)", s)
	default:
		l, err = new(net.ListenConfig).Listen(ctx, "tcp", u.Host)
	}
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", s, err)
	}
	if isSecure {
		l = tls.NewListener(l, settings)
	}
	return l, nil
}

func closeAll(ls []net.Listener) error {
	var errs []error
	for _, l := range ls {
		errs = append(errs, l.Close())
	}
	return errors.Join(errs...)
}
