package member

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/net/unixurl"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/memberurl"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/httppeer"
)

func (c *Config) hasPeerFiles() bool {
	return cmp.Or(c.PeerCertFile, c.PeerKeyFile, c.PeerCAFile) != ""
}

// connect fills in PeerTLS, and PeerListeners if the settings name this member's URLs. After an error, the caller
// closes PeerListeners.
func (c *Config) connect(ctx context.Context, hasURLs bool) (err error) {
	if c.hasPeerFiles() {
		c.PeerTLS, err = httppeer.LoadTLS(httppeer.TLSConfig{CertFile: c.PeerCertFile, KeyFile: c.PeerKeyFile, CAFile: c.PeerCAFile, Logger: c.Logger})
		if err != nil {
			return err
		}
	}
	hasPeers := len(c.InitialCluster) > 1 || len(c.Join) > 0 || c.hasPeerFiles()
	switch isOld, err := Exists(c.DataDir); {
	case err != nil && hasPeers && !hasURLs:
		return err
	case len(c.PeerListeners) > 0 && !c.hasPeerFiles(), !hasPeers:
		return nil
	case hasURLs, len(c.PeerListeners) > 0 && isOld:
		return c.listen(ctx, hasURLs)
	case isOld:
		return nil // see listenAtStoredURLs
	case len(c.InitialCluster) > 1:
		return fmt.Errorf("couldn't find local name %q in the initial cluster configuration", c.Name)
	}
	return errors.New("Config.AdvertisePeerURLs is required with Join and with PeerCertFile")
}

// listenAtStoredURLs serves the peers of a restarted member whose settings have not led to a listener.
func (m *Member) listenAtStoredURLs(ctx context.Context) error {
	members := m.node.Members()
	i := slices.IndexFunc(members, func(other raftstore.Member) bool { return other.ID == m.ID() })
	if len(m.cfg.PeerListeners) > 0 || i < 0 || len(members) == 1 && !m.cfg.hasPeerFiles() {
		return nil
	}
	own := m.cfg
	own.AdvertisePeerURLs = members[i].PeerURLs
	if err := own.listen(ctx, true); err != nil {
		return errors.Join(err, closeAll(own.PeerListeners))
	}
	m.cfg.PeerListeners = own.PeerListeners
	m.acceptPeers()
	return nil
}

// listen opens PeerListeners at AdvertisePeerURLs unless it has some, and adds TLS to them.
func (c *Config) listen(ctx context.Context, hasURLs bool) error {
	needsListeners := len(c.PeerListeners) == 0
	c.PeerListeners = slices.Clone(c.PeerListeners)
	for _, s := range c.AdvertisePeerURLs {
		u, err := memberurl.Parse(s)
		switch {
		case !hasURLs:
			continue
		case err != nil:
			return err
		case (unixurl.HTTPScheme(u.Scheme) == "https") != (c.PeerTLS != nil):
			return fmt.Errorf("the peer URL %s does not fit the settings: https needs Config.PeerCertFile, and http forbids it", s)
		case !needsListeners:
			continue
		}
		var l net.Listener
		if unixurl.Is(u.Scheme) {
			l, err = unixurl.Listen(ctx, u.Host+u.Path)
		} else {
			l, err = new(net.ListenConfig).Listen(ctx, "tcp", u.Host)
		}
		if err != nil {
			return fmt.Errorf("listen on %s: %w", s, err)
		}
		c.PeerListeners = append(c.PeerListeners, l)
	}
	for i := 0; i < len(c.PeerListeners) && c.PeerTLS != nil; i++ {
		c.PeerListeners[i] = tls.NewListener(c.PeerListeners[i], c.PeerTLS.Server())
	}
	return nil
}

// checkJoined fails if a member at Config.Join has another cluster than the directory, and expects this member.
// Someone has then started this member without Join.
func (m *Member) checkJoined(ctx context.Context) error {
	client := m.cfg.peerClient()
	defer client.CloseIdleConnections()
	isExpected := func(other raftstore.Member) bool {
		return other.Storage == 0 && shareURL(other.PeerURLs, m.cfg.AdvertisePeerURLs)
	}
	for i := 0; i < len(m.cfg.Join) && len(m.node.Members()) == 1; i++ {
		cluster, err := httppeer.Discover(ctx, client, m.cfg.Join[i])
		if err == nil && cluster.ID != m.ClusterID() && slices.ContainsFunc(cluster.Members, isExpected) {
			return fmt.Errorf("%w: %s has a cluster of its own, and not that of %s: join with an empty directory", raftstore.ErrMismatch, m.cfg.DataDir, m.cfg.Join[i])
		}
	}
	return nil
}

// askCluster is discoverCluster for Config.Join. It repeats its question for a moment, because a member that lags does
// not yet know this one.
func (c *Config) askCluster(ctx context.Context) (joinTarget, error) {
	client := c.peerClient()
	defer client.CloseIdleConnections()
	own := slices.Sorted(slices.Values(c.AdvertisePeerURLs))
	isSelf := func(m raftstore.Member) bool { return slices.Equal(m.PeerURLs, own) }
	for end := time.Now().Add(2 * c.ElectionTimeout); ; {
		var reasons []error
		for _, u := range c.Join {
			cluster, err := httppeer.Discover(ctx, client, u)
			switch i := slices.IndexFunc(cluster.Members, isSelf); {
			case err != nil:
				reasons = append(reasons, err)
			case i < 0:
				reasons = append(reasons, fmt.Errorf("%w: %s knows none at %s: call AddMember first", kv.ErrMemberNotFound, u, strings.Join(own, ",")))
			case cluster.Members[i].Storage != 0:
				return joinTarget{}, bootstrappedError(cluster.Members[i].ID)
			default:
				return joinTarget{cluster, own}, nil
			}
		}
		if time.Now().After(end) || wait.Sleep(ctx, c.HeartbeatInterval) != nil {
			return joinTarget{}, fmt.Errorf("join: %w", errors.Join(append(reasons, ctx.Err())...))
		}
	}
}
