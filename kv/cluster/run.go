//go:build linux

package cluster

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/rpc"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/httppeer"
)

// Run keeps the list of machines up to date, and runs a member while this machine is one. It retries
// after errors, see Err. It returns when ctx has ended and the member has stopped. Only one process
// may call it for a directory.
func (n *Node) Run(ctx context.Context) {
	var following sync.WaitGroup
	defer following.Wait()
	following.Go(func() { n.id.Follow(ctx, n.client, n.cfg.Logger) })
	following.Go(func() { n.followTiming(ctx) })
	c := &controller{Node: n, busy: make(chan struct{}, 1), stopped: ctx.Done()}
	c.loadDamage()
	n.running.Store(c)
	following.Go(func() { c.watchForRecovery(ctx) })
	following.Go(func() { c.recoverFromDamage(ctx) })
	defer func() {
		c.busy <- struct{}{} // never released: no recovery may touch the directory after Run
		c.stopMember()
		c.releasePorts()
	}()
	var offering sync.WaitGroup // ends before the member, which it may need for a quorum
	defer offering.Wait()
	offering.Go(func() { n.offerLevel(ctx) })
	for {
		next := wait.Beat(n.interval())
		err := c.runCheck(ctx)
		if last := n.err.Swap(&err); err != nil && (last == nil || *last == nil) && ctx.Err() == nil {
			n.cfg.Logger.Warn("store check failed, retrying", "err", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-next:
		}
	}
}

// Err returns the error of the last check of Run, or nil if this machine has reached a quorum.
func (n *Node) Err() error {
	if err := n.err.Load(); err != nil {
		return *err
	}
	return errors.New("the first check of the store is still running")
}

// Ready waits until Run has reached a quorum. If ctx ends first, it returns the reason.
func (n *Node) Ready(ctx context.Context) error {
	for tick := time.Tick(20 * time.Millisecond); n.Err() != nil; {
		select {
		case <-ctx.Done():
			return errors.Join(ctx.Err(), n.Err())
		case <-tick:
		}
	}
	return nil
}

// Member returns the member that Run runs on this machine, or nil. Use it for metrics.
func (n *Node) Member() *member.Member {
	if local := n.local.Load(); local != nil {
		return local.Member
	}
	return nil
}

// V3 returns the server of the v3 API on that member, or nil. Use it for metrics.
func (n plumbing) V3() *rpc.Server {
	if local := n.local.Load(); local != nil {
		return local.v3
	}
	return nil
}

// controller decides whether this machine is a member. No leader appoints members: a machine adds
// itself, which proves that it is up. Each check has these steps:
//
//  1. If the directory has the data of a member, start the member.
//  2. Send a heartbeat through that member. If this succeeds, the check is complete.
//  3. Read the status from the other machines.
//  4. If the store has too few members, or a member leaves or has no heartbeat for ReplaceAfter, take
//     the lock, and add this machine as a learner. The raft leader promotes it when it has caught up.
//     Only then do the members remove the lost one, see maintain.
//  5. If this machine is listed as a member and has no data, fetch the data.
//
// A machine whose own member is broken takes the same steps, and so replaces that member. It does not wait if
// the data is bad. Data is deleted, or set aside if it is bad, only after a quorum has confirmed that its member
// is no longer a member.
type controller struct {
	*Node
	stopped     <-chan struct{} // closed when Run ends
	cancelCheck atomic.Pointer[context.CancelFunc]
	rating      atomic.Pointer[rating] // of the present damage; may be nil
	broken      atomic.Bool            // the member in the directory has failed, or does not start
	recovering  atomic.Bool            // this machine is the source of a running recovery

	busy      chan struct{}        // a lock for the directory and the fields below; waiters get it in order
	downSince map[uint64]time.Time // by member ID; reset while the store is unavailable
	held      func()               // closes the listeners of holdPorts, or is nil
}

func (c *controller) runCheck(ctx context.Context) error {
	c.busy <- struct{}{}
	defer func() { <-c.busy }()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c.cancelCheck.Store(&cancel)
	if err := c.resumeRecovery(ctx); err != nil {
		c.cutOff.Store(true)
		return err
	}
	return c.check(ctx)
}

// interrupt cancels the running check, and runs a callback before the next one.
func (c *controller) interrupt(ctx context.Context, f func() error) error {
	if cancel := c.cancelCheck.Load(); cancel != nil {
		(*cancel)()
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-c.stopped:
		return raftstore.ErrStopped
	case c.busy <- struct{}{}:
		defer func() { <-c.busy }()
		return f()
	}
}

func (c *controller) check(ctx context.Context) error {
	self := c.id.Self()
	localErr := c.resumeMember(ctx)
	if ctx.Err() == nil { // an interrupted start tells nothing
		c.broken.Store(localErr != nil)
	}
	portErr := c.holdPorts(ctx)
	if local := c.local.Load(); local != nil {
		localErr = local.heartbeat(ctx, 5*c.interval(), c.scale(requestTimeout))
		local.works.Store(localErr == nil)
		if c.cutOff.Store(localErr != nil); localErr == nil {
			c.downSince = nil
			local.watches.open()
			return c.client.SetEndpoints(c.endpoints(self))
		}
	}

	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	s, err := c.Status(ctx)
	if c.cutOff.Store(err != nil); err != nil {
		c.downSince = nil
		return errors.Join(localErr, ErrNoQuorum, err, c.client.SetEndpoints(c.endpoints(self)))
	}
	if err := c.observe(s); err != nil {
		return err
	}
	if own, _ := s.On(self); c.Member() != nil && c.Member().ID() != own.ID { // no peer has told it of its removal
		return c.dropData()
	}
	if own, _ := s.On(self); !own.Healthy && slices.ContainsFunc(s.Members, func(m Member) bool { return m.Healthy }) {
		if local := c.local.Load(); local != nil {
			local.watches.close()
		}
	}
	if c.hasVacancy(s) {
		if portErr != nil {
			return fmt.Errorf("this machine cannot become a member: %w", portErr)
		}
		if err := c.change(ctx, c.addSelf); err != nil {
			return err
		}
		if s, err = c.Status(ctx); err != nil {
			return err
		}
	}
	own, listed := s.On(self)
	if !listed && c.Damaged() != nil { // a spare has taken its place
		return c.dropData()
	}
	if !listed {
		return nil
	}
	if hasData, err := member.Exists(c.cfg.dataDir()); err != nil || hasData {
		return errors.Join(localErr, err)
	}
	err = c.startMember(ctx, s.Members)
	if own.Learner && errors.Is(err, raftstore.ErrOtherStorage) { // a peer may still list the previous member
		return err
	}
	c.noteStart(ctx, err)
	return err
}

// observe records since when members are down, and makes the client prefer the others.
func (c *controller) observe(s Status) error {
	downSince := map[uint64]time.Time{}
	var healthy []trust.Machine
	for _, m := range s.Members {
		switch since, known := c.downSince[m.ID]; {
		case !m.Healthy && known:
			downSince[m.ID] = since
		case !m.Healthy:
			downSince[m.ID] = time.Now()
		case c.client.Endpoints()[0] == "https://"+c.cfg.clientAddr(m.Machine.Addr):
			healthy = slices.Insert(healthy, 0, m.Machine) // it has just responded
		case m.Machine.Addr.IsValid():
			healthy = append(healthy, m.Machine)
		}
	}
	c.downSince = downSince
	return c.client.SetEndpoints(c.endpoints(healthy...))
}

// hasVacancy reports whether this machine should add itself as a member.
func (c *controller) hasVacancy(s Status) bool {
	isLost := func(m Member) bool {
		since, down := c.downSince[m.ID]
		return down && !m.Healthy && (time.Since(since) >= c.cfg.ReplaceAfter || m.Learner && m.Machine != c.id.Self() && time.Since(since) >= catchUpTime)
	}
	self := c.id.Self()
	if !slices.Contains(c.id.Machines(), self) || slices.Contains(s.removals, self.KeyHash) {
		return false
	}
	if own, listed := s.On(self); listed {
		isBeyondHelp := isLost(own) || c.Damaged() != nil
		return isBeyondHelp && c.local.Load() == nil // a running member may still catch up
	}
	return len(slices.DeleteFunc(slices.Clone(s.Members), func(m Member) bool { return m.Leaving || isLost(m) })) < s.Size
}

func (c *controller) addSelf(ctx context.Context, s Status) error {
	if !c.hasVacancy(s) {
		return nil // another spare was faster
	}
	if own, listed := s.On(c.id.Self()); listed { // it does not run, and two members cannot share an address
		c.cfg.Logger.Warn("replacing the broken member on this machine")
		if err := c.removeMember(ctx, own); err != nil {
			return err
		}
	}
	if _, err := c.client.AddMember(ctx, c.cfg.peerURLs(c.id.Self())); err != nil {
		return fmt.Errorf("add this machine as a member: %w", err)
	}
	c.cfg.Logger.Info("this machine becomes a member of the store")
	return c.dropData()
}

// resumeMember starts the member in the data directory, unless it is running.
func (c *controller) resumeMember(ctx context.Context) (err error) {
	if local := c.local.Load(); local != nil {
		if err = local.Err(); err != nil {
			c.stopMember()
		}
		if errors.Is(err, raftstore.ErrOtherStorage) { // only a peer can tell, so each start succeeds
			c.noteStart(ctx, err)
		}
	} else if hasData, _ := member.Exists(c.cfg.dataDir()); hasData { // check reports the error
		err = c.startMember(ctx, nil)
		c.noteStart(ctx, err)
	}
	if errors.Is(err, kv.ErrMemberRemoved) {
		c.cfg.Logger.Info("this machine is no longer a member of the store")
		return c.dropData()
	}
	return err
}

// dropData renames the directory first, so that a crash cannot leave half a member. It keeps bad data, which
// may have writes that the other members lack.
func (c *controller) dropData() error {
	c.stopMember()
	if reason := c.Damaged(); reason != nil {
		return c.setAside(c.cfg.dataDir()+".damaged", Damage{Reason: reason.Error()})
	}
	trash := c.cfg.dataDir() + ".removed"
	if err := c.moveData(trash); err != nil {
		return err
	}
	return os.RemoveAll(trash)
}

// moveData replaces a directory with the data directory, if that exists.
func (c *controller) moveData(to string) error {
	if _, err := os.Stat(c.cfg.dataDir()); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err := os.RemoveAll(to); err != nil {
		return err
	}
	return os.Rename(c.cfg.dataDir(), to)
}

// localMember is a running member with its server for clients.
type localMember struct {
	*member.Member
	v3     *rpc.Server
	cancel context.CancelFunc // ends tasks
	tasks  sync.WaitGroup
	lease  kv.Lease      // of the heartbeat, or zero; owned by check
	ttl    time.Duration // for which lease was requested; owned by check
	works  atomic.Bool   // no request has failed since the last heartbeat

	watches watchGate
}

// startMember starts the member. A member without data needs the list of all members.
func (c *controller) startMember(ctx context.Context, members []Member) (err error) {
	self := c.id.Self()
	c.releasePorts()
	cfg := c.cfg.member(self)
	cfg.Existing, cfg.HoldLevel = true, c.holdStoreLevel
	for _, m := range members {
		cfg.InitialCluster = append(cfg.InitialCluster, raftstore.InitialMember{Name: m.Machine.Name, URLs: m.PeerURLs})
	}
	if members == nil { // all other members may have been replaced since the last start
		for _, m := range c.id.Machines() {
			cfg.InitialCluster = append(cfg.InitialCluster, raftstore.InitialMember{Name: m.Name, URLs: c.cfg.peerURLs(m)})
		}
	}
	cfg.PeerTLS, err = httppeer.LoadTLS(httppeer.TLSConfig{
		Certificate: c.id.Certificate, Roots: func() (*x509.CertPool, error) { return c.id.Roots(), nil }, Verify: c.id.Verify,
		Now: trust.ValidAt,
	})
	if err != nil {
		return err
	}
	settings := c.id.Server(tls.RequireAndVerifyClientCert)
	settings.NextProtos = []string{"http/1.1", http2Protocol}
	clients, err := c.cfg.listenTLS(ctx, c.cfg.clientAddr(self.Addr), settings)
	if err != nil {
		return err
	}
	peers, err := c.cfg.listenTLS(ctx, c.cfg.peerAddr(self.Addr), cfg.PeerTLS.Server())
	if err != nil {
		clients.Close()
		return err
	}
	cfg.PeerListeners = []net.Listener{peers}
	if network := sockets.NetworkOf(ctx); network != nil {
		cfg.DialPeer = network.Dial
	}
	local := &localMember{}
	local.Member, err = member.Open(ctx, cfg)
	if err != nil {
		clients.Close()
		return err
	}

	guarded := guardedMember{local.Member, c.Node}
	v3 := rpc.New(rpc.Config{Member: guarded, TempDir: c.cfg.Dir, Logger: c.cfg.Logger})
	local.v3 = v3
	api := httpapi.New(httpapi.Config{Store: guarded, V3: v3ForMachines{v3}, Logger: c.cfg.Logger})
	handler := c.id.Require(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch path := r.URL.Path; {
		case r.URL.Query().Get("wait") == "true":
			local.watches.serve(w, r, api)
		case path != membersPath && path != backupPath:
			api.ServeHTTP(w, r)
		case local.CheckHealth(r.Context()) != nil:
			w.WriteHeader(http.StatusServiceUnavailable)
		case path == membersPath:
			_ = json.NewEncoder(w).Encode(local.Members()) // the client reports a lost connection
		default:
			c.serveBackup(w, r)
		}
	}))
	ctx, local.cancel = context.WithCancel(context.WithoutCancel(ctx))
	local.tasks.Go(func() {
		defer v3.Close()
		server := c.newServer(handler)
		server.TLSNextProto = map[string]func(*http.Server, *tls.Conn, http.Handler){
			http2Protocol: func(_ *http.Server, conn *tls.Conn, _ http.Handler) { c.serveGRPC(v3, conn) },
		}
		c.runServer(ctx, clients, server)
	})
	// This needs no quorum. The quorum may depend on a machine that only the member's data lists.
	local.tasks.Go(func() { c.id.Follow(ctx, local.Member, c.cfg.Logger) })
	local.tasks.Go(func() { c.maintain(ctx, local.Member) })
	c.local.Store(local)
	c.applyTiming()
	return nil
}

func (c *controller) stopMember() {
	if local := c.local.Swap(nil); local != nil {
		local.cancel()
		local.tasks.Wait()
		_ = local.Close(context.Background()) // returns Err, which resumeMember reports
		<-local.Done()
	}
}

func (m *localMember) heartbeat(ctx context.Context, ttl, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := m.renewLease(ctx, ttl)
	if errors.Is(err, errors.ErrUnsupported) {
		_, err = m.Set(ctx, heartbeatKey(m.ID()), "", kv.SetOptions{TTL: ttl, Refresh: true})
	}
	if errors.Is(err, kv.ErrKeyNotFound) {
		_, err = m.Set(ctx, heartbeatKey(m.ID()), "", kv.SetOptions{TTL: ttl})
	}
	if err != nil {
		return errors.Join(errors.New("the member on this machine reaches no quorum"), err) // a status shows only the first line
	}
	return nil
}

// renewLease writes only if the lease or its key is gone.
func (m *localMember) renewLease(ctx context.Context, ttl time.Duration) error {
	l, err := kv.Lease{}, error(kv.ErrLeaseNotFound)
	if m.lease.ID != 0 && m.ttl == ttl {
		// The leader renews the lease even if KeepAlive then fails because this member is behind.
		if !m.works.Load() {
			if err := m.CheckHealth(ctx); err != nil {
				return err
			}
		}
		l, err = m.KeepAlive(ctx, m.lease.ID)
	}
	if errors.Is(err, kv.ErrLeaseNotFound) {
		l, err = m.Grant(ctx, ttl)
	}
	if err == nil && l != m.lease {
		if _, err = m.Set(ctx, heartbeatKey(m.ID()), "", kv.SetOptions{Lease: l.ID}); err == nil {
			m.lease = l
			m.ttl = ttl
		}
	}
	return err
}

// serve serves HTTP until ctx ends.
func (n *Node) serve(ctx context.Context, l net.Listener, handler http.Handler) {
	n.runServer(ctx, l, n.newServer(handler))
}

func (n *Node) newServer(handler http.Handler) *http.Server {
	server := &http.Server{
		Protocols: new(http.Protocols),
		Handler:   handler, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute,
		ErrorLog: slog.NewLogLogger(n.cfg.Logger.Handler(), slog.LevelDebug),
	}
	server.Protocols.SetHTTP1(true)
	return server
}

func (n *Node) runServer(ctx context.Context, l net.Listener, server *http.Server) {
	server.BaseContext = sockets.BaseContext(ctx)
	defer context.AfterFunc(ctx, func() { server.Close() })()
	if err := server.Serve(l); ctx.Err() == nil {
		n.cfg.Logger.Error("listener failed", "addr", l.Addr(), "err", err)
	}
}
