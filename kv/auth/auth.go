package auth

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
)

// reserved is the directory in which the server keeps its own data. stateKey contains the users
// and roles.
const (
	reserved = "/_strake"
	stateKey = reserved + "/auth"
)

// Reserved reports whether a key contains data of the server itself, which no client may access.
// The key must be clean.
func Reserved(key string) bool { return kv.Below(key, reserved) }

// Errors of CheckKey and CheckAdmin.
var (
	// ErrDenied: the user has no permission, or the password is wrong.
	ErrDenied = errors.New("insufficient credentials")
	// ErrBusy: too many password checks are running. Retry later.
	ErrBusy = errors.New("too many passwords are being checked")
)

// Error says why a request to read or change a user or role was refused. The request has changed
// nothing.
type Error struct {
	Kind Kind
	// Message is the message of etcd 3.4 without the prefix "auth: ".
	Message string
}

// Kind is the reason of an Error.
type Kind string

// The kinds of errors.
const (
	Invalid   Kind = "invalid"   // the request is incomplete or changes nothing
	Forbidden Kind = "forbidden" // not allowed for this user or role, or while auth is enabled
	NotFound  Kind = "not found"
	Conflict  Kind = "conflict" // with an existing user, role or setting
)

// Error returns the message as in the v2 API.
func (e *Error) Error() string { return "auth: " + e.Message }

// Config configures an Authority. Store is required.
type Config struct {
	// Store contains the users and roles, and the keys that they protect.
	Store kv.Store
	// Cost is the bcrypt cost for new passwords. Default: 10, as in etcd. Tests can use 4.
	Cost int
	// Logger receives errors of the store. Default: no logging.
	Logger *slog.Logger
}

// Authority checks requests against the users and roles of one store. It is safe for concurrent
// use.
//
//	store --watch--> follow --------+
//	changes: read, compare and swap +--> current --> CheckKey, CheckAdmin
type Authority struct {
	door
	cfg       Config
	passwords *passwords

	mu      sync.Mutex // held while replacing current
	current atomic.Pointer[version]

	stop   context.CancelFunc
	loaded chan struct{} // nil if Open has read the state; else closed when followLater has
	done   chan struct{} // closed when follow has returned
}

// version is a state and the store index at which it was written.
type version struct {
	*state
	index uint64
}

// plumbing has the methods of an Authority that only kv/rpc calls.
type plumbing struct{ *Authority }

type door = friend.Door[plumbing]

// maxWaitingChecks is the number of requests that may wait for a password check.
const maxWaitingChecks = 64

// Open reads the users and roles and starts to watch them. The Authority continues to work after
// ctx has ended. Close it when you no longer need it.
func Open(ctx context.Context, cfg Config) (*Authority, error) {
	cfg.Cost = cmp.Or(cfg.Cost, bcryptCost)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	a := &Authority{
		cfg:       cfg,
		passwords: newPasswords(cfg.Cost, max(1, runtime.GOMAXPROCS(0)/2), maxWaitingChecks),
		done:      make(chan struct{}),
	}
	a.door = friend.NewDoor(plumbing{a})
	a.current.Store(&version{state: &state{}})
	watching, stop := context.WithCancel(context.Background())
	a.stop = stop
	if caughtUp, isBehind := behind(cfg.Store); isBehind {
		a.loaded = make(chan struct{})
		go a.followLater(watching, caughtUp)
		return a, nil
	}
	watch, err := a.load(ctx, watching)
	if err != nil {
		stop()
		return nil, fmt.Errorf("open users and roles: %w", err)
	}
	go a.follow(watching, watch)
	return a, nil
}

// behind reports whether a store is a new member that has not caught up with its cluster.
func behind(store kv.Store) (caughtUp <-chan struct{}, isBehind bool) {
	member, ok := store.(interface{ CaughtUp() <-chan struct{} })
	if !ok {
		return nil, false
	}
	select {
	case <-member.CaughtUp():
		return nil, false
	default:
		return member.CaughtUp(), true
	}
}

// followLater reads the users and roles when the member has them, and then follows their changes.
func (a *Authority) followLater(ctx context.Context, caughtUp <-chan struct{}) {
	var watch *kv.Watch
	select {
	case <-ctx.Done():
	case <-caughtUp:
		watch = a.reload(ctx)
	}
	if watch == nil {
		close(a.done)
		return
	}
	close(a.loaded)
	a.follow(ctx, watch)
}

// Ready waits until the Authority knows the users and roles. It knows them from Open on, unless the store is a
// new member that has not caught up. CheckKey and CheckAdmin wait by themselves; Enabled is false meanwhile.
func (a *Authority) Ready(ctx context.Context) error {
	if a.loaded == nil {
		return nil
	}
	select {
	case <-a.loaded:
		return nil
	default:
	}
	select {
	case <-a.loaded:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Close stops watching for changes of users and roles. Permission checks still work, with the
// last known users and roles.
func (a *Authority) Close() {
	a.stop()
	<-a.done
}

// Credentials describe the sender of a request.
type Credentials struct {
	// Given is set if the request has an Authorization header, even an invalid one. Such a
	// request never gets the permissions of a guest.
	Given bool
	// Name and Password come from the Authorization header. They are empty if the header is
	// invalid.
	Name, Password string
	// CommonName is the common name of the verified client certificate. If Given is false, it is
	// used as the name of the user. Leave it empty if certificates do not identify users.
	CommonName string
}

// Access describes the operation of a request.
type Access struct {
	// Key is the key as it was requested. Do not clean it: permissions distinguish "/a/" from
	// "/a". The key of the root may be "/" or empty.
	Key       string
	Write     bool
	Recursive bool
}

// CheckKey returns nil if the operation is allowed. Otherwise it returns ErrDenied, ErrBusy
// or the context's error.
func (a *Authority) CheckKey(ctx context.Context, cred Credentials, access Access) error {
	if err := a.Ready(ctx); err != nil {
		return err
	}
	s := a.current.Load().state
	if !s.enabled {
		return nil
	}
	name, ok, err := a.authenticate(ctx, s, cred)
	switch {
	case err != nil:
		return err
	case ok:
		user, _ := s.account(name)
		if s.allows(user.Roles, access) {
			return nil
		}
	case !cred.Given:
		// For compatibility with etcd 3.4, check a guest's recursive request like a
		// non-recursive one.
		access.Recursive = false
		if s.allows([]string{GuestRole}, access) {
			return nil
		}
	}
	return ErrDenied
}

// CheckAdmin returns nil if the sender may change users, roles and members. Its errors are
// those of CheckKey.
func (a *Authority) CheckAdmin(ctx context.Context, cred Credentials) error {
	if err := a.Ready(ctx); err != nil {
		return err
	}
	s := a.current.Load().state
	if !s.enabled {
		return nil
	}
	name, ok, err := a.authenticate(ctx, s, cred)
	if err != nil {
		return err
	}
	if user, _ := s.account(name); ok && slices.Contains(user.Roles, RootRole) {
		return nil
	}
	return ErrDenied
}

// AdminStamp reports whether a user has the role root. The stamp changes with the user's password, and
// reveals nothing about it. Sign it into a token, so that the token ends with the password.
func (a plumbing) AdminStamp(name string) (stamp string, isAdmin bool) {
	user, ok := a.current.Load().account(name)
	return fmt.Sprintf("%x", sha256.Sum256([]byte(user.Hash))), ok && slices.Contains(user.Roles, RootRole)
}

// authenticate returns the name of the user. ok is false if the user does not exist or the
// password is wrong.
func (a *Authority) authenticate(ctx context.Context, s *state, cred Credentials) (name string, ok bool, err error) {
	if !cred.Given {
		_, ok = s.users[cred.CommonName]
		return cred.CommonName, ok && cred.CommonName != "", nil
	}
	if cred.Name == "" {
		return "", false, nil
	}
	user, known := s.users[cred.Name]
	if !known {
		user.Hash = a.passwords.dummyHash(cred.Name)
	}
	ok, err = a.passwords.check(ctx, user.Hash, cred.Password)
	return cred.Name, ok, err
}

// Enabled reports whether auth is enabled.
func (a *Authority) Enabled() bool { return a.current.Load().enabled }

// Enable enables auth. The user root must exist. If the role guest does not exist, Enable
// creates it with all permissions.
func (a *Authority) Enable(ctx context.Context) error {
	return a.change(ctx, "enable auth", (*state).withAuthEnabled)
}

// Disable disables auth. Users and roles stay.
func (a *Authority) Disable(ctx context.Context) error {
	return a.change(ctx, "disable auth", (*state).withAuthDisabled)
}

// Users returns all users, ordered by name. The methods Users, User, Roles and Role use
// linearizable reads.
func (a *Authority) Users(ctx context.Context) ([]User, error) {
	s, err := a.latest(ctx)
	if err != nil {
		return nil, fmt.Errorf("list users: %w", err)
	}
	var all []User
	for _, name := range slices.Sorted(maps.Keys(s.users)) {
		u, _ := s.user(name)
		all = append(all, u)
	}
	return all, nil
}

// User returns one user, or an Error with kind NotFound.
func (a *Authority) User(ctx context.Context, name string) (User, error) {
	s, err := a.latest(ctx)
	if err != nil {
		return User{}, fmt.Errorf("get user %s: %w", name, err)
	}
	return s.user(name)
}

// Roles returns all roles, ordered by name, including RootRole.
func (a *Authority) Roles(ctx context.Context) ([]Role, error) {
	s, err := a.latest(ctx)
	if err != nil {
		return nil, fmt.Errorf("list roles: %w", err)
	}
	all := []Role{rootRole}
	for name, p := range s.roles {
		all = append(all, Role{Name: name, Permissions: p})
	}
	slices.SortFunc(all, func(a, b Role) int { return cmp.Compare(a.Name, b.Name) })
	return all, nil
}

// Role returns one role, or an Error with kind NotFound.
func (a *Authority) Role(ctx context.Context, name string) (Role, error) {
	s, err := a.latest(ctx)
	if err != nil {
		return Role{}, fmt.Errorf("get role %s: %w", name, err)
	}
	return s.role(name)
}

// PutUser creates or changes a user. The bool tells the v2 API to respond with status 201
// instead of 200. It is true only for a new user without roles.
func (a *Authority) PutUser(ctx context.Context, c UserChange) (u User, created bool, err error) {
	var hash string
	if c.Password != "" {
		if hash, err = a.passwords.hash(ctx, c.Password); err != nil {
			return User{}, false, fmt.Errorf("put user %s: %w", c.Name, err)
		}
	}
	err = a.change(ctx, "put user "+c.Name, func(s *state) (next *state, err error) {
		next, u, created, err = s.withUser(c, hash)
		return next, err
	})
	return u, created, err
}

// DeleteUser deletes a user.
func (a *Authority) DeleteUser(ctx context.Context, name string) error {
	return a.change(ctx, "delete user "+name, func(s *state) (*state, error) { return s.withoutUser(name) })
}

// PutRole creates or changes a role.
func (a *Authority) PutRole(ctx context.Context, c RoleChange) (r Role, err error) {
	err = a.change(ctx, "put role "+c.Name, func(s *state) (next *state, err error) {
		next, r, err = s.withRole(c)
		return next, err
	})
	return r, err
}

// DeleteRole deletes a role.
func (a *Authority) DeleteRole(ctx context.Context, name string) error {
	return a.change(ctx, "delete role "+name, func(s *state) (*state, error) { return s.withoutRole(name) })
}

// latest returns the state after a linearizable read.
func (a *Authority) latest(ctx context.Context) (*state, error) {
	r, err := a.read(ctx, kv.GetOptions{Quorum: true})
	if err != nil {
		return nil, err
	}
	a.update(r.version)
	return r.state, nil
}

// change modifies the stored users and roles with f, by compare-and-swap. It retries if
// another Authority wrote them concurrently.
func (a *Authority) change(ctx context.Context, what string, f func(*state) (*state, error)) error {
	for {
		old, err := a.read(ctx, kv.GetOptions{Quorum: true})
		if err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
		next, err := f(old.state)
		if err != nil {
			return err
		}
		var ev kv.Event
		if old.exists {
			value := level.KeepUnknownFields(old.state.stored, old.state.encode(), next.encode())
			ev, err = a.cfg.Store.CompareAndSwap(ctx, stateKey, value, kv.Condition{PrevIndex: old.index}, kv.UpdateOptions{})
		} else {
			ev, err = a.cfg.Store.Create(ctx, stateKey, next.encode(), kv.CreateOptions{})
		}
		switch {
		case err == nil:
			a.update(version{next, ev.Index})
			return nil
		case !errors.Is(err, kv.ErrCompareFailed) && !errors.Is(err, kv.ErrKeyExists) && !errors.Is(err, kv.ErrKeyNotFound):
			return fmt.Errorf("%s: %w", what, err)
		}
	}
}

// reading is the result of a read.
type reading struct {
	version
	exists bool
	asOf   uint64 // store index of the read
}

func (a *Authority) read(ctx context.Context, opts kv.GetOptions) (reading, error) {
	ev, err := a.cfg.Store.Get(ctx, stateKey, opts)
	if e, ok := errors.AsType[*kv.Error](err); ok && e.Code == kv.CodeKeyNotFound {
		return reading{version: version{&state{}, e.Index}, asOf: e.Index}, nil
	}
	if err != nil {
		return reading{}, err
	}
	s, err := decodeState(ev.Node.Value)
	return reading{version{s, ev.Node.ModifiedIndex}, true, ev.Index}, err
}

// update sets the current state to v unless the current state is newer.
func (a *Authority) update(v version) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if v.index > a.current.Load().index {
		a.current.Store(&v)
		a.passwords.forget(v.users)
	}
}

// load reads the users and roles and starts a watch for later changes. The first context
// limits the read, the second the watch.
func (a *Authority) load(ctx, watching context.Context) (*kv.Watch, error) {
	r, err := a.read(ctx, kv.GetOptions{})
	if err != nil {
		return nil, err
	}
	a.update(r.version)
	return a.cfg.Store.Watch(watching, stateKey, kv.WatchOptions{From: r.asOf + 1})
}

// follow updates the state after each change until ctx ends. While the store is unavailable, the
// Authority uses the last known state.
func (a *Authority) follow(ctx context.Context, watch *kv.Watch) {
	defer close(a.done)
	for {
		for ev, err := range watch.Events {
			next := &state{}
			removed := ev.Action == kv.ActionDelete || ev.Action == kv.ActionExpire || ev.Action == kv.ActionCompareAndDelete
			if err == nil && !removed {
				next, err = decodeState(ev.Node.Value)
			}
			if err == nil {
				a.update(version{next, ev.Index})
			} else if ctx.Err() == nil {
				a.cfg.Logger.Info("watch of users and roles failed, reading them again", "err", err)
			}
		}
		if watch = a.reload(ctx); watch == nil {
			return
		}
	}
}

const (
	minPause = 10 * time.Millisecond
	maxPause = time.Second
)

// reload calls load until it succeeds. It returns nil when ctx has ended.
func (a *Authority) reload(ctx context.Context) *kv.Watch {
	for pause := minPause; ; pause = min(2*pause, maxPause) {
		watch, err := a.load(ctx, ctx)
		if err == nil {
			return watch
		}
		if ctx.Err() == nil && pause == minPause {
			a.cfg.Logger.Warn("cannot read users and roles, retrying", "err", err)
		}
		if wait.Sleep(ctx, pause) != nil {
			return nil
		}
	}
}
