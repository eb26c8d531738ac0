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

	"github.com/strakeproject/strake/internal/unixurl"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/memberurl"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/httppeer"
)

func (c *Config) hasPeerFiles() bool {
	return cmp.Or(c.PeerCertFile, c.PeerKeyFile, c.PeerCAFile) != ""
}

// listen fills in PeerTLS and PeerListeners. After an error, the caller closes PeerListeners.
func (c *Config) listen(ctx context.Context) (err error) {
	if c.hasPeerFiles() {
		c.PeerTLS, err = httppeer.LoadTLS(httppeer.TLSConfig{CertFile: c.PeerCertFile, KeyFile: c.PeerKeyFile, CAFile: c.PeerCAFile, Logger: c.Logger})
		if err != nil {
			return err
		}
	}
	needsListeners := len(c.PeerListeners) == 0 && (len(c.InitialCluster) > 1 || len(c.Join) > 0 || c.hasPeerFiles())
	if !needsListeners && !c.hasPeerFiles() {
		return nil
	}
	c.PeerListeners = slices.Clone(c.PeerListeners)
	for _, s := range c.AdvertisePeerURLs {
		u, err := memberurl.Parse(s)
		switch {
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
