package overlay

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
)

var (
	// ErrOutOfSubnets: all subnets of the network are taken. Retry after a lease has
	// expired.
	ErrOutOfSubnets = errors.New("out of subnets")
	// ErrMaxRetries: other hosts were faster to take each subnet that this host tried. A
	// retry is safe.
	ErrMaxRetries = errors.New("max retries reached trying to acquire a subnet")
	// ErrLeaseLost: another host has changed or removed the lease.
	ErrLeaseLost = errors.New("lease lost")
)

const (
	// maxAttempts is how often Acquire reads the leases again after another host has
	// changed them.
	maxAttempts = 10
	// maxCandidates is the number of free subnets from which Acquire picks one at
	// random. With many candidates, hosts that start together rarely pick the same.
	maxCandidates = 100
)

// registry reads and writes the network config and the leases in the store. It is safe
// for concurrent use.
type registry struct {
	store  kv.Store
	prefix string
	ttl    time.Duration
	rand   func(n int) int // returns a random number in [0,n)
	log    *slog.Logger

	mu     sync.Mutex
	warned map[string]uint64 // ModifiedIndex of invalid leases that were logged, by key
}

func (r *registry) configKey() string  { return kv.Join(r.prefix, "config") }
func (r *registry) subnetsKey() string { return kv.Join(r.prefix, "subnets") }

// Config reads the network config. It also returns the store index of the result.
func (r *registry) Config(ctx context.Context) (NetworkConfig, uint64, error) {
	ev, err := r.store.Get(ctx, r.configKey(), kv.GetOptions{Quorum: true})
	if err != nil {
		return NetworkConfig{}, indexOf(err), err
	}
	c, err := ParseConfig([]byte(ev.Node.Value))
	if err != nil {
		err = &configError{key: r.configKey(), err: err}
	}
	return c, ev.Index, err
}

// configError says that the config in the store is invalid.
type configError struct {
	key string
	err error
}

func (e *configError) Error() string { return e.key + ": " + e.err.Error() }
func (e *configError) Unwrap() error { return e.err }

// waitConfig waits until the store has a valid config. It fails only if ctx ends.
func (r *registry) waitConfig(ctx context.Context, report func(reason error)) (NetworkConfig, error) {
	var failure lastError
	var reason error
	for {
		c, index, err := r.Config(ctx)
		if err == nil {
			return c, nil
		}
		if ctx.Err() != nil {
			return NetworkConfig{}, wait.GiveUp(ctx, reason)
		}
		reason = fmt.Errorf("no network config at %s: %w", r.configKey(), err)
		report(reason)
		if failure.isNew(err) {
			r.log.Warn("couldn't fetch network config", "err", err)
		}
		if _, invalid := errors.AsType[*configError](err); invalid || errors.Is(err, kv.ErrKeyNotFound) {
			err = r.waitConfigChange(ctx, index)
		}
		if err != nil && wait.Sleep(ctx, r.retryPause()) != nil {
			return NetworkConfig{}, wait.GiveUp(ctx, reason)
		}
	}
}

// watchConfig yields the config, and then each valid config that replaces it, until ctx ends.
func (r *registry) watchConfig(ctx context.Context) iter.Seq[NetworkConfig] {
	return func(yield func(NetworkConfig) bool) {
		var failure lastError
		for ctx.Err() == nil {
			c, index, err := r.Config(ctx)
			_, invalid := errors.AsType[*configError](err)
			switch {
			case err == nil:
				failure.reset()
				if !yield(c) {
					return
				}
			case invalid && failure.isNew(err):
				r.log.Error("ignoring the new network config", "err", err)
			}
			if err == nil || invalid || errors.Is(err, kv.ErrKeyNotFound) {
				err = r.waitConfigChange(ctx, index)
			}
			if err != nil && wait.Sleep(ctx, r.retryPause()) != nil {
				return
			}
		}
	}
}

// waitConfigChange waits for a change of the config after index.
func (r *registry) waitConfigChange(ctx context.Context, index uint64) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w, err := r.store.Watch(ctx, r.configKey(), kv.WatchOptions{From: index + 1})
	if err == nil {
		for _, err = range w.Events {
			break
		}
	}
	if errors.Is(err, kv.ErrHistoryCleared) {
		return nil // the config may have changed
	}
	return err
}

// Leases reads all leases, ordered by subnet. It also returns the store index of the
// result. It skips keys that are not subnets.
func (r *registry) Leases(ctx context.Context) ([]Lease, uint64, error) {
	ev, err := r.store.Get(ctx, r.subnetsKey(), kv.GetOptions{Recursive: true, Quorum: true})
	if errors.Is(err, kv.ErrKeyNotFound) {
		return nil, indexOf(err), nil
	}
	if err != nil {
		return nil, 0, fmt.Errorf("list leases below %s: %w", r.subnetsKey(), err)
	}
	var leases []Lease
	for _, n := range ev.Node.Nodes {
		if l, ok := r.decode(n); ok {
			leases = append(leases, l)
		}
	}
	slices.SortFunc(leases, func(a, b Lease) int { return a.Subnet.Compare(b.Subnet) })
	return leases, ev.Index, nil
}

// ErrSubnetTaken: another host has a lease of the subnet.
var ErrSubnetTaken = errors.New("subnet is taken")

func openRegistry(store kv.Store, prefix string) *registry {
	return &registry{store: store, prefix: cmp.Or(prefix, DefaultPrefix), log: slog.New(slog.DiscardHandler), warned: map[string]uint64{}}
}

// ReadLeases returns the leases of all hosts, ordered by subnet. An empty prefix means
// DefaultPrefix.
func ReadLeases(ctx context.Context, store kv.Store, prefix string) ([]Lease, error) {
	leases, _, err := openRegistry(store, prefix).Leases(ctx)
	return leases, err
}

// Release removes a lease that ReadLeases has returned, so that the other hosts disconnect its host. If
// the lease has changed since, it fails with kv.ErrCompareFailed or kv.ErrKeyNotFound.
func Release(ctx context.Context, store kv.Store, l Lease) error {
	if _, err := store.CompareAndDelete(ctx, l.key, kv.Condition{PrevIndex: l.index}); err != nil {
		return fmt.Errorf("release %s: %w", l.Subnet, err)
	}
	return nil
}

// Reserve gives a subnet to the host with the given public IP for ever. If the host has a lease of
// the subnet, it keeps it. If another host has the subnet, Reserve fails with ErrSubnetTaken. A host
// takes a new reservation when it starts.
func Reserve(ctx context.Context, store kv.Store, prefix string, subnet netip.Prefix, publicIP netip.Addr) error {
	r := openRegistry(store, prefix)
	cfg, _, err := r.Config(ctx)
	if err != nil {
		return err
	}
	if !cfg.allows(subnet) {
		return fmt.Errorf("reserve %s: the config allows subnets from %s/%d to %s/%[3]d", subnet, cfg.SubnetMin, cfg.SubnetLen, cfg.SubnetMax)
	}
	leases, _, err := r.Leases(ctx)
	if err != nil {
		return err
	}
	attrs := Attributes{PublicIP: publicIP}
	for _, l := range leases {
		switch {
		case !l.Subnet.Overlaps(subnet):
		case l.Subnet == subnet && l.Attributes.PublicIP == publicIP:
			ev, err := store.Get(ctx, l.key, kv.GetOptions{Quorum: true}) // the value may have unknown fields
			if err != nil {
				return err
			}
			_, err = store.CompareAndSwap(ctx, l.key, ev.Node.Value, kv.Condition{PrevIndex: l.index}, kv.UpdateOptions{})
			return err
		default:
			return fmt.Errorf("reserve %s: %w by %s", subnet, ErrSubnetTaken, l.Attributes.host())
		}
	}
	_, err = r.create(ctx, subnet, attrs)
	return err
}

// decode parses a node of the directory subnets. It returns false if the key is not a
// subnet. It logs each invalid node once.
func (r *registry) decode(n kv.Node) (Lease, bool) {
	l, err := decodeLease(n)
	if err != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.warned[n.Key] != n.ModifiedIndex {
			r.warned[n.Key] = n.ModifiedIndex
			r.log.Warn("ignoring lease", "key", n.Key, "err", err)
		}
	}
	return l, l.Subnet.IsValid()
}

// Acquire leases a subnet for the host with the given attributes. It takes the first of
// these that is available:
//
//  1. A lease that the host already has: with its public IP, or with its machine id and
//     the previous subnet. If there are several, a reservation is preferred, then the
//     previous subnet.
//  2. The previous subnet, if it is free.
//  3. A random free subnet.
//
// Acquire removes leases of this host that are outside the range of cfg.
//
// Acquire also takes over a lease with this public IP and another machine id, because the
// machine may have been reinstalled. If another machine with this public IP is still
// running, it takes the lease back; see session.mustYield. A machine also takes it back from its clone.
func (r *registry) Acquire(ctx context.Context, cfg NetworkConfig, attrs Attributes, previous netip.Prefix) (Lease, error) {
	if !attrs.PublicIP.Is4() {
		return Lease{}, fmt.Errorf("acquire subnet: public IP %v is not IPv4", attrs.PublicIP)
	}
	for range maxAttempts {
		l, err := r.tryAcquire(ctx, cfg, attrs, previous.Masked())
		if err == nil {
			return l, nil
		}
		if !errors.Is(err, errConflict) {
			return Lease{}, fmt.Errorf("acquire subnet for %s: %w", attrs.PublicIP, err)
		}
	}
	return Lease{}, fmt.Errorf("acquire subnet for %s: %w", attrs.PublicIP, ErrMaxRetries)
}

// errConflict says that the leases have changed since they were read.
var errConflict = errors.New("another host changed the leases")

// conflict adds errConflict to the error of a write if the leases must be read again:
// because another host has changed them, or because the outcome of the write is unknown.
func conflict(err error) error {
	for _, again := range []error{ErrLeaseLost, kv.ErrKeyExists, kv.ErrCompareFailed, kv.ErrKeyNotFound, kv.ErrOutcomeUnknown} {
		if errors.Is(err, again) {
			return fmt.Errorf("%w: %w", errConflict, err)
		}
	}
	return err
}

// tryAcquire reads the leases once and tries to write one.
func (r *registry) tryAcquire(ctx context.Context, cfg NetworkConfig, attrs Attributes, previous netip.Prefix) (Lease, error) {
	leases, _, err := r.Leases(ctx)
	if err != nil {
		return Lease{}, err
	}
	own, outdated := ownLeases(leases, cfg, attrs, previous)
	for _, l := range outdated {
		r.log.Info("removing a lease outside the range of the config", "subnet", l.Subnet)
		if _, err := r.store.CompareAndDelete(ctx, l.key, kv.Condition{PrevIndex: l.index}); err != nil {
			return Lease{}, conflict(err)
		}
		leases = slices.DeleteFunc(leases, func(o Lease) bool { return o.key == l.key })
	}
	if len(own) > 0 {
		old := own[0].Attributes
		l, err := r.Renew(ctx, own[0], attrs)
		if err != nil {
			return Lease{}, conflict(err)
		}
		if !old.sameHost(attrs) && old.PublicIP == attrs.PublicIP {
			r.log.Warn("took over the lease of another machine with this public IP", "subnet", l.Subnet, "from", old.host(), "by", attrs.host())
			l.takenOver = true
		}
		if old.PublicIP != attrs.PublicIP {
			l.movedFrom = old.PublicIP
		}
		return l, nil
	}
	if previous.IsValid() {
		if cfg.allows(previous) && !overlapsAny(previous, leases) {
			return r.create(ctx, previous, attrs)
		}
		r.log.Info("previous subnet is not available", "subnet", previous)
	}
	free := freeSubnets(cfg, leases)
	if len(free) == 0 {
		return Lease{}, ErrOutOfSubnets
	}
	for len(free) > 0 {
		i := r.rand(len(free))
		l, err := r.create(ctx, free[i], attrs)
		if !errors.Is(err, kv.ErrKeyExists) {
			return l, err
		}
		free = slices.Delete(free, i, i+1) // another host was faster
	}
	return Lease{}, errConflict
}

// ownLeases returns two lists: the leases that the host can renew, in order of preference,
// and the leases of the host that cfg does not allow.
func ownLeases(leases []Lease, cfg NetworkConfig, attrs Attributes, previous netip.Prefix) (own, outdated []Lease) {
	for _, l := range leases {
		same := l.Attributes.sameHost(attrs)
		moved := l.Subnet == previous && attrs.MachineID != "" && l.Attributes.MachineID == attrs.MachineID
		switch {
		case !same && !moved && l.Attributes.PublicIP != attrs.PublicIP:
		case cfg.allows(l.Subnet):
			own = append(own, l)
		case same:
			outdated = append(outdated, l)
		}
	}
	rank := func(l Lease) int {
		switch {
		case !l.Attributes.sameHost(attrs) && l.Attributes.PublicIP == attrs.PublicIP:
			return 3
		case l.Reservation():
			return 0
		case l.Subnet == previous:
			return 1
		}
		return 2
	}
	slices.SortStableFunc(own, func(a, b Lease) int { return cmp.Compare(rank(a), rank(b)) })
	return own, outdated
}

// freeSubnets returns the first free subnets, up to maxCandidates.
func freeSubnets(cfg NetworkConfig, leases []Lease) []netip.Prefix {
	var free []netip.Prefix
	taken := map[netip.Prefix]bool{}
	var others []Lease // leases with another prefix length: rare, but they can overlap several subnets
	for _, l := range leases {
		if l.Subnet.Bits() == cfg.SubnetLen {
			taken[l.Subnet] = true
		} else {
			others = append(others, l)
		}
	}
	for s := range cfg.subnets() {
		if taken[s] || overlapsAny(s, others) {
			continue
		}
		if free = append(free, s); len(free) == maxCandidates {
			break
		}
	}
	return free
}

func overlapsAny(subnet netip.Prefix, leases []Lease) bool {
	return slices.ContainsFunc(leases, func(l Lease) bool { return l.Subnet.Overlaps(subnet) })
}

// create writes a new lease. It fails if the subnet already has a lease.
func (r *registry) create(ctx context.Context, subnet netip.Prefix, attrs Attributes) (Lease, error) {
	value, err := json.Marshal(attrs)
	if err != nil {
		return Lease{}, err
	}
	ev, err := r.store.Create(ctx, kv.Join(r.subnetsKey(), leaseKey(subnet)), string(value), kv.CreateOptions{TTL: r.ttl})
	if err != nil {
		return Lease{}, conflict(err)
	}
	return decodeLease(ev.Node)
}

// Renew extends a lease and writes attrs into it. A reservation has no TTL, so Renew only
// writes it if its attributes differ from attrs. If the lease has changed since it was
// read, Renew fails with ErrLeaseLost.
func (r *registry) Renew(ctx context.Context, l Lease, attrs Attributes) (Lease, error) {
	ttl := r.ttl
	if l.Reservation() {
		if l.Attributes.equal(attrs) {
			return l, nil
		}
		ttl = 0
	}
	value, err := json.Marshal(attrs)
	if err != nil {
		return Lease{}, fmt.Errorf("renew lease %s: %w", l.Subnet, err)
	}
	ev, err := r.store.CompareAndSwap(ctx, l.key, string(value), kv.Condition{PrevIndex: l.index}, kv.UpdateOptions{TTL: ttl})
	if errors.Is(err, kv.ErrCompareFailed) || errors.Is(err, kv.ErrKeyNotFound) {
		err = fmt.Errorf("%w: %w", ErrLeaseLost, err)
	}
	if err != nil {
		return Lease{}, fmt.Errorf("renew lease %s: %w", l.Subnet, err)
	}
	return decodeLease(ev.Node)
}

// update is an item that registry.watch yields: either all leases, or one change.
type update struct {
	// Reset is true if Leases contains all leases.
	Reset bool
	// Leases has all leases if Reset is true. Otherwise it has the new or changed lease.
	Leases []Lease
	// Removed is the subnet of a lease that was deleted or has expired, or zero.
	Removed netip.Prefix

	index uint64 // store index of the change, or of the state after a Reset
}

// watch yields all leases, and then each change, until ctx ends. If the store fails or
// the history is cleared, it retries and yields all leases again.
func (r *registry) watch(ctx context.Context) iter.Seq[update] {
	return func(yield func(update) bool) {
		var failure lastError
		for ctx.Err() == nil {
			leases, index, err := r.Leases(ctx)
			if err == nil {
				failure.reset()
				if !yield(update{Reset: true, Leases: leases, index: index}) {
					return
				}
				err = r.follow(ctx, index+1, yield)
			}
			switch {
			case errors.Is(err, errStopped), ctx.Err() != nil:
				return
			case errors.Is(err, errDirRemoved):
				continue
			case errors.Is(err, kv.ErrHistoryCleared):
				r.log.Info("history of leases was cleared, reading all leases")
			case failure.isNew(err):
				r.log.Warn("couldn't read the leases", "err", err)
			}
			if wait.Sleep(ctx, r.retryPause()) != nil {
				return
			}
		}
	}
}

var (
	errStopped    = errors.New("the caller has stopped")
	errDirRemoved = errors.New("the directory of the leases was removed")
)

// follow yields all changes from the given index on. It reconnects after a failure. It
// returns an error if it cannot continue without missing changes.
func (r *registry) follow(ctx context.Context, from uint64, yield func(update) bool) error {
	var failure lastError
	for {
		w, err := r.store.Watch(ctx, r.subnetsKey(), kv.WatchOptions{Recursive: true, From: from})
		if err == nil {
			if failure.reset() {
				r.log.Info("watch of leases recovered")
			}
			from, err = r.deliver(w, from, yield)
		}
		for _, final := range []error{errStopped, errDirRemoved, kv.ErrHistoryCleared} {
			if errors.Is(err, final) {
				return err
			}
		}
		if err != nil && ctx.Err() == nil && !failure.reported() && failure.isNew(err) {
			r.log.Info("watch of leases failed, retrying", "err", err)
		}
		if err := wait.Sleep(ctx, r.retryPause()); err != nil {
			return err
		}
	}
}

// deliver yields the events of one watch. It returns the index at which the next watch
// must start.
func (r *registry) deliver(w *kv.Watch, from uint64, yield func(update) bool) (uint64, error) {
	for ev, err := range w.Events {
		if e, ok := errors.AsType[*kv.WatchError](err); ok {
			return e.Resume, err
		}
		if err != nil {
			return from, err
		}
		from = ev.Index + 1
		if kv.Parent(ev.Node.Key) != r.subnetsKey() {
			return from, errDirRemoved
		}
		u := update{index: ev.Index}
		ok := false
		switch ev.Action {
		case kv.ActionDelete, kv.ActionExpire, kv.ActionCompareAndDelete:
			u.Removed, err = parseLeaseKey(kv.Base(ev.Node.Key))
			ok = err == nil
		default:
			u.Leases = make([]Lease, 1)
			u.Leases[0], ok = r.decode(ev.Node)
		}
		if ok && !yield(u) {
			return from, errStopped
		}
	}
	return from, nil
}

// indexOf returns the store index of an error, or 0.
func indexOf(err error) uint64 {
	if e, ok := errors.AsType[*kv.Error](err); ok {
		return e.Index
	}
	return 0
}

// retryPause returns the time until the next attempt to reach the store: one second on
// average. It is random, so that hosts do not send their requests at the same moment
// after an outage. It does not grow, because a host must join soon after the store is
// back, for instance after a power failure.
func (r *registry) retryPause() time.Duration {
	return time.Second/2 + time.Duration(r.rand(int(time.Second)))
}

// lastError remembers the last error of a repeated operation, so that each error is
// logged once and not at every retry.
type lastError struct{ text string }

// isNew reports whether err differs from the last error.
func (e *lastError) isNew(err error) bool {
	old := e.text
	e.text = err.Error()
	return e.text != old
}

func (e *lastError) reported() bool { return e.text != "" }

// reset forgets the last error after a success. It reports whether there was an error.
func (e *lastError) reset() bool {
	failed := e.reported()
	e.text = ""
	return failed
}
