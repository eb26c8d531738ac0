package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/memberurl"
	"github.com/strakeproject/strake/kv/internal/tree"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/httppeer"
	"github.com/strakeproject/strake/raftstore/seglog"
)

// A Member is a kv.Store that is a member of a cluster. All methods are safe for
// concurrent use. The write methods (Set, Create, Delete and so on) come from the
// embedded writer, which encodes a command and passes it to propose.
//
//	writes --------> raftstore.Node --committed commands--> tree.Tree
//	reads, watches <--------------------------------------- tree.Tree
//
//	goroutine       runs            task
//	lead            while leading   expire nodes and leases, compact, promote learners, drop removed members
//	publish         at start        store this member's name and client URLs
//	followLeader    always          record the leader for Activity
//	peer server     always          serve the other members over HTTP
//
// A failed write returns error code 300. The error matches kv.ErrNotApplied if the write
// certainly had no effect, and kv.ErrOutcomeUnknown if it may have had an effect. If the
// context of a write or quorum read has no deadline, the timeout is 5 s plus two
// election timeouts.
type Member struct {
	door
	*writer
	cfg       Config
	transport *httppeer.Transport
	peers     *http.Server
	tree      *tree.Tree // tree, v3, meter and node are set before opened is closed
	v3        *mvcc.Store
	meter     *meter
	node      *raftstore.Node

	renewals renewals

	newElectionTimeout atomic.Int64 // see SetElectionTimeout; 0 before the first call

	opened   chan struct{}
	caughtUp chan struct{} // closed by Open, or else by publish
	ready    chan struct{} // closed by publish when it has succeeded
	pending  atomic.Int64  // number of writes in progress
	stop     context.CancelFunc
	tasks    sync.WaitGroup
	done     chan struct{}
}

// writer makes the embedded tree.Writer an unexported field.
type writer = tree.Writer

var (
	_ kv.Store  = (*Member)(nil)
	_ kv.Lister = (*Member)(nil)
)

// Open starts a member. If the data directory holds a member, Open restarts it. Otherwise it
// creates a member of a new cluster, or of an existing one if cfg.Existing is set. ctx applies
// to Open only. The caller must call Close.
//
// A member with bad data ends with raftstore.ErrCorrupt, and Open refuses its directory from then on, see
// [raftstore.Verifier]. Remove that member, and add it again with an empty directory. If no other member has the
// data, use [Salvage].
func Open(ctx context.Context, cfg Config) (*Member, error) {
	m := &Member{
		cfg:      cfg,
		opened:   make(chan struct{}),
		caughtUp: make(chan struct{}),
		ready:    make(chan struct{}),
		done:     make(chan struct{}),
	}
	m.door = friend.NewDoor(plumbing{m})
	if err := m.cfg.fill(); err != nil {
		return nil, errors.Join(err, closeAll(cfg.PeerListeners))
	}
	hasURLs := len(cfg.AdvertisePeerURLs) > 0 || slices.ContainsFunc(cfg.InitialCluster, m.cfg.isSelf)
	if err := m.cfg.connect(ctx, hasURLs); err != nil {
		return nil, errors.Join(fmt.Errorf("open member %s: %w", m.cfg.Name, err), closeAll(m.cfg.PeerListeners))
	}
	m.transport = m.cfg.newTransport()
	// Serve peers before the node is open. Members that start together query each other, and
	// should get an immediate error instead of waiting for a timeout.
	m.servePeers()
	err := m.open(ctx)
	if err == nil {
		if err = cmp.Or(m.checkJoined(ctx), m.listenAtStoredURLs(ctx)); err != nil {
			err = errors.Join(err, m.node.Close(context.WithoutCancel(ctx)))
		}
	}
	if err != nil {
		_ = m.peers.Close() // closes the listeners
		m.tasks.Wait()
		return nil, fmt.Errorf("open member %s: %w", m.cfg.Name, err)
	}
	m.writer = tree.NewWriter(m.propose)
	close(m.opened)
	m.start()
	return m, nil
}

// maxCommandBytes is the largest command. The v2 API accepts a form of 10 MiB and a
// request line of 1 MiB.
const maxCommandBytes = 12 << 20

// open opens the raft node.
func (m *Member) open(ctx context.Context) error {
	dir := m.cfg.memberDir()
	cfg := raftstore.Config{
		Dir:             dir,
		Name:            m.cfg.Name,
		Token:           m.cfg.InitialClusterToken,
		Initial:         m.cfg.InitialCluster,
		Lead:            m.lead,
		Answer:          m.answer,
		Levels:          levels{},
		HoldLevel:       m.cfg.HoldLevel,
		RollbackWindow:  m.cfg.RollbackWindow,
		TickInterval:    m.cfg.HeartbeatInterval,
		ElectionTicks:   int(m.cfg.ElectionTimeout / m.cfg.HeartbeatInterval),
		MaxCommandBytes: maxCommandBytes,
		LogRetainBytes:  m.cfg.LogRetainBytes,
		LogCapBytes:     m.cfg.LogCapBytes,
		TailCacheBytes:  cmp.Or(m.cfg.CacheBytes/4, 2<<20),
		FlushBytes:      2 * m.cfg.LogRetainBytes,
		VerifyInterval:  m.cfg.VerifyInterval,
		Now:             m.cfg.Now,
		Logger:          m.cfg.Logger,
	}
	if err := errors.Join(m.cfg.checkForeignData(), m.cfg.checkFormats(ctx)); err != nil {
		return err
	}
	if err := m.prepareFirstStart(ctx, &cfg); err != nil {
		return err
	}
	if m.cfg.ForceNewCluster {
		if err := m.cfg.forceNewCluster(ctx); err != nil {
			return err
		}
	}
	log, err := m.cfg.openLog(ctx)
	if err != nil {
		return err
	}
	m.tree, m.v3 = m.cfg.newState(replicator{m})
	m.meter = newMeter(m.transport)
	cfg.StateMachine, cfg.Log, cfg.Transport = m.tree, log, m.meter
	m.node, err = raftstore.Open(ctx, cfg)
	return removedError(err)
}

// openLog opens the log. If the disk is full, it first deletes incomplete snapshots to
// free space.
func (c *Config) openLog(ctx context.Context) (raftstore.LogStore, error) {
	cfg := seglog.Config{Dir: c.LogDir, Logger: c.Logger}
	log, err := seglog.Open(ctx, cfg)
	if !errors.Is(err, syscall.ENOSPC) {
		return log, err
	}
	c.Logger.Warn("disk is full, removing incomplete snapshots", "err", err)
	if err := friend.Of(new(raftstore.Node)).RemoveLeftovers(c.memberDir()); err != nil {
		return nil, err
	}
	return seglog.Open(ctx, cfg)
}

func (c *Config) newTransport() *httppeer.Transport {
	seeds := slices.Clone(c.Join)
	for _, p := range c.peers() {
		seeds = append(seeds, p.URLs...)
	}
	return httppeer.New(httppeer.Config{Logger: c.Logger, DialContext: c.DialPeer, TLS: c.PeerTLS, Seeds: seeds})
}

// prepareFirstStart checks the configuration of a member without data. If the member
// joins an existing cluster, it sets cfg.Join and cfg.URLs.
func (m *Member) prepareFirstStart(ctx context.Context, cfg *raftstore.Config) error {
	discover := m.cfg.discoverCluster
	old, err := raftstore.HasMember(cfg.Dir)
	switch {
	case err != nil || old:
		return err
	case m.cfg.ForceNewCluster && hasFiles(cfg.Dir):
		return nil // a restored backup
	case len(m.cfg.Join) > 0:
		discover = m.cfg.askCluster
	case !m.cfg.Existing:
		return m.cfg.checkBootstrap(ctx)
	}
	p, err := discover(ctx)
	if err != nil {
		return err
	}
	cfg.Join, cfg.URLs = &p.cluster, p.urls
	return nil
}

// start starts the goroutines that run until the node ends.
func (m *Member) start() {
	ctx, cancel := context.WithCancel(context.Background())
	m.stop = cancel
	isNew := !m.hasRunBefore()
	if !isNew {
		close(m.caughtUp)
	}
	m.tasks.Go(func() { m.publish(ctx, isNew) })
	m.tasks.Go(func() { m.meter.followLeader(ctx, m.node) })
	go func() {
		<-m.node.Done()
		cancel()
		_ = m.peers.Close() // closes the listeners; the node has closed its connections
		m.tasks.Wait()
		close(m.done)
	}()
}

// Close ends the member. If it leads, it first transfers leadership. Watches end and
// operations fail. Close waits until everything is closed. If ctx ends first, Close returns
// an error, and the member continues to stop in the background. Close may be called again.
func (m *Member) Close(ctx context.Context) error {
	m.stop()
	if err := m.node.Close(ctx); err != nil {
		return fmt.Errorf("stop member %s: %w", m.cfg.Name, removedError(err))
	}
	select {
	case <-m.done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("stop member %s: %w", m.cfg.Name, ctx.Err())
	}
}

// Done returns a channel that is closed when the member has ended, by Close or by a
// failure.
func (m *Member) Done() <-chan struct{} { return m.done }

// Err returns why the member ended. It is nil while the member runs and after a clean
// Close, and kv.ErrMemberRemoved if the member was removed from the cluster.
func (m *Member) Err() error { return removedError(m.node.Err()) }

// Get implements kv.Store. Without opts.Quorum it reads the state of this member,
// which also works without a leader; but see [Member.CaughtUp].
func (m *Member) Get(ctx context.Context, key string, opts kv.GetOptions) (kv.Event, error) {
	if err := ctx.Err(); err != nil {
		return kv.Event{}, err
	}
	if err := m.beforeRead(ctx, opts); err != nil {
		return kv.Event{}, err
	}
	ev, err := m.tree.Get(key, opts)
	return ev, readError(err)
}

// beforeRead waits until the state is recent enough for a read.
func (m *Member) beforeRead(ctx context.Context, opts kv.GetOptions) error {
	if opts.Quorum {
		return m.CheckHealth(ctx)
	}
	return m.awaitCaughtUp(ctx)
}

// List implements kv.Lister. Like Get it reads the state of this member.
func (m *Member) List(ctx context.Context, key string, opts kv.GetOptions, each func(index uint64, n kv.Node) error) error {
	if err := m.beforeRead(ctx, opts); err != nil {
		return err
	}
	return readError(m.tree.List(ctx, key, opts, each))
}

// Watch implements kv.Store. It delivers the changes that this member applies. While the
// member is cut off from the cluster, the watch gets no events.
func (m *Member) Watch(ctx context.Context, key string, opts kv.WatchOptions) (*kv.Watch, error) {
	if err := m.awaitCaughtUp(ctx); err != nil {
		return nil, err
	}
	return m.tree.Watch(ctx, key, opts)
}

// CheckHealth returns nil when this member has applied all writes that were
// acknowledged before the call. This needs a leader with a quorum.
func (m *Member) CheckHealth(ctx context.Context) error {
	ctx, cancel := m.withTimeout(ctx)
	defer cancel()
	if _, err := m.node.ReadBarrier(ctx); err != nil {
		return storeError(err)
	}
	return nil
}

// propose replicates an encoded command and returns its result.
func (m *Member) propose(ctx context.Context, cmd []byte) ([]byte, error) {
	ctx, cancel := m.withTimeout(ctx)
	defer cancel()
	m.pending.Add(1)
	defer m.pending.Add(-1)
	res, err := m.node.Propose(ctx, cmd)
	if err != nil {
		return nil, writeError(err)
	}
	return res, nil
}

// RequestTimeout returns the timeout of writes and quorum reads whose context has no
// deadline. It is the same as in etcd 3.4: two elections plus 5 s.
func (m *Member) RequestTimeout() time.Duration { return 5*time.Second + 2*m.ElectionTimeout() }

// ElectionTimeout returns Config.ElectionTimeout. In package kv/cluster it follows the timing of the cluster.
func (m *Member) ElectionTimeout() time.Duration {
	return cmp.Or(time.Duration(m.newElectionTimeout.Load()), m.cfg.ElectionTimeout)
}

// withTimeout adds the request timeout to a context without a deadline.
func (m *Member) withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, m.RequestTimeout())
}

// ID returns the ID of this member.
func (m *Member) ID() uint64 { return m.node.Status().ID }

// ClusterID returns the ID of the cluster.
func (m *Member) ClusterID() uint64 { return m.node.Status().ClusterID }

// Leader returns the ID of the current leader, or 0 if this member knows none.
func (m *Member) Leader() uint64 { return m.node.Status().Leader }

// Status returns the raft status of this member.
func (m *Member) Status() raftstore.Status { return m.node.Status() }

// TransferLeadership makes another member the leader, if this one leads. It waits for the new leader.
func (m *Member) TransferLeadership(ctx context.Context, to uint64) error {
	ctx, cancel := m.withTimeout(ctx)
	defer cancel()
	return m.node.TransferLeadership(ctx, to)
}

// ShrinkLog frees the disk space of the log entries that this member has applied, see [raftstore.Node.ShrinkLog].
func (m *Member) ShrinkLog(ctx context.Context) error { return m.node.ShrinkLog(ctx) }

// Raft returns this member's commit index and term.
func (m *Member) Raft() (index, term uint64) {
	st := m.node.Status()
	return st.Commit, st.Term
}

// Members returns the members of the cluster, ordered by ID.
func (m *Member) Members() []kv.Member {
	published, err := m.tree.Members()
	if err != nil {
		m.cfg.Logger.Debug("failed to read the published attributes of members", "err", err)
	}
	var all []kv.Member
	for _, rm := range m.node.Members() {
		info := kv.Member{ID: rm.ID, PeerURLs: rm.PeerURLs, Learner: rm.Learner}
		i := slices.IndexFunc(published, func(p kv.Member) bool { return p.ID == rm.ID })
		if i >= 0 {
			info.Name, info.ClientURLs = published[i].Name, published[i].ClientURLs
		}
		all = append(all, info)
	}
	slices.SortFunc(all, func(a, b kv.Member) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

// AddMember adds a member to the cluster. Afterwards open the new member with
// Config.Join and these peer URLs. It first receives the data as a learner, and
// becomes a voter when it has caught up. Until then it does not count for the quorum,
// so a member that never starts does no harm.
//
// Errors: kv.ErrMemberExists, an invalid URL, and the errors of a write.
func (m *Member) AddMember(ctx context.Context, peerURLs []string) (kv.Member, error) {
	if err := checkURLs(peerURLs); err != nil {
		return kv.Member{}, err
	}
	if len(m.cfg.PeerListeners) == 0 {
		return kv.Member{}, errors.New("add member: no peer can reach this member: open it with Config.PeerCertFile or PeerListeners")
	}
	ctx, cancel := m.withTimeout(ctx)
	defer cancel()
	added, err := m.node.AddLearner(ctx, "", peerURLs)
	if err != nil {
		return kv.Member{}, fmt.Errorf("add member: %w", changeError(err))
	}
	return kv.Member{ID: added.ID, PeerURLs: added.PeerURLs, Learner: true}, nil
}

// RemoveMember removes a member from the cluster. The member stops when it learns of
// this. Its ID cannot be used again.
//
// Errors: kv.ErrMemberNotFound, kv.ErrMemberRemoved if it was removed before, ErrUnhealthy
// if too few of the other members are reachable, and the errors of a write.
func (m *Member) RemoveMember(ctx context.Context, id uint64) error {
	ctx, cancel := m.withTimeout(ctx)
	defer cancel()
	err := m.node.Remove(ctx, id)
	hasNoAnswer := errors.Is(err, raftstore.ErrStopped) || errors.Is(err, raftstore.ErrOutcomeUnknown)
	if hasNoAnswer && id == m.ID() {
		// A member that removes itself may stop, or lose its connection, before the answer arrives.
		select {
		case <-m.node.Done():
			if errors.Is(m.node.Err(), raftstore.ErrRemoved) {
				err = nil
			}
		case <-ctx.Done():
		}
	}
	if err != nil {
		return fmt.Errorf("remove member %x: %w", id, changeError(err))
	}
	return nil
}

// UpdateMember changes the peer URLs of a member. The member must serve the new URLs now or
// soon. With Config.PeerTLS, call UpdateMember on a member that does not move: peers refuse
// the moved member's certificate until they know its new host.
//
// Errors: kv.ErrMemberNotFound, kv.ErrMemberExists if another member has one of the URLs, an
// invalid URL, and the errors of a write.
func (m *Member) UpdateMember(ctx context.Context, id uint64, peerURLs []string) error {
	if err := checkURLs(peerURLs); err != nil {
		return err
	}
	ctx, cancel := m.withTimeout(ctx)
	defer cancel()
	if err := m.node.UpdatePeer(ctx, id, peerURLs); err != nil {
		return fmt.Errorf("update member %x: %w", id, changeError(err))
	}
	return nil
}

func checkURLs(urls []string) error {
	if len(urls) == 0 {
		return errors.New("no valid URLs given")
	}
	for _, u := range urls {
		if _, err := memberurl.Parse(u); err != nil {
			return err
		}
	}
	return nil
}

// ErrUnhealthy is returned by RemoveMember if the change would leave too few reachable
// voting members. The cluster was not changed.
var ErrUnhealthy = errors.New("etcdserver: unhealthy cluster")

// changeError converts an error of a membership change to an error of package kv or to
// ErrUnhealthy. All other errors become a writeError.
func changeError(err error) error {
	for _, e := range []struct{ from, to error }{
		{raftstore.ErrMemberExists, kv.ErrMemberExists},
		{raftstore.ErrUnknownMember, kv.ErrMemberNotFound},
		{raftstore.ErrRemoved, kv.ErrMemberRemoved},
		{raftstore.ErrWouldLoseQuorum, ErrUnhealthy},
	} {
		if errors.Is(err, e.from) {
			return fmt.Errorf("%w: %w", e.to, err)
		}
	}
	return writeError(err)
}

// removedError converts raftstore.ErrRemoved to kv.ErrMemberRemoved.
func removedError(err error) error {
	if errors.Is(err, raftstore.ErrRemoved) {
		return fmt.Errorf("%w: %w", kv.ErrMemberRemoved, err)
	}
	return err
}

// storeError converts an error of raftstore to a kv.Error with code 300 and the
// message of etcd 3.4. It wraps err.
func storeError(err error) error {
	return &kv.Error{Code: kv.CodeRaftInternal, Cause: cause(err), Err: err}
}

// writeError is storeError for a write. The result also matches kv.ErrNotApplied or
// kv.ErrOutcomeUnknown.
func writeError(err error) error {
	switch {
	case errors.Is(err, raftstore.ErrOutcomeUnknown):
		err = fmt.Errorf("%w: %w", kv.ErrOutcomeUnknown, err)
	case errors.Is(err, raftstore.ErrDropped), errors.Is(err, raftstore.ErrNoLeader),
		errors.Is(err, raftstore.ErrOverloaded), errors.Is(err, raftstore.ErrTooLarge), errors.Is(err, raftstore.ErrLevel):
		err = fmt.Errorf("%w: %w", kv.ErrNotApplied, err)
	default:
		err = fmt.Errorf("%w: %w", kv.ErrOutcomeUnknown, err)
	}
	return storeError(err)
}

func cause(err error) string {
	switch {
	case errors.Is(err, raftstore.ErrTooLarge):
		return "etcdserver: request is too large"
	case errors.Is(err, raftstore.ErrOverloaded):
		return "etcdserver: too many requests"
	case errors.Is(err, raftstore.ErrStopped):
		return "etcdserver: server stopped"
	case errors.Is(err, context.Canceled):
		return "etcdserver: request cancelled"
	case errors.Is(err, context.DeadlineExceeded):
		return "etcdserver: request timed out"
	case errors.Is(err, raftstore.ErrOutcomeUnknown):
		return "etcdserver: request timed out, possibly due to previous leader failure"
	default:
		return "etcdserver: request failed"
	}
}
