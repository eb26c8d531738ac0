package overlay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/net/subnetenv"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
)

// DefaultPrefix is the directory of flannel's network in the store.
const DefaultPrefix = "/coreos.com/network"

// Config configures a Network. Store and Backend are required.
type Config struct {
	// Store holds the config and the leases of the network.
	Store kv.Store
	// Prefix is the directory of the network in the store. Default: DefaultPrefix.
	Prefix string
	// Backend returns the backend for the network config. It only checks the config, and
	// returns an error if it does not support the BackendType or its options. The Network also
	// calls it when the config changes.
	Backend func(NetworkConfig) (Backend, error)
	// PublicIP is the IPv4 address at which other hosts reach this host. Required, unless the
	// backend finds it out. With package dataplane or vxlan, it also selects the interface that has this address.
	PublicIP netip.Addr
	// MachineID distinguishes this host from another one with the same public IP.
	// Default: none, as in flanneld.
	MachineID string

	// SubnetFile is the path of the file from which the container runtime reads the
	// subnet. After a restart Run also reads it, to lease the same subnet again.
	// Default: /run/flannel/subnet.env.
	SubnetFile string
	// StateFile is the path of a copy of SubnetFile on a disk that survives a reboot.
	// Default: none.
	StateFile string
	// IPMasq is the value of FLANNEL_IPMASQ in SubnetFile.
	IPMasq bool

	// TTL is the time to live of the lease. Default: 24 hours.
	TTL time.Duration
	// RenewMargin is the time before the expiry of the lease at which the host renews
	// it. Default: 1 hour.
	RenewMargin time.Duration
	// Move allows the host to lease a new subnet if another host has taken its subnet.
	// Running containers then keep their old addresses, which other hosts can no longer
	// reach. Default: Run returns an error instead.
	Move bool

	// Notify is called at the start of Run and after each change of the Status, on
	// the goroutine of Run. Default: no calls.
	Notify func(Status)
	// Logger receives events and errors. Default: no logging.
	Logger *slog.Logger
	// Rand returns a random number in [0,n). It must be safe for concurrent use.
	// Default: rand.IntN.
	Rand func(n int) int
}

// Phase is the state of the lease.
type Phase string

// The phases in order. If the lease is deleted, the phase changes from PhaseHeld to
// PhaseLost. When the lease exists again, it changes back to PhaseHeld.
const (
	PhaseConfig  Phase = "waiting for config"
	PhaseAcquire Phase = "acquiring a lease"
	PhaseHeld    Phase = "lease held"
	PhaseLost    Phase = "lease lost"
)

// Status is the state of a Network.
type Status struct {
	Phase Phase
	// Lease and MTU are set in PhaseHeld and PhaseLost. The SubnetFile exists then, too.
	Lease Lease
	MTU   int // bytes
	// Peers is the number of other hosts. Synced is true after the backend has received
	// all of them for the first time.
	Peers  int
	Synced bool
	// Taken is the number of leases, and Subnets the number of subnets that hosts can lease.
	Taken, Subnets int
	// LastSync is the time of the last successful Backend.Sync.
	LastSync time.Time
	// BackendError is the error of the backend while it fails.
	BackendError string
	// ConfigError says in PhaseConfig why there is no config.
	ConfigError string
	// ConfigWarning names the keys of the network config that are unknown and have no effect.
	ConfigWarning string
}

// equal reports whether Notify need not be called. It ignores fields that change often.
func (s Status) equal(o Status) bool {
	return s.Phase == o.Phase && s.MTU == o.MTU && s.Peers == o.Peers && s.Synced == o.Synced &&
		s.Lease.Subnet == o.Lease.Subnet && s.Lease.index == o.Lease.index && s.ConfigWarning == o.ConfigWarning
}

// ErrAddressInUse: another running machine has the same public IP.
var ErrAddressInUse = errors.New("public IP in use by two machines")

// ErrLeave is a cause for [context.WithCancelCause]. If the context of Run ends with it, Run removes
// the devices, the routes and the subnet files. It also removes the lease, unless it is a reservation.
var ErrLeave = errors.New("leaving the network")

const (
	// renewRetry is the time until the next attempt after a failed renewal.
	renewRetry = time.Minute
	// The Network reads the state of the host and syncs the backend again after these
	// times: normally, after an error, and after another program has changed the host.
	syncInterval = 10 * time.Second
	syncRetry    = 2 * time.Second
	syncDelay    = 200 * time.Millisecond
	// restoreInterval is the minimum time between two writes that restore an overwritten
	// lease. Without this pause, two programs could overwrite each other's lease all the
	// time.
	restoreInterval = time.Minute

	// If two running machines have the same public IP, the machine that came first
	// keeps the lease and the other one stops. mustYield decides this with these times.
	takeoverGrace  = 10 * time.Second
	conflictWindow = time.Hour
)

// Network keeps one host in the overlay network:
//
//	           registry.watch (own goroutine)
//	                 | updates
//	                 v
//	timers ----> loop of Run ----> Backend, subnet file
//	                 |
//	                 +----> store: renew or restore the lease
//
// Only the loop calls the Backend and writes to the store.
type Network struct {
	cfg      Config
	registry *registry
	log      *slog.Logger

	rejected NetworkConfig // the last config whose backend failed to start; owned by Run

	mu     sync.Mutex
	status Status // guarded by mu
}

// New returns a Network. It does nothing until Run is called.
func New(cfg Config) (*Network, error) {
	cfg.Prefix = cmp.Or(cfg.Prefix, DefaultPrefix)
	cfg.SubnetFile = cmp.Or(cfg.SubnetFile, "/run/flannel/subnet.env")
	cfg.TTL = cmp.Or(cfg.TTL, 24*time.Hour)
	cfg.RenewMargin = cmp.Or(cfg.RenewMargin, time.Hour)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Rand == nil {
		cfg.Rand = rand.IntN
	}
	switch {
	case cfg.Store == nil:
		return nil, errors.New("overlay: Store is missing")
	case cfg.Backend == nil:
		return nil, errors.New("overlay: Backend is missing")
	case cfg.PublicIP.IsValid() && !cfg.PublicIP.Is4():
		return nil, fmt.Errorf("overlay: PublicIP %v is not IPv4", cfg.PublicIP)
	case cfg.RenewMargin < 0 || cfg.RenewMargin >= cfg.TTL:
		return nil, fmt.Errorf("overlay: RenewMargin %v is not between 0 and the TTL of %v", cfg.RenewMargin, cfg.TTL)
	}
	return &Network{
		cfg: cfg, log: cfg.Logger, status: Status{Phase: PhaseConfig},
		registry: &registry{
			store: cfg.Store, prefix: cfg.Prefix, ttl: cfg.TTL, rand: cfg.Rand, log: cfg.Logger,
			warned: map[string]uint64{},
		},
	}, nil
}

// Status returns the current state. It is safe for concurrent use.
func (n *Network) Status() Status {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.status
}

// Run joins the network and stays in it until ctx ends. Call it only once.
//
// Run waits while the store is unreachable or has no valid config. It fails with:
//   - [ErrOutOfSubnets] if no subnet is free;
//   - [ErrMaxRetries] if other hosts were always faster to take a free subnet;
//   - [ErrLeaseLost] if another host has taken the subnet, unless Config.Move is set;
//   - [ErrAddressInUse] if another machine has the same public IP;
//   - another error if the backend cannot be prepared or configured, or if the subnet file
//     cannot be written.
//
// When Run returns, the lease, the routes and the subnet file remain, so that traffic
// continues during a restart. Its error matches that of ctx, and is nil after [ErrLeave].
func (n *Network) Run(ctx context.Context) error {
	if n.cfg.Notify != nil {
		n.cfg.Notify(n.Status())
	}
	cfg, err := n.registry.waitConfig(ctx, func(reason error) {
		n.set(func(st *Status) { st.ConfigError = reason.Error() })
	})
	if err != nil {
		return err
	}
	n.set(func(st *Status) { st.ConfigError = "" })
	n.warnAbout(cfg)
	backend, err := n.newBackend(cfg)
	if err != nil {
		return fmt.Errorf("backend %q: %w", cfg.BackendType, err)
	}
	working := cfg
	for previous := n.previousSubnet(); ; previous = n.Status().Lease.Subnet {
		err := n.runBackend(ctx, cfg, backend, previous)
		if errors.Is(err, errPrepare) && !cfg.equal(working) {
			n.log.Error("returning to the previous network config", "err", err)
			n.rejected, cfg = cfg, working
			if backend, err = n.newBackend(cfg); err == nil {
				continue
			}
		}
		changed, ok := errors.AsType[*configChange](err)
		if !ok {
			return err
		}
		n.log.Warn("network config has changed", "network", changed.config.Network, "backend", changed.config.BackendType)
		working, cfg, backend = cfg, changed.config, changed.backend
	}
}

func (n *Network) newBackend(network NetworkConfig) (Backend, error) {
	network.PublicIP = n.cfg.PublicIP
	return n.cfg.Backend(network)
}

var errPrepare = errors.New("failed to start")

// configChange is the error of a session that ends because the network has a new config.
type configChange struct {
	config  NetworkConfig
	backend Backend
}

func (c *configChange) Error() string { return "network config has changed" }

// runBackend stays in the network with one backend. It returns a configChange if the network has a
// new config.
func (n *Network) runBackend(ctx context.Context, cfg NetworkConfig, backend Backend, previous netip.Prefix) error {
	defer func() { _ = backend.Close() }() // only goroutines end
	pub, err := backend.Prepare(ctx)
	if err != nil {
		return fmt.Errorf("backend %q %w: %w", cfg.BackendType, errPrepare, err)
	}
	if !n.attributes(pub).PublicIP.IsValid() {
		return errors.New("overlay: PublicIP is missing")
	}
	for {
		s := &session{Network: n, network: cfg, backend: backend, attrs: n.attributes(pub), peers: newPeers(cfg.Network, n.log)}
		err := s.join(ctx, previous)
		if err == nil {
			err = s.stay(ctx)
		}
		if errors.Is(context.Cause(ctx), ErrLeave) {
			return s.leave(ctx)
		}
		changed, isChange := errors.AsType[*configChange](err)
		if isChange && !changed.config.sameBackend(cfg) {
			if err := backend.Remove(); err != nil {
				n.log.Warn("couldn't remove the devices and routes of the old config", "err", err)
			}
		}
		isClone := errors.Is(err, errClone)
		mayMove := isClone || errors.Is(err, ErrLeaseLost) && n.cfg.Move
		if !mayMove {
			return err
		}
		n.log.Error("moving to another subnet", "err", err)
		if isClone {
			if pub, err = leaveOriginal(ctx, backend); err != nil {
				return fmt.Errorf("backend %q: %w", cfg.BackendType, err)
			}
		}
		previous = netip.Prefix{}
	}
}

// attributes returns the content of the lease of this host.
func (n *Network) attributes(pub Publication) Attributes {
	if !pub.PublicIP.IsValid() {
		pub.PublicIP = n.cfg.PublicIP
	}
	return Attributes{PublicIP: pub.PublicIP, PublicIPv6: pub.PublicIPv6, MachineID: n.cfg.MachineID, BackendType: pub.BackendType, BackendData: pub.BackendData}
}

// previousSubnet returns the subnet of the previous run, or the zero Prefix.
func (n *Network) previousSubnet() netip.Prefix {
	for _, path := range []string{n.cfg.SubnetFile, n.cfg.StateFile} {
		data, err := os.ReadFile(path)
		if path == "" || errors.Is(err, os.ErrNotExist) {
			continue
		}
		var env subnetenv.File
		if err == nil {
			env, err = subnetenv.Parse(data)
		}
		if err == nil {
			return env.Subnet
		}
		n.log.Warn("ignoring invalid subnet file", "file", path, "err", err)
	}
	return netip.Prefix{}
}

// set changes the status. It calls Notify if the new status differs from the old one.
func (n *Network) set(change func(*Status)) {
	n.mu.Lock()
	before := n.status
	change(&n.status)
	after := n.status
	n.mu.Unlock()
	if n.cfg.Notify != nil && !after.equal(before) {
		n.cfg.Notify(after)
	}
}

// warnAbout publishes the warning of a config, and logs it once.
func (n *Network) warnAbout(c NetworkConfig) {
	if c.warning != "" && c.warning != n.Status().ConfigWarning {
		n.log.Warn("ignoring parts of the network config", "key", n.registry.configKey(), "reason", c.warning)
	}
	n.set(func(st *Status) { st.ConfigWarning = c.warning })
}

// session is the time during which a Network has one subnet. The goroutine of Run owns
// all fields.
type session struct {
	*Network
	network NetworkConfig
	backend Backend
	attrs   Attributes // of this host

	lease    Lease     // the lease as this host last wrote or accepted it
	acquired time.Time // when the host got the lease

	// stored is the lease as this host last read it from the store, or zero if it was
	// removed. If another program has changed the lease, stored differs from the field
	// lease until restore has run.
	stored       Lease
	restored     time.Time   // when restore last overwrote a change by an operator or a program without machine id
	conflict     time.Time   // when restore last overwrote a lease of another machine with the same public IP
	restoreTimer *time.Timer // runs restore again
	restoreError lastError
	renewTimer   *time.Timer // runs renew
	renewError   lastError

	peers        *peers      // empty until the first update
	syncTimer    *time.Timer // runs refresh
	syncAt       time.Time   // when syncTimer ends; zero if it is stopped
	backendError lastError
	env          subnetenv.File // the last content of the subnet files
	nearlyFull   bool           // a warning was logged
}

// join acquires a lease.
func (s *session) join(ctx context.Context, previous netip.Prefix) error {
	s.set(func(st *Status) { *st = Status{Phase: PhaseAcquire, ConfigWarning: st.ConfigWarning} })
	if err := s.acquire(ctx, previous); err != nil {
		return err
	}
	s.log.Info("lease acquired", "subnet", s.lease.Subnet, "until", s.lease.Expiration)
	return nil
}

// acquire acquires a lease. It retries while the store is unavailable.
func (s *session) acquire(ctx context.Context, previous netip.Prefix) error {
	var failure lastError
	for {
		l, err := s.registry.Acquire(ctx, s.network, s.attrs, previous)
		switch {
		case err == nil:
			s.lease, s.stored, s.acquired = l, l, time.Now()
			s.peers.own = l
			return nil
		case errors.Is(err, ErrOutOfSubnets), errors.Is(err, ErrMaxRetries):
			return err
		case ctx.Err() != nil:
			return ctx.Err()
		case failure.isNew(err):
			s.log.Warn("couldn't acquire a lease", "err", err)
		}
		if err := wait.Sleep(ctx, s.registry.retryPause()); err != nil {
			return err
		}
	}
}

// stay keeps the lease and the peers up to date. It returns when ctx ends, or when this
// host must give up the lease.
func (s *session) stay(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()

	configs := make(chan NetworkConfig)
	watcher.Go(func() {
		for c := range s.registry.watchConfig(ctx) {
			select {
			case configs <- c:
			case <-ctx.Done():
				return
			}
		}
	})
	updates := make(chan update)
	watcher.Go(func() {
		for u := range s.registry.watch(ctx) {
			select {
			case updates <- u:
			case <-ctx.Done():
				return
			}
		}
	})
	for _, timer := range []**time.Timer{&s.restoreTimer, &s.renewTimer, &s.syncTimer} {
		*timer = time.NewTimer(time.Hour)
		(*timer).Stop()
		defer (*timer).Stop()
	}
	s.scheduleRenewal(s.cfg.TTL)

	// The backend must not sync before the leases are known, because it would remove all peers.
	var changed <-chan struct{}
	for {
		var err error
		select {
		case u := <-updates:
			changed = s.backend.Changed()
			err = s.updatePeers(ctx, u)
			if err == nil && s.observe(u) {
				err = s.restore(ctx)
			}
		case c := <-configs:
			s.warnAbout(c)
			err = s.changeConfig(c)
		case <-s.renewTimer.C:
			s.renew(ctx)
		case <-s.restoreTimer.C:
			err = s.restore(ctx)
		case <-s.syncTimer.C:
			err = s.refresh(ctx)
		case <-changed:
			s.refreshWithin(syncDelay)
		case <-ctx.Done():
			return ctx.Err()
		}
		if err != nil {
			return err
		}
	}
}

// leave removes everything that the session has created. ctx has ended.
func (s *session) leave(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	err := errors.Join(s.backend.Remove(), atomicfile.Remove(s.cfg.SubnetFile), atomicfile.Remove(s.cfg.StateFile))
	if !s.lease.Reservation() {
		// If this fails, the lease expires.
		_, _ = s.cfg.Store.CompareAndDelete(ctx, s.lease.key, kv.Condition{PrevIndex: s.lease.index})
	}
	return err
}

// changeConfig returns a configChange if the config is new and its backend accepts it.
func (s *session) changeConfig(c NetworkConfig) error {
	if c.equal(s.rejected) {
		return nil
	}
	if s.rejected = (NetworkConfig{}); c.equal(s.network) {
		return nil
	}
	backend, err := s.newBackend(c)
	if err != nil {
		s.log.Error("ignoring the new network config", "backend", c.BackendType, "err", err)
		return nil
	}
	return &configChange{config: c, backend: backend}
}

// updatePeers syncs the backend if peers were added, changed or removed.
func (s *session) updatePeers(ctx context.Context, u update) error {
	add, remove := s.peers.update(u)
	s.checkSpace()
	if s.Status().Synced {
		for _, l := range remove {
			s.log.Info("peer removed", "subnet", l.Subnet, "peer", l.Attributes.PublicIP)
		}
		for _, l := range add {
			s.log.Info("peer added", "subnet", l.Subnet, "peer", l.Attributes.PublicIP)
		}
		if len(add)+len(remove) == 0 {
			return nil
		}
	}
	return s.sync(ctx)
}

// checkSpace warns before the network runs out of subnets.
func (s *session) checkSpace() {
	taken, all := len(s.peers.taken), s.network.count()
	if full := taken*10 > all*8; full != s.nearlyFull {
		s.nearlyFull = full
		if full {
			s.log.Warn("network is running out of subnets", "leases", taken, "subnets", all)
		}
	}
	s.set(func(st *Status) { st.Taken, st.Subnets = taken, all })
}

// refreshWithin makes sure that refresh runs after d or earlier.
func (s *session) refreshWithin(d time.Duration) {
	if at := time.Now().Add(d); s.syncAt.IsZero() || at.Before(s.syncAt) {
		s.syncAt = at
		s.syncTimer.Reset(d)
	}
}

// refresh publishes the data of this host again if it has changed, and syncs the backend.
func (s *session) refresh(ctx context.Context) error {
	s.syncAt = time.Time{}
	pub, err := s.backend.Prepare(ctx)
	if err != nil {
		s.backendFailed(err)
		return nil
	}
	if attrs := s.attributes(pub); !attrs.equal(s.attrs) {
		s.log.Info("address or device of this host has changed, updating the lease", "subnet", s.lease.Subnet, "ip", attrs.PublicIP)
		s.attrs = attrs
		s.renew(ctx)
	}
	return s.sync(ctx)
}

// sync passes the leases to the backend, and writes the subnet files if their content has changed.
// It returns an error only if it cannot write the files.
func (s *session) sync(ctx context.Context) error {
	mtu, err := s.backend.Sync(ctx, s.lease, s.peers.leases)
	if err != nil {
		s.backendFailed(err)
	} else {
		s.refreshWithin(wait.UntilBeat(syncInterval))
		s.set(func(st *Status) { st.LastSync, st.BackendError = time.Now(), "" })
		if s.backendError.reset() {
			s.log.Info("backend recovered", "backend", s.network.BackendType)
		}
	}
	if mtu == 0 {
		return nil
	}
	if err := s.writeFiles(mtu); err != nil {
		return fmt.Errorf("write subnet file: %w", err)
	}
	if err == nil && !s.Status().Synced {
		s.log.Info("peers configured", "peers", len(s.peers.leases))
	}
	s.set(func(st *Status) {
		if st.Phase == PhaseAcquire {
			st.Phase, st.Lease = PhaseHeld, s.lease
		}
		st.MTU, st.Peers, st.Synced = mtu, len(s.peers.leases), st.Synced || err == nil
	})
	return nil
}

// writeFiles writes the subnet files if their content has changed.
func (s *session) writeFiles(mtu int) error {
	env := subnetenv.File{Network: s.network.Network, Subnet: s.lease.Subnet, MTU: mtu, IPMasq: s.cfg.IPMasq}
	if subnets := s.network.SubnetsOf(s.lease); len(subnets) > 1 {
		env.IPv6Network, env.IPv6Subnet = s.network.IPv6Network, subnets[1]
	}
	if env == s.env {
		return nil
	}
	if err := writeFile(s.cfg.SubnetFile, env.String()); err != nil {
		return err
	}
	if s.cfg.StateFile != "" {
		if err := writeFile(s.cfg.StateFile, env.String()); err != nil {
			s.log.Warn("failed to save the subnet for the next boot", "err", err)
		}
	}
	s.env = env
	return nil
}

func (s *session) backendFailed(err error) {
	if s.backendError.isNew(err) {
		s.log.Error("backend failed, retrying", "backend", s.network.BackendType, "err", err)
	}
	s.set(func(st *Status) { st.BackendError = err.Error() })
	s.refreshWithin(syncRetry)
}

// observe copies the lease of this host from an update to s.stored. It reports whether
// another program has changed the lease of this host since the host last wrote it.
func (s *session) observe(u update) bool {
	i := slices.IndexFunc(u.Leases, func(l Lease) bool { return l.Subnet == s.lease.Subnet })
	switch {
	case u.index <= s.lease.index: // older than the last write
		return false
	case i >= 0 && u.Leases[i].index == s.lease.index:
		return false
	case i >= 0:
		s.stored = u.Leases[i]
	case u.Removed == s.lease.Subnet, u.Reset:
		s.stored = Lease{}
	default:
		return false
	}
	return true
}

// renew extends the lease before it expires.
func (s *session) renew(ctx context.Context) {
	l, err := s.registry.Renew(ctx, s.lease, s.attrs)
	switch {
	case err == nil:
		if s.renewError.reset() {
			s.log.Info("lease renewal recovered", "subnet", l.Subnet, "until", l.Expiration)
		}
		s.setLease(l)
		s.scheduleRenewal(s.cfg.TTL)
		return
	case errors.Is(err, ErrLeaseLost):
		s.reread(ctx)
	case s.renewError.isNew(err):
		s.log.Warn("couldn't renew the lease", "subnet", s.lease.Subnet, "err", err)
	}
	if s.lease.Attributes.equal(s.attrs) {
		s.renewTimer.Reset(renewRetry)
	} else { // other hosts cannot reach this host until they know its new attributes
		s.renewTimer.Reset(s.registry.retryPause())
	}
}

// restore reacts to a change of the lease by another program:
//
//   - If the lease was removed, restore creates it again.
//   - If the lease still has the right attributes, restore accepts it with its new TTL.
//   - If an operator or a program without machine id has overwritten the lease, restore
//     writes it again, at most once per restoreInterval.
//   - If another machine with the same public IP has taken the lease, restore writes it
//     again or returns ErrAddressInUse; see mustYield.
//   - If a host with the same machine id has taken the lease, one of the two is a clone. The host that
//     had the lease first writes it again, and the other gets errClone.
//   - If another host has taken the lease, restore returns ErrLeaseLost.
//
// An error means that this host has given up the lease. restore retries all other failures.
func (s *session) restore(ctx context.Context) error {
	subnet := s.lease.Subnet
	var l Lease
	var err error
	switch found := s.stored.Attributes; {
	case !s.stored.Subnet.IsValid():
		if s.Status().Phase != PhaseLost {
			s.log.Warn("lease was removed, creating it again", "subnet", subnet)
		}
		s.set(func(st *Status) { st.Phase = PhaseLost })
		l, err = s.registry.create(ctx, subnet, s.attrs)
	case found.equal(s.attrs):
		s.setLease(s.stored)
		s.scheduleRenewal(time.Until(s.stored.Expiration))
		return nil
	case !found.valid() || found.sameHost(s.attrs):
		if pause := restoreInterval - time.Since(s.restored); pause > 0 && !s.restored.IsZero() {
			s.log.Warn("lease was overwritten again, restoring it later", "subnet", subnet, "pause", pause)
			s.restoreTimer.Reset(pause)
			return nil
		}
		s.restored = time.Now()
		s.log.Info("lease was overwritten, restoring it", "subnet", subnet)
		l, err = s.registry.Renew(ctx, s.stored, s.attrs)
	case found.PublicIP == s.attrs.PublicIP:
		inUse := fmt.Errorf("subnet %s: %w: %s and %s", subnet, ErrAddressInUse, found.host(), s.attrs.host())
		if s.mustYield() {
			return inUse
		}
		s.conflict = time.Now()
		s.log.Error("restoring the lease", "err", inUse)
		l, err = s.registry.Renew(ctx, s.stored, s.attrs)
	case found.MachineID != "" && found.MachineID == s.attrs.MachineID:
		if found.PublicIP == s.lease.movedFrom || s.hasRecentConflict() {
			return fmt.Errorf("subnet %s belongs to %s: %w", subnet, found.host(), errClone)
		}
		s.conflict = time.Now()
		s.log.Warn("a clone of this machine has taken the lease, restoring it", "subnet", subnet, "clone", found.PublicIP)
		l, err = s.registry.Renew(ctx, s.stored, s.attrs)
	default:
		return fmt.Errorf("subnet %s belongs to %s now: %w", subnet, found.host(), ErrLeaseLost)
	}
	switch {
	case err == nil:
		s.setLease(l)
		s.scheduleRenewal(s.cfg.TTL)
	case errors.Is(err, ErrLeaseLost), errors.Is(err, kv.ErrKeyExists):
		s.reread(ctx)
	default:
		s.restoreFailed(err)
	}
	return nil
}

// mustYield reports whether this host must give up its lease to another machine with the
// same public IP. This is so in two cases:
//   - This host took over the lease of the other machine within the last takeoverGrace.
//   - This host has restored the lease within the last conflictWindow, and the other
//     machine has taken it again.
func (s *session) mustYield() bool {
	return s.lease.takenOver && time.Since(s.acquired) < takeoverGrace || s.hasRecentConflict()
}

func (s *session) hasRecentConflict() bool {
	return !s.conflict.IsZero() && time.Since(s.conflict) < conflictWindow
}

// errClone means that this host has started from the disk of one that still runs.
var errClone = errors.New("this host is a clone of it")

// leaveOriginal gives a clone its own identity in the backend, such as a key, and returns the new publication.
func leaveOriginal(ctx context.Context, backend Backend) (Publication, error) {
	if b, ok := backend.(interface{ RenewIdentity() error }); ok {
		if err := b.RenewIdentity(); err != nil {
			return Publication{}, err
		}
	}
	return backend.Prepare(ctx)
}

// reread reads the lease after a write failed because the lease had changed.
func (s *session) reread(ctx context.Context) {
	leases, index, err := s.registry.Leases(ctx)
	if err != nil {
		s.restoreFailed(err)
		return
	}
	if s.observe(update{Reset: true, Leases: leases, index: index}) {
		// Run restore from the loop. If two hosts keep overwriting each other, the
		// loop must still handle other events.
		s.restoreTimer.Reset(0)
	}
}

func (s *session) restoreFailed(err error) {
	if s.restoreError.isNew(err) {
		s.log.Warn("couldn't restore the lease", "subnet", s.lease.Subnet, "err", err)
	}
	s.restoreTimer.Reset(s.registry.retryPause())
}

// setLease records that the store has the lease l, with the attributes of this host.
func (s *session) setLease(l Lease) {
	l.takenOver = s.lease.takenOver
	l.movedFrom = s.lease.movedFrom
	s.lease, s.stored, s.peers.own = l, l, l
	s.restoreTimer.Stop()
	s.restoreError.reset()
	s.set(func(st *Status) { st.Phase, st.Lease = PhaseHeld, l })
}

// scheduleRenewal sets the timer for a lease that expires after ttl.
func (s *session) scheduleRenewal(ttl time.Duration) {
	s.renewTimer.Stop()
	if !s.lease.Reservation() {
		s.renewTimer.Reset(max(ttl-s.cfg.RenewMargin, 0))
	}
}

// writeFile replaces a file atomically. It creates missing directories.
func writeFile(path, text string) error {
	return atomicfile.Write(path, strings.NewReader(text), atomicfile.Options{Mode: 0o644, DirMode: 0o755, Temp: "." + filepath.Base(path)})
}
