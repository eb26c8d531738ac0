// Package grant keeps the named grants of a cluster. One key of the store has them all, with only a hash of each token.
package grant

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/config/jointoken"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
)

const (
	key       = "/_cluster/grants"
	maxGrants = 1000
	// readTimeout is the wait for a quorum, after which the last known list counts.
	readTimeout = 2 * time.Second
)

// Grant is an entry of the list. It stays until it is removed.
type Grant struct {
	Name    string
	Role    api.Role
	Created time.Time
	Author  string
	// Hash is the hash of the token.
	Hash string
	// CA is the hash of the cluster's CA. A restore makes a new CA, so a backup cannot bring back a removed grant.
	CA string
}

// List is the list of one cluster. It is safe for concurrent use.
type List struct {
	store kv.Store
	ca    string
	last  atomic.Pointer[version] // owned by Follow
}

// version is the list after one change.
type version struct {
	all      []Grant
	index    uint64
	outdated chan struct{} // closed when there is a later one
}

// New returns the list of the cluster whose CA has the given hash. It does no I/O.
func New(store kv.Store, ca string) *List {
	l := &List{store: store, ca: ca}
	l.last.Store(&version{outdated: make(chan struct{})})
	return l
}

func (l *List) parse(value string) (all []Grant, err error) {
	if value != "" {
		err = json.Unmarshal([]byte(value), &all)
	}
	return slices.DeleteFunc(all, func(g Grant) bool { return g.CA != l.ca }), err
}

// Follow keeps a copy of the list until ctx ends. Admit needs it.
func (l *List) Follow(ctx context.Context) {
	for n, err := range kv.Follow(ctx, l.store, key) {
		if err == nil {
			all, _ := l.parse(n.Value) // a damaged list admits no request
			close(l.last.Swap(&version{all, n.ModifiedIndex, make(chan struct{})}).outdated)
		}
	}
}

// Read returns the grants, and the index of their last change.
func (l *List) Read(ctx context.Context) (_ []Grant, index uint64, err error) {
	ev, err := l.store.Get(ctx, key, kv.GetOptions{Quorum: true})
	if err != nil && !errors.Is(err, kv.ErrKeyNotFound) {
		return nil, 0, fmt.Errorf("read the grants: %w", err)
	}
	all, err := l.parse(ev.Node.Value)
	return all, ev.Node.ModifiedIndex, err
}

func (l *List) update(ctx context.Context, change func([]Grant) ([]Grant, error)) error {
	for {
		all, index, err := l.Read(ctx)
		if err == nil {
			all, err = change(all)
		}
		if err != nil {
			return err
		}
		text, _ := json.Marshal(all) // cannot fail
		if index == 0 {
			_, err = l.store.Create(ctx, key, string(text), kv.CreateOptions{})
		} else {
			_, err = l.store.CompareAndSwap(ctx, key, string(text), kv.Condition{PrevIndex: index}, kv.UpdateOptions{})
		}
		if !errors.Is(err, kv.ErrCompareFailed) && !errors.Is(err, kv.ErrKeyExists) {
			return err
		}
	}
}

// JoinPrefix begins the names of join tokens, which users see in the same list.
const JoinPrefix = "join-"

var validName = regexp.MustCompile(`^[A-Za-z0-9][\w.@-]{0,63}$`)

// Add returns the token of a new grant.
func (l *List) Add(ctx context.Context, name string, role api.Role, author string) (token string, err error) {
	token = jointoken.Grant{CA: l.ca, Secret: jointoken.NewSecret()}.String()
	return token, l.update(ctx, func(all []Grant) ([]Grant, error) {
		switch {
		case !validName.MatchString(name) || strings.HasPrefix(name, JoinPrefix):
			return nil, fmt.Errorf("%q is not a name for a grant: use up to 64 letters, digits and ._@-, and do not begin with %s", name, JoinPrefix)
		case !role.Allows(api.RoleRead):
			return nil, fmt.Errorf("the role %q is not read, operate or admin", role)
		case slices.ContainsFunc(all, func(g Grant) bool { return g.Name == name }):
			return nil, errkind.Conflict(fmt.Errorf("the grant %s exists: remove it first, or choose another name", name))
		case len(all) >= maxGrants:
			return nil, fmt.Errorf("the cluster has %d grants: remove one first", maxGrants)
		}
		return append(all, Grant{name, role, time.Now().UTC(), author, jointoken.Hash([]byte(token)), l.ca}), nil
	})
}

// Remove removes a grant.
func (l *List) Remove(ctx context.Context, name string) error {
	return l.update(ctx, func(all []Grant) ([]Grant, error) {
		i := slices.IndexFunc(all, func(g Grant) bool { return g.Name == name })
		if i < 0 {
			return nil, errkind.NotFound(fmt.Errorf("the grant %s does not exist, see strake grant list", name))
		}
		return slices.Delete(all, i, i+1), nil
	})
}

// Admit implements [api.Gate]. Without a quorum it uses its copy, so that the metrics and the
// page stay available. No change is possible then.
func (l *List) Admit(ctx context.Context, token string) (context.Context, error) {
	if parsed, err := jointoken.ParseGrant(token); err != nil || parsed.CA != l.ca {
		return nil, api.ErrNoGrant
	}
	reading, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	all, index, err := l.Read(reading)
	if last := l.last.Load(); err != nil {
		all, index = last.all, last.index
	}
	hash := jointoken.Hash([]byte(token))
	isThis := func(g Grant) bool { return g.Hash == hash }
	i := slices.IndexFunc(all, isThis)
	if i < 0 && err != nil {
		return nil, err
	} else if i < 0 {
		return nil, api.ErrNoGrant
	}
	ctx, end := context.WithCancelCause(ctx)
	go func() {
		defer end(api.ErrNoGrant)
		for v := l.last.Load(); v.index <= index || slices.ContainsFunc(v.all, isThis); v = l.last.Load() { // the copy may lag
			select {
			case <-ctx.Done():
				return
			case <-v.outdated:
			}
		}
	}()
	return api.WithCaller(ctx, api.Caller{Name: "grant " + all[i].Name, Role: all[i].Role}), nil
}
