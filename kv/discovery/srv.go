package discovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// Resolver looks up names in DNS, like net.DefaultResolver.
type Resolver interface {
	LookupSRV(ctx context.Context, service, proto, name string) (cname string, addrs []*net.SRV, err error)
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
}

var _ Resolver = (*net.Resolver)(nil)

// SRV finds the members of a cluster in DNS. The SRV records are _etcd-server-ssl._tcp.DOMAIN for https
// and _etcd-server._tcp.DOMAIN for http.
type SRV struct {
	Domain string
	// Service distinguishes several clusters of one domain. With "x" the records are
	// _etcd-server-ssl-x._tcp and _etcd-server-x._tcp.
	Service string
	// Resolver looks up names. Default: net.DefaultResolver.
	Resolver Resolver
	// Logger receives records that cannot be resolved. Default: no logging.
	Logger *slog.Logger
}

// ErrNotInSRV: no SRV record belongs to this member.
var ErrNotInSRV = errors.New("cannot find local etcd member")

// Cluster returns the cluster in the format of --initial-cluster. The record that matches
// peerURLs is this member and gets the given name. The other members are named "0", "1" and so
// on. A proxy passes no peerURLs.
//
// Cluster fails with ErrNotInSRV if no record belongs to this member. It also fails if neither https nor
// http records are found.
func (s SRV) Cluster(ctx context.Context, name string, peerURLs []string) (string, error) {
	s.Resolver = cmp.Or[Resolver](s.Resolver, net.DefaultResolver)
	s.Logger = cmp.Or(s.Logger, slog.New(slog.DiscardHandler))
	own, err := s.ownAddrs(ctx, peerURLs)
	if err != nil {
		return "", err
	}
	f := collector{name: name, own: own}
	secure := s.lookup(ctx, "etcd-server-ssl", "https", &f)
	plain := s.lookup(ctx, "etcd-server", "http", &f)
	switch {
	case secure != nil && plain != nil:
		return "", fmt.Errorf("dns lookup errors: %w and %w", secure, plain)
	case f.mismatch != nil:
		return "", f.mismatch
	case len(peerURLs) > 0 && !f.self:
		return "", fmt.Errorf("%w %q in SRV records", ErrNotInSRV, name)
	}
	return strings.Join(f.members, ","), nil
}

// collector collects the members from the records.
type collector struct {
	name     string
	own      map[netip.AddrPort]string // the addresses of this member, with the scheme of each peer URL
	members  []string                  // name=url
	others   int                       // number of other members so far, which is the name of the next one
	self     bool                      // whether a record belongs to this member
	mismatch error                     // set if the scheme of that record is wrong
}

func (f *collector) add(addrs []netip.AddrPort, scheme, host string) {
	name := ""
	for _, a := range addrs {
		own, ok := f.own[a]
		if ok && own != scheme {
			f.mismatch = fmt.Errorf("the SRV record of %s is for %s, but the peer URL of this member is %s", host, scheme, own)
		}
		if ok {
			f.self, name = true, f.name
		}
	}
	if name == "" {
		name = strconv.Itoa(f.others)
		f.others++
	}
	f.members = append(f.members, name+"="+scheme+"://"+host)
}

// lookup collects the members of one service.
func (s SRV) lookup(ctx context.Context, service, scheme string, f *collector) error {
	if s.Service != "" {
		service += "-" + s.Service
	}
	_, records, err := s.Resolver.LookupSRV(ctx, service, "tcp", s.Domain)
	if err != nil {
		return err
	}
	for _, r := range records {
		host := net.JoinHostPort(strings.TrimSuffix(r.Target, "."), strconv.Itoa(int(r.Port)))
		addrs, err := s.resolve(ctx, host)
		if err != nil {
			s.Logger.Warn("discovery: the target of an SRV record cannot be resolved", "target", host, "err", err)
			continue
		}
		f.add(addrs, scheme, host)
	}
	return nil
}

// ownAddrs resolves the peer URLs of this member.
func (s SRV) ownAddrs(ctx context.Context, urls []string) (map[netip.AddrPort]string, error) {
	own := make(map[netip.AddrPort]string)
	for _, raw := range urls {
		u, err := url.Parse(raw)
		if err != nil {
			return nil, err
		}
		addrs, err := s.resolve(ctx, u.Host)
		if err != nil {
			return nil, fmt.Errorf("resolve own peer URL %s: %w", raw, err)
		}
		for _, a := range addrs {
			own[a] = u.Scheme
		}
	}
	return own, nil
}

func (s SRV) resolve(ctx context.Context, hostPort string) ([]netip.AddrPort, error) {
	host, port, err := net.SplitHostPort(hostPort)
	if err != nil {
		return nil, err
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return nil, fmt.Errorf("port %q: %w", port, err)
	}
	ips, err := s.Resolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return nil, err
	}
	var addrs []netip.AddrPort
	for _, ip := range ips {
		addrs = append(addrs, netip.AddrPortFrom(ip.Unmap(), uint16(n)))
	}
	slices.SortFunc(addrs, netip.AddrPort.Compare)
	return addrs, nil
}
