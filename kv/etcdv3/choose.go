package etcdv3

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
)

// API names one of the two key spaces of etcd.
type API string

// The values of API.
const (
	V2 API = "v2"
	V3 API = "v3"
)

// ErrInDoubt means that other programs may use the other key space. An operator must decide.
var ErrInDoubt = errors.New("cannot choose between the v2 and the v3 keys of etcd")

// Config tells [Choose] which server to ask, and for which keys.
type Config struct {
	// Client has the endpoints, the user, TLS and the Logger for both APIs.
	Client client.Config
	// Dir has all keys of the program. Required.
	Dir string
	// Marker is the name of a directory below Dir, such as "subnets", in which only running programs write. An operator
	// writes the other keys, and a program waits for them. Default: programs write all keys, and begin with none.
	Marker string
	// API settles the cases of doubt. Default: they fail with [ErrInDoubt].
	API API
}

// Chooser is a [kv.Store] on the API that has the keys of Config.Dir. Each call tries to choose, until one has
// succeeded. Its methods are safe for concurrent use. The first row that applies decides:
//
//	programs use both key spaces      Config.API, or v2
//	programs use one of them          that one; ErrInDoubt if Config.API names the other
//	Config.API is set                 that one
//	both have keys                    ErrInDoubt
//	v2 has keys                       v2
//	only some members may serve v2    ErrInDoubt
//	v3 has keys                       v3
//	none has keys, with a Marker      no choice yet: keys are missing, and watches wait
//	none has keys                     v2 if the server has it, or else v3
type Chooser struct {
	cfg Config
	v2  *client.Client

	turn   chan struct{}    // has an element while a call chooses
	v3     *clientv3.Client // guarded by turn; nil before its first use
	chosen kv.Store         // guarded by turn
}

var _ kv.Store = (*Chooser)(nil)

// Choose returns a Chooser. It sends no request.
func Choose(cfg Config) (*Chooser, error) {
	if cfg.Dir == "" || !slices.Contains([]API{"", V2, V3}, cfg.API) {
		return nil, errors.New("etcdv3 config: set Dir, and an API that is v2, v3 or empty")
	}
	cfg.Dir = kv.Clean(cfg.Dir)
	cfg.Client.Logger = cmp.Or(cfg.Client.Logger, slog.New(slog.DiscardHandler))
	v2, err := client.New(cfg.Client)
	if err != nil {
		return nil, err
	}
	return &Chooser{cfg: cfg, v2: v2, turn: make(chan struct{}, 1)}, nil
}

// Close closes the connections. Cancel the contexts of the watches, too.
func (c *Chooser) Close() {
	c.turn <- struct{}{}
	defer func() { <-c.turn }()
	c.v2.Close()
	if c.v3 != nil {
		_ = c.v3.Close() // it only reports the end of its context
	}
}

// keys says what one key space has of Config.Dir.
type keys int

const (
	noAPI keys = iota
	noKeys
	keysOfOperator
	keysInUse
)

func (c *Chooser) classify(paths []string) keys {
	isInUse := func(path string) bool {
		return c.cfg.Marker == "" || kv.Base(kv.Parent(path)) == c.cfg.Marker
	}
	switch {
	case slices.ContainsFunc(paths, isInUse):
		return keysInUse
	case len(paths) > 0:
		return keysOfOperator
	}
	return noKeys
}

// errNoKeys means that the choice has to wait for an operator.
var errNoKeys = errors.New("no keys yet")

// store returns the chosen store.
func (c *Chooser) store(ctx context.Context) (kv.Store, error) {
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", kv.ErrNotApplied, ctx.Err())
	}
	if c.chosen != nil {
		return c.chosen, nil
	}
	api, err := c.choose(ctx)
	if err != nil {
		return nil, err
	}
	if api == V2 {
		c.chosen = c.v2
		if c.v3 != nil {
			_ = c.v3.Close()
		}
		return c.chosen, nil
	}
	c.cfg.Client.Logger.Info("using the v3 API of etcd", "keys", c.cfg.Dir)
	c.chosen = New(c.v3)
	return c.chosen, nil
}

func (c *Chooser) choose(ctx context.Context) (API, error) {
	dir := c.cfg.Dir
	wanted := c.cfg.API
	inV2, err := c.readV2(ctx)
	if err != nil {
		return "", err
	}
	if inV2 == keysInUse && wanted != V3 {
		return V2, nil
	}
	inV3, err := c.readV3(ctx)
	switch {
	case err == nil:
	case errors.Is(err, errTimeout), ctx.Err() != nil: // v3 may have keys
		return "", err
	case inV2 == noAPI, wanted == V3: // v2 is no choice
		return "", err
	default: // the server has only v2
	}
	switch {
	case inV3 == keysInUse && wanted == V2:
		return "", fmt.Errorf("%w: v2 is set, but programs use %s in v3", ErrInDoubt, dir)
	case inV3 == keysInUse:
		return V3, nil
	case inV2 == keysInUse:
		return "", fmt.Errorf("%w: v3 is set, but programs have written to %s in v2: stop them, and move or delete all keys there", ErrInDoubt, dir)
	case wanted != "":
		return wanted, nil
	case inV2 == keysOfOperator && inV3 == keysOfOperator:
		return "", fmt.Errorf("%w: both have %s: delete one of them, or choose on all hosts, as with --etcd-api", ErrInDoubt, dir)
	case inV2 == keysOfOperator, inV2 == noKeys && inV3 != keysOfOperator && c.cfg.Marker == "":
		return V2, nil
	case inV3 != keysOfOperator && c.cfg.Marker != "" && inV2 == noKeys:
		return "", &kv.Error{Code: kv.CodeKeyNotFound, Cause: dir, Err: errNoKeys}
	case inV3 != keysOfOperator && c.cfg.Marker != "":
		return "", fmt.Errorf("%w below %s: write them with the v3 API, which is the only one of this server", errNoKeys, dir)
	case inV2 == noAPI:
		return V3, c.checkNoMemberHasV2(ctx)
	}
	return V3, nil
}

func (c *Chooser) readV2(ctx context.Context) (keys, error) {
	ev, err := c.v2.Get(ctx, c.cfg.Dir, kv.GetOptions{Recursive: true, Hidden: true, Quorum: true})
	switch {
	case errors.Is(err, client.ErrNoV2):
		return noAPI, nil
	case errors.Is(err, kv.ErrKeyNotFound):
		return noKeys, nil
	case errors.Is(err, kv.ErrUnauthorized): // the user may have the permission for a part
		return keysInUse, nil
	case err != nil:
		return noAPI, err
	}
	return c.classify(filesOf(ev.Node)), nil
}

func filesOf(n kv.Node) (paths []string) {
	if !n.Dir {
		return []string{n.Key}
	}
	for _, child := range n.Nodes {
		paths = append(paths, filesOf(child)...)
	}
	return paths
}

func (c *Chooser) readV3(ctx context.Context) (keys, error) {
	ctx, cancel := withTimeout(ctx)
	defer cancel()
	var resp *clientv3.GetResponse
	err := c.connect()
	if err == nil {
		resp, err = c.v3.Get(ctx, prefixOf(c.cfg.Dir), clientv3.WithPrefix(), clientv3.WithKeysOnly())
	}
	if err != nil {
		return noAPI, failure(ctx, c.cfg.Dir, err, kv.ErrNotApplied)
	}
	var paths []string
	for _, e := range resp.Kvs {
		if path, isDir := pathOf(e); !isDir {
			paths = append(paths, path)
		}
	}
	return c.classify(paths), nil
}

func (c *Chooser) connect() (err error) {
	if c.v3 != nil {
		return nil
	}
	// By default, a call waits for a connection, and its error does not say why there is none.
	failFast := func(ctx context.Context, method string, in, out any, conn *grpc.ClientConn, call grpc.UnaryInvoker, o ...grpc.CallOption) error {
		ctx, cancel := withTimeout(ctx)
		defer cancel()
		return call(ctx, method, in, out, conn, append(o, grpc.WaitForReady(false))...)
	}
	reconnect := backoff.DefaultConfig
	reconnect.MaxDelay = 2 * time.Second
	c.v3, err = clientv3.New(clientv3.Config{
		Endpoints:            c.v2.Endpoints(),
		TLS:                  c.cfg.Client.TLS,
		Username:             c.cfg.Client.Username,
		Password:             c.cfg.Client.Password,
		DialKeepAliveTime:    30 * time.Second,
		DialKeepAliveTimeout: timeout,
		MaxUnaryRetries:      3,
		Logger:               zap.NewNop(),
		DialOptions: []grpc.DialOption{
			grpc.WithChainUnaryInterceptor(failFast),
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: timeout / 2}),
		},
	})
	return err
}

// checkNoMemberHasV2 fails unless all hosts find the v2 API missing, whichever member they ask.
func (c *Chooser) checkNoMemberHasV2(ctx context.Context) error {
	ctx, cancel := withTimeout(ctx)
	defer cancel()
	status, err := etcdserverpb.NewMaintenanceClient(c.v3.ActiveConnection()).Status(ctx, &etcdserverpb.StatusRequest{})
	mayHaveV2 := err != nil || strings.HasPrefix(status.Version, "3.4.") || strings.HasPrefix(status.Version, "3.5.")
	if !mayHaveV2 {
		return nil
	}
	list, err := c.v3.MemberList(ctx)
	if err != nil {
		return failure(ctx, c.cfg.Dir, err, kv.ErrNotApplied)
	}
	for _, m := range list.Members {
		if m.ID != list.Header.MemberId && !c.lacksV2(ctx, m.ClientURLs) {
			return fmt.Errorf("%w: member %s may serve v2: choose on all hosts, as with --etcd-api", ErrInDoubt, m.Name)
		}
	}
	return nil
}

func (c *Chooser) lacksV2(ctx context.Context, urls []string) bool {
	cfg := c.cfg.Client
	cfg.Endpoints = urls
	member, err := client.New(cfg)
	if err != nil || len(urls) == 0 {
		return false
	}
	defer member.Close()
	_, err = member.Get(ctx, c.cfg.Dir, kv.GetOptions{})
	return errors.Is(err, client.ErrNoV2)
}

// Members returns the members of the cluster.
func (c *Chooser) Members(ctx context.Context) (all []kv.Member, _ error) {
	s, err := c.store(ctx)
	if err != nil {
		return nil, err
	}
	v3, isV3 := s.(*Store)
	if !isV3 {
		return c.v2.Members(ctx)
	}
	list, err := v3.client.MemberList(ctx)
	if err != nil {
		return nil, fmt.Errorf("list members: %w", err)
	}
	for _, m := range list.Members {
		all = append(all, kv.Member{ID: m.ID, Name: m.Name, PeerURLs: m.PeerURLs, ClientURLs: m.ClientURLs, Learner: m.IsLearner})
	}
	return all, nil
}

// Watch implements [kv.Store]. It waits while there are no keys to choose by.
func (c *Chooser) Watch(ctx context.Context, key string, o kv.WatchOptions) (*kv.Watch, error) {
	for {
		s, err := c.store(ctx)
		if err == nil {
			return s.Watch(ctx, key, o)
		}
		if !errors.Is(err, errNoKeys) {
			return nil, err
		}
		if err := wait.Sleep(ctx, time.Second); err != nil {
			return nil, err
		}
	}
}

func (c *Chooser) do(ctx context.Context, call func(kv.Store) (kv.Event, error)) (kv.Event, error) {
	s, err := c.store(ctx)
	if err != nil {
		return kv.Event{}, err
	}
	return call(s)
}

// Get implements [kv.Store].
func (c *Chooser) Get(ctx context.Context, key string, o kv.GetOptions) (kv.Event, error) {
	return c.do(ctx, func(s kv.Store) (kv.Event, error) { return s.Get(ctx, key, o) })
}

// Set implements [kv.Store].
func (c *Chooser) Set(ctx context.Context, key, value string, o kv.SetOptions) (kv.Event, error) {
	return c.do(ctx, func(s kv.Store) (kv.Event, error) { return s.Set(ctx, key, value, o) })
}

// Create implements [kv.Store].
func (c *Chooser) Create(ctx context.Context, key, value string, o kv.CreateOptions) (kv.Event, error) {
	return c.do(ctx, func(s kv.Store) (kv.Event, error) { return s.Create(ctx, key, value, o) })
}

// CreateInOrder implements [kv.Store].
func (c *Chooser) CreateInOrder(ctx context.Context, dir, value string, o kv.CreateOptions) (kv.Event, error) {
	return c.do(ctx, func(s kv.Store) (kv.Event, error) { return s.CreateInOrder(ctx, dir, value, o) })
}

// Update implements [kv.Store].
func (c *Chooser) Update(ctx context.Context, key, value string, o kv.UpdateOptions) (kv.Event, error) {
	return c.do(ctx, func(s kv.Store) (kv.Event, error) { return s.Update(ctx, key, value, o) })
}

// Delete implements [kv.Store].
func (c *Chooser) Delete(ctx context.Context, key string, o kv.DeleteOptions) (kv.Event, error) {
	return c.do(ctx, func(s kv.Store) (kv.Event, error) { return s.Delete(ctx, key, o) })
}

// CompareAndSwap implements [kv.Store].
func (c *Chooser) CompareAndSwap(ctx context.Context, key, value string, cond kv.Condition, o kv.UpdateOptions) (kv.Event, error) {
	return c.do(ctx, func(s kv.Store) (kv.Event, error) { return s.CompareAndSwap(ctx, key, value, cond, o) })
}

// CompareAndDelete implements [kv.Store].
func (c *Chooser) CompareAndDelete(ctx context.Context, key string, cond kv.Condition) (kv.Event, error) {
	return c.do(ctx, func(s kv.Store) (kv.Event, error) { return s.CompareAndDelete(ctx, key, cond) })
}
