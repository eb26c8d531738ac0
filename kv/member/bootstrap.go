package member

import (
	"context"
	"crypto/sha1"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/net/unixurl"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/kv/internal/memberurl"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/httppeer"
)

// ParseCluster parses the value of --initial-cluster: "n1=url,n1=url2,n2=url". The
// members are returned in the order in which they first appear.
func ParseCluster(list string) ([]raftstore.InitialMember, error) {
	var ms []raftstore.InitialMember
	seen := make(map[string]bool)
	for part := range strings.SplitSeq(list, ",") {
		name, u, ok := strings.Cut(strings.TrimSpace(part), "=")
		if !ok || name == "" {
			return nil, fmt.Errorf("initial cluster %s: %q does not have the form name=url", list, part)
		}
		if _, err := memberurl.Parse(u); err != nil {
			return nil, fmt.Errorf("initial cluster %s: member %s: %w", list, name, err)
		}
		if seen[u] {
			return nil, fmt.Errorf("initial cluster %s has duplicate url", list)
		}
		seen[u] = true
		i := slices.IndexFunc(ms, func(m raftstore.InitialMember) bool { return m.Name == name })
		if i < 0 {
			i = len(ms)
			ms = append(ms, raftstore.InitialMember{Name: name})
		}
		ms[i].URLs = append(ms[i].URLs, u)
	}
	return ms, nil
}

// memberDir returns the directory of the member: DataDir/member, as in etcd 3.4.
func (c *Config) memberDir() string { return filepath.Join(c.DataDir, "member") }

// logName is the directory of the log in memberDir, unless Config.LogDir is set.
const logName = "log"

// checkBootstrap checks that the configuration of a new member matches the initial
// cluster, and that the cluster does not know the member yet.
func (c *Config) checkBootstrap(ctx context.Context) error {
	self, err := c.self(ctx)
	if err != nil {
		return err
	}
	return c.checkNotBootstrapped(ctx, self)
}

// self returns the entry of this member in InitialCluster.
func (c *Config) self(ctx context.Context) (raftstore.InitialMember, error) {
	i := slices.IndexFunc(c.InitialCluster, func(m raftstore.InitialMember) bool { return m.Name == c.Name })
	if i < 0 {
		return raftstore.InitialMember{}, fmt.Errorf("couldn't find local name %q in the initial cluster configuration", c.Name)
	}
	self := c.InitialCluster[i]
	return self, matchURLs(ctx, self, c.AdvertisePeerURLs)
}

// matchURLs checks that InitialCluster lists this member with the URLs that it
// advertises. Host names match the addresses they resolve to.
func matchURLs(ctx context.Context, self raftstore.InitialMember, advertised []string) error {
	if slices.Equal(self.URLs, advertised) { // equal names need no name server
		for _, u := range advertised {
			if _, err := memberurl.Parse(u); err != nil {
				return err
			}
		}
		return nil
	}
	listed, err := resolveAll(ctx, self.URLs)
	if err != nil {
		return err
	}
	own, err := resolveAll(ctx, advertised)
	if err != nil {
		return err
	}
	cluster := self.Name + "=" + strings.Join(self.URLs, ","+self.Name+"=")
	for i, u := range listed {
		if !slices.Contains(own, u) {
			return flagtext.Errorf("{InitialCluster|--initial-cluster} has %s=%s but missing from {AdvertisePeerURLs|--initial-advertise-peer-urls}=%s",
				self.Name, self.URLs[i], strings.Join(advertised, ","))
		}
	}
	for i, u := range own {
		if !slices.Contains(listed, u) {
			return flagtext.Errorf("{AdvertisePeerURLs|--initial-advertise-peer-urls} has %s but missing from {InitialCluster|--initial-cluster}=%s",
				advertised[i], cluster)
		}
	}
	return nil
}

// resolveAll replaces the host names in URLs with addresses. It keeps names that do
// not resolve.
func resolveAll(ctx context.Context, urls []string) ([]string, error) {
	out := make([]string, len(urls))
	for i, s := range urls {
		u, err := memberurl.Parse(s)
		if err != nil {
			return nil, err
		}
		out[i] = s
		if unixurl.Is(u.Scheme) {
			continue
		}
		if ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", u.Hostname()); err == nil && len(ips) > 0 {
			slices.SortFunc(ips, func(a, b netip.Addr) int { return a.Unmap().Compare(b.Unmap()) })
			u.Host = net.JoinHostPort(ips[0].Unmap().String(), u.Port())
		}
		out[i] = u.String()
	}
	return out, nil
}

// peerTimeout is the timeout of a request to one peer during the start.
const peerTimeout = time.Second

// peerClient returns an HTTP client for peers. The caller must close its idle
// connections.
func (c *Config) peerClient() *http.Client {
	transport := &http.Transport{DialContext: c.DialPeer}
	if c.PeerTLS != nil {
		transport.TLSClientConfig = c.PeerTLS.Client()
	}
	return &http.Client{Timeout: peerTimeout, Transport: unixurl.Allow(transport)}
}

// peers returns all members of InitialCluster except this one.
func (c *Config) peers() []raftstore.InitialMember {
	return slices.DeleteFunc(slices.Clone(c.InitialCluster), func(m raftstore.InitialMember) bool { return m.Name == c.Name })
}

// checkNotBootstrapped refuses to start a member without data if a peer has seen it run
// before. Such a member has lost its raft votes and could vote twice in one term. It must be
// removed from the cluster and added again.
func (c *Config) checkNotBootstrapped(ctx context.Context, self raftstore.InitialMember) error {
	id := InitialID(self.URLs, c.InitialClusterToken)
	client := c.peerClient()
	defer client.CloseIdleConnections()
	for _, m := range c.peers() {
		for _, u := range m.URLs {
			known, err := fetchMembers(ctx, client, u)
			if err != nil {
				c.Logger.Debug("failed to fetch the members from a peer", "url", u, "err", err)
				continue
			}
			for _, k := range known {
				if k.Name != "" && (k.ID == id || shareURL(k.PeerURLs, self.URLs)) {
					return bootstrappedError(k.ID)
				}
			}
			break
		}
	}
	return ctx.Err()
}

func shareURL(a, b []string) bool {
	return slices.ContainsFunc(a, func(u string) bool { return slices.Contains(b, u) })
}

// bootstrappedError is returned if a member without data was started before.
type bootstrappedError uint64

func (e bootstrappedError) Error() string {
	return fmt.Sprintf("member %x has already been bootstrapped", uint64(e))
}

func (bootstrappedError) Unwrap() error { return raftstore.ErrOtherStorage }

// InitialID returns the ID of a member of a new cluster, computed from its peer URLs
// and the cluster token as etcd does. Discovery needs it before the cluster exists.
func InitialID(urls []string, token string) uint64 {
	sum := sha1.Sum([]byte(strings.Join(slices.Sorted(slices.Values(urls)), "") + token))
	return binary.BigEndian.Uint64(sum[:])
}

// maxMembersBody limits the size of a response with members.
const maxMembersBody = 1 << 20

// fetchMembers returns the members that a peer knows.
func fetchMembers(ctx context.Context, client *http.Client, base string) ([]peerMember, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, base+membersPath, nil)
	if err != nil {
		return nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s answers %s", base, resp.Status)
	}
	var ms []peerMember
	err = json.NewDecoder(io.LimitReader(resp.Body, maxMembersBody)).Decode(&ms)
	return ms, err
}

// A joinTarget is the existing cluster that a new member joins.
type joinTarget struct {
	cluster raftstore.Cluster
	urls    []string // peer URLs of this member, as the cluster knows them
}

// discoverCluster asks the peers for the members of their cluster and checks that this
// member is one of them. One matching answer is enough, since other peers may lag behind.
func (c *Config) discoverCluster(ctx context.Context) (joinTarget, error) {
	self, err := c.self(ctx)
	if err != nil {
		return joinTarget{}, err
	}
	client := c.peerClient()
	defer client.CloseIdleConnections()
	var refused error
	var unreachable []error
	for _, m := range c.peers() {
		cluster, err := httppeer.Discover(ctx, client, m.URLs...)
		if err != nil {
			unreachable = append(unreachable, err)
			continue
		}
		p, err := c.matchCluster(ctx, cluster, self)
		if err == nil {
			return p, nil
		}
		if refused == nil {
			refused = err
		}
	}
	if refused != nil {
		return joinTarget{}, refused
	}
	unreachable = append(unreachable, ctx.Err())
	return joinTarget{}, fmt.Errorf("cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs: %w",
		errors.Join(unreachable...))
}

// matchCluster compares InitialCluster with the existing cluster. It compares peer
// URLs, since a new member has no ID and no name in the cluster yet.
func (c *Config) matchCluster(ctx context.Context, cluster raftstore.Cluster, self raftstore.InitialMember) (joinTarget, error) {
	refuse := func(format string, args ...any) (joinTarget, error) {
		return joinTarget{}, fmt.Errorf("error validating peerURLs %s: %w", describeCluster(cluster), fmt.Errorf(format, args...))
	}
	if len(cluster.Members) != len(c.InitialCluster) {
		return refuse("member count is unequal")
	}
	listed := make(map[string]raftstore.InitialMember)
	for _, m := range c.InitialCluster {
		key, err := urlKey(ctx, m.URLs)
		if err != nil {
			return joinTarget{}, err
		}
		listed[key] = m
	}
	var p joinTarget
	for _, m := range cluster.Members {
		key, err := urlKey(ctx, m.PeerURLs)
		if err != nil {
			return joinTarget{}, err
		}
		match, ok := listed[key]
		switch {
		case !ok:
			return refuse("PeerURLs: no match found for existing member (%x, %v)", m.ID, m.PeerURLs)
		case match.Name != self.Name:
		case m.Storage != 0:
			return joinTarget{}, bootstrappedError(m.ID)
		default:
			p = joinTarget{cluster, m.PeerURLs}
		}
		delete(listed, key)
	}
	if p.urls == nil {
		return refuse("PeerURLs: no match found for %s=%s", self.Name, strings.Join(self.URLs, ","))
	}
	return p, nil
}

// urlKey returns a key for comparing URL lists: the URLs with resolved host names, sorted.
func urlKey(ctx context.Context, urls []string) (string, error) {
	resolved, err := resolveAll(ctx, urls)
	slices.Sort(resolved)
	return strings.Join(resolved, ","), err
}

// describeCluster formats a cluster for an error message.
func describeCluster(c raftstore.Cluster) string {
	var ms []string
	for _, m := range c.Members {
		ms = append(ms, fmt.Sprintf("{ID:%x PeerURLs:%v}", m.ID, m.PeerURLs))
	}
	return fmt.Sprintf("{ClusterID:%x Members:[%s]}", c.ID, strings.Join(ms, " "))
}

// Exists reports whether a data directory contains a member. If so, Open restarts that member
// and ignores the initial cluster settings.
func Exists(dataDir string) (bool, error) {
	c := Config{DataDir: dataDir}
	return raftstore.HasMember(c.memberDir())
}

// forceNewCluster makes the member in the data directory the only member of a new
// cluster.
func (c *Config) forceNewCluster(ctx context.Context) error {
	if !hasFiles(c.memberDir()) {
		return nil
	}
	offline, err := c.offlineConfig(ctx)
	if err != nil {
		return err
	}
	if err := raftstore.Recover(ctx, offline); err != nil {
		return fmt.Errorf("force a new cluster: %w", err)
	}
	c.Logger.Warn("forced a new cluster with this member only, do not start members of the old one again", "name", c.Name)
	return nil
}

// hasFiles reports whether a directory exists and is not empty.
func hasFiles(dir string) bool {
	entries, err := os.ReadDir(dir)
	return err == nil && len(entries) > 0
}
