package auth

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// Special users and roles.
const (
	// RootUser always has RootRole. Auth can be enabled only if this user exists.
	RootUser = "root"
	// RootRole permits everything. It cannot be changed.
	RootRole = "root"
	// GuestRole is the role of requests without credentials.
	GuestRole = "guest"
)

// User is a user in the JSON format of the v2 API.
type User struct {
	Name string `json:"user"`
	// Roles are the names of the user's roles. The roles need not exist.
	Roles []string `json:"roles"`
}

// UserChange creates or changes a user.
//
// With Grant or Revoke it changes the roles of an existing user. With Roles it creates a user.
// With only a Password it creates a user, or changes the password of an existing one.
type UserChange struct {
	Name     string   `json:"user"`
	Password string   `json:"password"`
	Roles    []string `json:"roles"`
	Grant    []string `json:"grant"`
	Revoke   []string `json:"revoke"`
}

// Role is a named set of permissions.
type Role struct {
	Name        string      `json:"role"`
	Permissions Permissions `json:"permissions"`
}

// Permissions contains the permissions for keys. The v2 API has no other permissions.
type Permissions struct {
	KV KeyPatterns `json:"kv"`
}

// KeyPatterns are the keys that a role may read and write. A pattern that ends with "*" is a
// prefix. Any other pattern is one key.
type KeyPatterns struct {
	Read  []string `json:"read"`
	Write []string `json:"write"`
}

func (p *Permissions) empty() bool {
	return p == nil || len(p.KV.Read) == 0 && len(p.KV.Write) == 0
}

// RoleChange creates a role. With Grant or Revoke it changes the permissions of an existing one.
type RoleChange struct {
	Role
	Grant  *Permissions `json:"grant,omitempty"`
	Revoke *Permissions `json:"revoke,omitempty"`
}

// Updates reports whether the change is for an existing role.
func (c *RoleChange) Updates() bool { return !c.Grant.empty() || !c.Revoke.empty() }

// Contradicts reports whether the change has both Permissions and Grant or Revoke. Permissions are
// for a new role, Grant and Revoke are for an existing role.
func (c *RoleChange) Contradicts() bool { return c.Updates() && !c.Permissions.empty() }

// updates reports whether the change grants or revokes roles of an existing user.
func (c *UserChange) updates() bool { return len(c.Grant) > 0 || len(c.Revoke) > 0 }

// Contradicts reports whether the change has both Roles and Grant or Revoke. Roles are for a new
// user, Grant and Revoke are for an existing user.
func (c *UserChange) Contradicts() bool { return c.updates() && len(c.Roles) > 0 }

var rootRole = Role{Name: RootRole, Permissions: everything}

// everything grants read and write access to all keys. Its pattern "/*" matches the root key
// "/", but not the root's other spelling, "".
var everything = Permissions{KeyPatterns{Read: []string{"/*"}, Write: []string{"/*"}}}

// updated returns the permissions after a change. Revoking a missing pattern has no effect.
func (p Permissions) updated(c RoleChange) (Permissions, error) {
	var grant, revoke KeyPatterns
	if c.Grant != nil {
		grant = c.Grant.KV
	}
	if c.Revoke != nil {
		revoke = c.Revoke.KV
	}
	read, err := changePatterns("read", p.KV.Read, grant.Read, revoke.Read)
	if err != nil {
		return p, err
	}
	write, err := changePatterns("write", p.KV.Write, grant.Write, revoke.Write)
	if err != nil {
		return p, err
	}
	return Permissions{KeyPatterns{Read: read, Write: write}}, nil
}

func changePatterns(kind string, have, grant, revoke []string) ([]string, error) {
	set := newSet(have)
	for _, p := range grant {
		if set.has(p) {
			return nil, &Error{Conflict, fmt.Sprintf("Granting duplicate %s permission %s", kind, p)}
		}
		set[p] = struct{}{}
	}
	for _, p := range revoke {
		delete(set, p)
	}
	return set.sorted(), nil
}

type set map[string]struct{}

func newSet(items []string) set {
	s := make(set, len(items))
	for _, it := range items {
		s[it] = struct{}{}
	}
	return s
}

func (s set) has(item string) bool { _, ok := s[item]; return ok }

// sorted returns the items in order, never nil.
func (s set) sorted() []string {
	items := slices.AppendSeq(make([]string, 0, len(s)), maps.Keys(s))
	slices.Sort(items)
	return items
}

// state contains all users and roles. It is immutable: changes return a new state.
type state struct {
	enabled bool
	users   map[string]account
	roles   map[string]Permissions // without RootRole
	stored  string                 // the text that it was decoded from, or ""
}

// account is a user in the store.
type account struct {
	Hash  string   `json:"hash"` // bcrypt
	Roles []string `json:"roles"`
}

// document is the JSON format of a state in the store.
type document struct {
	Version int                    `json:"version"`
	Enabled bool                   `json:"enabled"`
	Users   map[string]account     `json:"users"`
	Roles   map[string]Permissions `json:"roles"`
}

const documentVersion = 1

func (s *state) encode() string {
	b, err := json.Marshal(document{documentVersion, s.enabled, s.users, s.roles})
	if err != nil {
		panic(err) // cannot happen: all fields can be marshaled
	}
	return string(b)
}

func decodeState(b string) (*state, error) {
	var d document
	if err := json.Unmarshal([]byte(b), &d); err != nil {
		return nil, fmt.Errorf("malformed users and roles: %w", err)
	}
	if d.Version != documentVersion {
		return nil, fmt.Errorf("users and roles are of version %d, this program knows version %d", d.Version, documentVersion)
	}
	return &state{enabled: d.Enabled, users: d.Users, roles: d.Roles, stored: b}, nil
}

// clone returns a copy that the caller can change.
func (s *state) clone() *state {
	n := &state{enabled: s.enabled, users: maps.Clone(s.users), roles: maps.Clone(s.roles)}
	if n.users == nil {
		n.users = make(map[string]account)
	}
	if n.roles == nil {
		n.roles = make(map[string]Permissions)
	}
	return n
}

// account returns a user. RootUser always has RootRole.
func (s *state) account(name string) (account, bool) {
	a, ok := s.users[name]
	if ok && name == RootUser {
		a.Roles = withRoot(a.Roles)
	}
	return a, ok
}

func withRoot(roles []string) []string {
	if slices.Contains(roles, RootRole) {
		return roles
	}
	return append(slices.Clone(roles), RootRole)
}

// allows reports whether one of the roles permits the operation.
func (s *state) allows(roles []string, access Access) bool {
	for _, name := range roles {
		if name == RootRole {
			return true
		}
		patterns := s.roles[name].KV.Read
		if access.Write {
			patterns = s.roles[name].KV.Write
		}
		for _, p := range patterns {
			prefix, isPrefix := strings.CutSuffix(p, "*")
			if isPrefix && strings.HasPrefix(access.Key, prefix) || !access.Recursive && p == access.Key {
				return true
			}
		}
	}
	return false
}

func (s *state) user(name string) (User, error) {
	a, ok := s.account(name)
	if !ok {
		return User{}, &Error{NotFound, fmt.Sprintf("User %s does not exist.", name)}
	}
	return User{Name: name, Roles: a.Roles}, nil
}

func (s *state) role(name string) (Role, error) {
	if name == RootRole {
		return rootRole, nil
	}
	p, ok := s.roles[name]
	if !ok {
		return Role{}, &Error{NotFound, fmt.Sprintf("Role %s does not exist.", name)}
	}
	return Role{Name: name, Permissions: p}, nil
}

// withUser applies a UserChange. hash is the hash of the new password, or "".
func (s *state) withUser(c UserChange, hash string) (next *state, u User, created bool, err error) {
	old, exists := s.account(c.Name)
	switch {
	case c.updates() || exists && len(c.Roles) == 0:
		return s.withUpdatedUser(c, old, exists, hash)
	case hash == "":
		return s, User{}, false, &Error{Invalid, fmt.Sprintf("Cannot create user %s with an empty password", c.Name)}
	case exists:
		return s, User{}, false, &Error{Conflict, fmt.Sprintf("User %s already exists.", c.Name)}
	}
	u = User{Name: c.Name, Roles: c.Roles}
	if u.Name == RootUser {
		u.Roles = withRoot(u.Roles)
	}
	next = s.clone()
	next.users[u.Name] = account{Hash: hash, Roles: u.Roles}
	return next, u, len(c.Roles) == 0, nil
}

func (s *state) withUpdatedUser(c UserChange, old account, exists bool, hash string) (*state, User, bool, error) {
	fail := func(kind Kind, format string, args ...any) (*state, User, bool, error) {
		return s, User{}, false, &Error{kind, fmt.Sprintf(format, args...)}
	}
	if !exists {
		return fail(NotFound, "User %s does not exist.", c.Name)
	}
	roles := newSet(old.Roles)
	for _, r := range c.Grant {
		if roles.has(r) {
			return fail(Conflict, "Granting duplicate role %s for user %s", r, c.Name)
		}
		roles[r] = struct{}{}
	}
	for _, r := range c.Revoke {
		if !roles.has(r) {
			return fail(Conflict, "Revoking ungranted role %s for user %s", r, c.Name)
		}
		delete(roles, r)
	}
	changed := account{Hash: old.Hash, Roles: roles.sorted()}
	if hash != "" {
		changed.Hash = hash
	}
	if reflect.DeepEqual(changed, old) { // DeepEqual distinguishes nil from empty roles, like etcd
		return fail(Invalid, "User not updated. Use grant/revoke/password to update the user.")
	}
	next := s.clone()
	next.users[c.Name] = changed
	return next, User{Name: c.Name, Roles: changed.Roles}, false, nil
}

func (s *state) withoutUser(name string) (*state, error) {
	if s.enabled && name == RootUser {
		return s, &Error{Forbidden, "Cannot delete root user while auth is enabled."}
	}
	if _, ok := s.users[name]; !ok {
		return s, &Error{NotFound, fmt.Sprintf("User %s does not exist", name)}
	}
	next := s.clone()
	delete(next.users, name)
	return next, nil
}

// withRole applies a RoleChange.
func (s *state) withRole(c RoleChange) (next *state, r Role, err error) {
	if c.Name == RootRole {
		return s, Role{}, errRootRole
	}
	old, exists := s.roles[c.Name]
	r = c.Role
	if c.Updates() {
		if !exists {
			return s, Role{}, &Error{NotFound, fmt.Sprintf("Role %s does not exist.", c.Name)}
		}
		if r.Permissions, err = old.updated(c); err != nil {
			return s, Role{}, err
		}
		if reflect.DeepEqual(r.Permissions, old) {
			return s, Role{}, &Error{Invalid, "Role not updated. Use grant/revoke to update the role."}
		}
	} else if exists {
		return s, Role{}, &Error{Conflict, fmt.Sprintf("Role %s already exists.", c.Name)}
	}
	next = s.clone()
	next.roles[c.Name] = r.Permissions
	return next, r, nil
}

var errRootRole = &Error{Forbidden, "Cannot modify role root: is root role."}

func (s *state) withoutRole(name string) (*state, error) {
	if name == RootRole {
		return s, errRootRole
	}
	if _, ok := s.roles[name]; !ok {
		return s, &Error{NotFound, fmt.Sprintf("Role %s doesn't exist.", name)}
	}
	next := s.clone()
	delete(next.roles, name)
	return next, nil
}

func (s *state) withAuthEnabled() (*state, error) {
	if s.enabled {
		return s, &Error{Conflict, "already enabled"}
	}
	if _, ok := s.users[RootUser]; !ok {
		return s, &Error{Conflict, "No root user available, please create one"}
	}
	next := s.clone()
	next.enabled = true
	if _, ok := next.roles[GuestRole]; !ok {
		next.roles[GuestRole] = everything
	}
	return next, nil
}

func (s *state) withAuthDisabled() (*state, error) {
	if !s.enabled {
		return s, &Error{Conflict, "already disabled"}
	}
	next := s.clone()
	next.enabled = false
	return next, nil
}
