package discovery

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
)

// Errors of Join and Wait. The texts are those of etcd. A retry fails again unless the token changes.
var (
	// ErrSizeNotFound: the token does not exist or has expired.
	ErrSizeNotFound = errors.New("discovery: size key not found")
	// ErrBadSize: the size of the cluster is not a number above 0.
	ErrBadSize = errors.New("discovery: size key is bad")
	// ErrFull: the cluster already has all its members. Other machines can run as proxies.
	ErrFull = errors.New("discovery: cluster is full")
	// ErrDuplicateID: a member with this ID has already registered. Either this member has lost its
	// data since then, or the token was used for another cluster.
	ErrDuplicateID = errors.New("discovery: found duplicate id")
	// ErrDuplicateName: two members have the same name.
	ErrDuplicateName = errors.New("discovery: found duplicate name")
	// ErrInvalidURL: a member has registered an invalid list of name=url.
	ErrInvalidURL = errors.New("discovery: invalid URL")
	// ErrBadEndpoint: the server at the URL is not a discovery service.
	ErrBadEndpoint = errors.New("discovery: bad discovery endpoint")
)

const (
	requestTimeout = 5 * time.Second
	// The time between retries doubles from minWait to maxWait.
	minWait = 2 * time.Second
	maxWait = 256 * time.Second
	// pollInterval is the time after which Join and Wait read the token again even if the watch has
	// reported no change.
	pollInterval = 30 * time.Second

	configDir = "_config"
	keysPath  = "/v2/keys"
	registry  = "/_etcd/registry" // directory of all tokens in the store of a service
)

// Config configures a Token. URL is required.
type Config struct {
	// URL is the URL of a token, such as https://discovery.etcd.io/TOKEN, or of any directory in an
	// etcd cluster, such as http://10.0.0.1:2379/v2/keys/my/cluster.
	URL string
	// Proxy is the URL or the host:port of an HTTP proxy. Default: none.
	Proxy string
	// TLS configures connections to https URLs. Default: the root certificates of the system.
	TLS *tls.Config
	// Logger receives progress and errors. Default: no logging.
	Logger *slog.Logger
}

// Token identifies a new cluster. It is safe for concurrent use.
type Token struct {
	store kv.Store
	dir   string // directory of the token in the store
	log   *slog.Logger
	close func()
}

// New returns the token of a URL. It sends no request. Close the Token when you no longer need it.
func New(cfg Config) (*Token, error) {
	u, err := url.Parse(cfg.URL)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return nil, fmt.Errorf("discovery URL %q is not like https://host/token", cfg.URL)
	}
	transport := &http.Transport{
		DialContext:         (&net.Dialer{Timeout: requestTimeout}).DialContext,
		TLSClientConfig:     cfg.TLS,
		TLSHandshakeTimeout: requestTimeout,
		IdleConnTimeout:     time.Minute,
		DisableCompression:  true,
	}
	if cfg.Proxy != "" {
		proxy := cfg.Proxy
		if !strings.Contains(proxy, "://") {
			proxy = "http://" + proxy
		}
		proxyURL, err := url.Parse(proxy)
		if err != nil || proxyURL.Host == "" {
			return nil, fmt.Errorf("discovery proxy %q is not a URL", proxy)
		}
		transport.Proxy = http.ProxyURL(proxyURL)
	}
	var rt http.RoundTripper = transport
	dir, isKey := strings.CutPrefix(u.Path, keysPath+"/")
	if !isKey {
		dir = kv.Join(registry, u.Path)
		rt = serviceTransport{transport, u.Path}
	}
	if dir = kv.Clean(dir); dir == "/" || dir == registry {
		return nil, fmt.Errorf("discovery URL %q names no token", cfg.URL)
	}
	store, err := client.New(client.Config{
		Endpoints: []string{u.Scheme + "://" + u.Host}, Transport: rt, Timeout: requestTimeout, Logger: cfg.Logger,
	})
	if err != nil {
		return nil, err
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	return &Token{store: store, dir: dir, log: cfg.Logger, close: transport.CloseIdleConnections}, nil
}

// serviceTransport changes the paths of requests to a discovery service. The client requests
// /v2/keys/_etcd/registry/TOKEN, but the service expects /TOKEN.
type serviceTransport struct {
	http.RoundTripper
	token string // path of the token
}

func (s serviceTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	rest := strings.TrimPrefix(r.URL.Path, keysPath+kv.Join(registry, s.token))
	r = r.Clone(r.Context())
	r.URL.Path, r.URL.RawPath = strings.TrimSuffix(s.token, "/")+rest, ""
	return s.RoundTripper.RoundTrip(r)
}

// Close closes idle connections.
func (t *Token) Close() { t.close() }

// Self describes the member that joins.
type Self struct {
	// ID is the result of member.InitialID with the discovery URL as the cluster token.
	ID       uint64
	Name     string
	PeerURLs []string
	// Resume accepts an existing registration of this member. Set it if an earlier start failed
	// before the member had any data.
	Resume bool
}

// Join registers a member, waits until all members have registered, and returns the cluster in the
// format of --initial-cluster. It retries while the service is unreachable, until ctx ends. If the
// cluster is full, Join fails and does not register the member.
func (t *Token) Join(ctx context.Context, self Self) (cluster string, err error) {
	id := strconv.FormatUint(self.ID, 16)
	if _, err := t.members(ctx, id); err != nil {
		return "", err
	}
	created, err := t.register(ctx, id, self)
	if err != nil {
		return "", err
	}
	// The discovery service may have several servers, and the next request may reach one that lags
	// behind. Wait until the registration is visible.
	if err := t.waitChange(ctx, kv.Join(t.dir, id), created, false); err != nil {
		return "", err
	}
	return t.waitAll(ctx, id)
}

// Wait waits until all members have registered, and returns the same cluster as Join.
func (t *Token) Wait(ctx context.Context) (cluster string, err error) { return t.waitAll(ctx, "") }

func (t *Token) waitAll(ctx context.Context, id string) (string, error) {
	for {
		m, err := t.members(ctx, id)
		if err != nil {
			return "", err
		}
		if len(m.nodes) == m.size {
			return m.cluster()
		}
		t.log.Info("discovery: waiting for members", "found", len(m.nodes), "size", m.size)
		if err := t.waitChange(ctx, t.dir, m.index+1, true); err != nil {
			return "", err
		}
	}
}

// members are the registered members at one store index.
type members struct {
	size  int
	nodes []kv.Node // at most size, in the order of registration
	index uint64
}

// members reads the token. It fails with ErrFull if the cluster is full and id is not one of its
// members. For a proxy, id is empty.
func (t *Token) members(ctx context.Context, id string) (members, error) {
	var m members
	ev, err := t.get(ctx, path.Join(configDir, "size"))
	if errors.Is(err, kv.ErrKeyNotFound) {
		return m, ErrSizeNotFound
	}
	if err != nil {
		return m, err
	}
	if m.size, err = strconv.Atoi(ev.Node.Value); err != nil || m.size < 1 {
		return m, fmt.Errorf("%w: %q", ErrBadSize, ev.Node.Value)
	}
	if ev, err = t.get(ctx, ""); err != nil {
		return m, err
	}
	m.index = ev.Index
	m.nodes = slices.DeleteFunc(ev.Node.Nodes, func(n kv.Node) bool { return n.Dir || path.Base(n.Key) == configDir })
	slices.SortFunc(m.nodes, func(a, b kv.Node) int { return cmp.Compare(a.CreatedIndex, b.CreatedIndex) })
	m.nodes = m.nodes[:min(len(m.nodes), m.size)]
	registered := slices.ContainsFunc(m.nodes, func(n kv.Node) bool { return path.Base(n.Key) == id })
	if len(m.nodes) == m.size && id != "" && !registered {
		return m, ErrFull
	}
	return m, nil
}

// register creates the file of the member, and returns the CreatedIndex of the file.
func (t *Token) register(ctx context.Context, id string, self Self) (index uint64, err error) {
	key := kv.Join(t.dir, id)
	value := self.Name + "=" + strings.Join(self.PeerURLs, ","+self.Name+"=")
	mayExist := self.Resume
	err = t.retry(ctx, "register", func(ctx context.Context) error {
		ev, err := t.store.Create(ctx, key, value, kv.CreateOptions{})
		if mayExist && errors.Is(err, kv.ErrKeyExists) {
			if ev, err = t.store.Get(ctx, key, kv.GetOptions{}); err == nil && ev.Node.Value != value {
				return ErrDuplicateID
			}
		}
		// Create may have succeeded although its response was lost. The next attempt must not
		// mistake that file for a duplicate.
		mayExist = mayExist || errors.Is(err, kv.ErrOutcomeUnknown)
		index = ev.Node.CreatedIndex
		return err
	})
	if errors.Is(err, kv.ErrKeyExists) {
		return 0, fmt.Errorf("%w: %s", ErrDuplicateID, id)
	}
	return index, err
}

// waitChange waits for a change of a key, but not longer than pollInterval.
func (t *Token) waitChange(ctx context.Context, key string, from uint64, recursive bool) error {
	watching, cancel := context.WithTimeout(ctx, pollInterval)
	defer cancel()
	var w *kv.Watch
	err := t.retry(watching, "watch", func(context.Context) error {
		var err error
		w, err = t.store.Watch(watching, key, kv.WatchOptions{From: from, Recursive: recursive})
		return err
	})
	switch {
	case errors.Is(err, kv.ErrHistoryCleared), watching.Err() != nil:
		return ctx.Err()
	case err != nil:
		return err
	}
	for _, err := range w.Events {
		if err != nil && watching.Err() == nil {
			t.log.Debug("discovery: watch ended", "key", key, "err", err)
		}
		break
	}
	return ctx.Err()
}

// cluster returns the members in the format of --initial-cluster.
func (m *members) cluster() (string, error) {
	var list []string
	names := make(map[string]bool)
	for _, n := range m.nodes {
		own := make(map[string]bool)
		for part := range strings.SplitSeq(n.Value, ",") {
			name, s, ok := strings.Cut(part, "=")
			u, err := url.Parse(s)
			if !ok || name == "" || err != nil || u.Host == "" {
				return "", fmt.Errorf("%w: %q", ErrInvalidURL, n.Value)
			}
			own[name] = true
		}
		for name := range own {
			if names[name] {
				return "", fmt.Errorf("%w: %s", ErrDuplicateName, name)
			}
			names[name] = true
		}
		list = append(list, n.Value)
	}
	if len(names) != m.size {
		return "", fmt.Errorf("%w: %d names for %d members", ErrInvalidURL, len(names), m.size)
	}
	return strings.Join(list, ","), nil
}

// get reads a key of the token.
func (t *Token) get(ctx context.Context, name string) (ev kv.Event, err error) {
	err = t.retry(ctx, "read", func(ctx context.Context) error {
		var err error
		ev, err = t.store.Get(ctx, kv.Join(t.dir, name), kv.GetOptions{})
		return err
	})
	return ev, err
}

// retry repeats a request, with backoff, until it succeeds, the service refuses it or ctx ends.
func (t *Token) retry(ctx context.Context, what string, call func(context.Context) error) error {
	for pause := minWait; ; pause = min(2*pause, maxWait) {
		bounded, cancel := context.WithTimeout(ctx, requestTimeout)
		err := call(bounded)
		cancel()
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return fmt.Errorf("discovery: %s: %w", what, ctx.Err())
		case !unreachable(err):
			return refusal(err)
		}
		t.log.Warn("discovery: cannot reach the service, retrying", "what", what, "wait", pause, "err", err)
		if wait.Sleep(ctx, pause) != nil {
			return fmt.Errorf("discovery: %s: %w, after: %w", what, ctx.Err(), err)
		}
	}
}

// unreachable reports whether err is a failure of the service or the network, so that a retry may
// succeed.
func unreachable(err error) bool {
	if e, ok := errors.AsType[*client.StatusError](err); ok {
		return e.Status >= 500
	}
	_, down := errors.AsType[*client.UnavailableError](err)
	return down || errors.Is(err, kv.ErrInternal) || errors.Is(err, kv.ErrOutcomeUnknown) || errors.Is(err, context.DeadlineExceeded)
}

// refusal wraps err in ErrBadEndpoint if the response was not an etcd error, because such a
// server is not a discovery service.
func refusal(err error) error {
	if _, ok := errors.AsType[*kv.Error](err); ok || errors.Is(err, ErrDuplicateID) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrBadEndpoint, err)
}
