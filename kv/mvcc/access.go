package mvcc

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"maps"
	"slices"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/rbac"
)

// caller is the sender of a request.
type caller struct {
	checked bool // false for the program that owns the store
	user    string
}

// As returns the store with the permissions of a user. The empty name is a stranger. The caller must have
// verified the name. While access control is disabled, all users may do everything.
//
// Compact, Defragment, Export, Import and SetAlarm need the role root. Leases needs the right to read the keys of
// all leases. A Store that does not come from As may always do everything.
func (s plumbing) As(user string) *Store { return s.storeFor(caller{true, user}) }

// User returns the argument of As.
func (s plumbing) User() string { return s.caller.user }

// Access returns the users and roles that this member has applied. It needs no permission. Do not modify
// the result.
func (s plumbing) Access() *rbac.Access { return &s.currentHead().Access }

// CheckRoot fails with ErrUserEmpty or ErrPermissionDenied unless the user has the role root, as far as this
// member knows.
func (s plumbing) CheckRoot() error { return s.currentHead().checkRoot(s.caller) }

// ChangeAccess changes the users and roles. It needs the role root.
func (s plumbing) ChangeAccess(ctx context.Context, c rbac.Change) error {
	b, _ := json.Marshal(c) // cannot fail for this type
	_, err := s.proposeAsRoot(ctx, appendBytes(s.command(codeAccess, len(b)), b))
	return err
}

// Secret returns random bytes that all members share, for signing tokens. The first call creates them. It
// needs no permission.
func (s plumbing) Secret(ctx context.Context) ([]byte, error) {
	if s.currentHead().Secret == nil {
		if _, err := s.propose(ctx, appendBytes(s.command(codeSecret, 0), []byte(rand.Text()))); err != nil {
			return nil, err
		}
	}
	return s.currentHead().Secret, nil
}

func (x *applier) setSecret(secret []byte) {
	if x.Secret == nil && len(secret) > 0 {
		x.changeSettings(func(s *settings) { s.Secret = bytes.Clone(secret) })
	}
}

func (s *settings) checkUser(c caller) error {
	if !c.checked || !s.Access.Enabled {
		return nil
	}
	if c.user == "" {
		return ErrUserEmpty
	}
	if _, ok := s.Access.Users[c.user]; !ok {
		return ErrPermissionDenied
	}
	return nil
}

func (s *settings) unrestricted(c caller) bool {
	return !c.checked || !s.Access.Enabled || slices.Contains(s.Access.Users[c.user].Roles, rbac.Root)
}

func (s *settings) checkRoot(c caller) error {
	if err := s.checkUser(c); err != nil || s.unrestricted(c) {
		return err
	}
	return ErrPermissionDenied
}

// checkSpan requires that the user's permissions together cover a span, for each of the rights.
func (s *settings) checkSpan(c caller, span Span, rights rbac.Rights) error {
	if err := s.checkUser(c); err != nil || s.unrestricted(c) {
		return err
	}
	for _, right := range []rbac.Rights{rbac.Read, rbac.Write} {
		if rights&right != 0 && !covers(&s.Access, c.user, span, right) {
			return ErrPermissionDenied
		}
	}
	return nil
}

// covers walks from the first key of a span to its end, from one permission to the next.
func covers(a *rbac.Access, user string, span Span, right rbac.Rights) bool {
	for at, moved := span.Key, true; moved; {
		moved = false
		for _, role := range a.Users[user].Roles {
			for _, p := range a.Roles[role] {
				allowed := spanOf(p)
				if p.Rights&right == 0 || !allowed.contains(at) {
					continue
				}
				if at, moved = p.End, true; allowed.single() {
					at = slices.Concat(p.Key, []byte{0})
				}
				if allowed.endless() || !span.contains(at) {
					return true
				}
			}
		}
	}
	return false
}

func spanOf(p rbac.Permission) Span { return Span{Key: p.Key, End: p.End} }

// checkKeys checks the permissions for the keys that an Op names, in both branches.
func (s *settings) checkKeys(c caller, o Op) error {
	if err := s.checkUser(c); err != nil || s.unrestricted(c) {
		return err
	}
	writing := func(previous bool) rbac.Rights {
		if previous {
			return rbac.Read | rbac.Write
		}
		return rbac.Write
	}
	return o.each(func(o Op) (err error) {
		switch {
		case o.Range != nil:
			return s.checkSpan(c, o.Range.Span, rbac.Read)
		case o.Put != nil:
			return s.checkSpan(c, Span{Key: o.Put.Key}, writing(o.Put.Previous))
		case o.Delete != nil:
			return s.checkSpan(c, o.Delete.Span, writing(o.Delete.Previous))
		}
		for i := 0; i < len(o.Txn.If) && err == nil; i++ {
			err = s.checkSpan(c, o.Txn.If[i].Span, rbac.Read)
		}
		return err
	})
}

// checkOp is checkKeys, and also checks the other keys of each lease that the Op uses.
func (v *view) checkOp(c caller, o Op) error {
	if err := v.checkKeys(c, o); err != nil || v.unrestricted(c) {
		return err
	}
	return o.each(func(o Op) error {
		if o.Put == nil || o.Put.Lease == 0 {
			return nil
		}
		return v.checkLease(c, o.Put.Lease, rbac.Write)
	})
}

// checkLease checks the permissions for all keys of a lease.
func (v *view) checkLease(c caller, id kv.LeaseID, rights rbac.Rights) error {
	if err := v.checkUser(c); err != nil || v.unrestricted(c) {
		return err
	}
	keys, err := v.attached(id)
	for i := 0; i < len(keys) && err == nil; i++ {
		err = v.checkSpan(c, Span{Key: keys[i]}, rights)
	}
	return err
}

func (x *applier) changeAccess(c rbac.Change) error {
	if err := x.checkRoot(x.caller); err != nil {
		return err
	}
	a := rbac.Access{Enabled: x.Access.Enabled, Revision: x.Access.Revision + 1, Users: map[string]rbac.User{}, Roles: map[string][]rbac.Permission{}}
	maps.Copy(a.Users, x.Access.Users)
	maps.Copy(a.Roles, x.Access.Roles)
	var err error
	switch c.Action {
	case rbac.Enable, rbac.Disable:
		if a.Enabled == (c.Action == rbac.Enable) {
			return nil
		}
		err = toggleAccess(&a)
	case rbac.AddUser, rbac.DeleteUser, rbac.SetPassword, rbac.GrantRole, rbac.RevokeRole:
		err = changeUser(&a, c)
	case rbac.AddRole, rbac.DeleteRole, rbac.GrantPermission, rbac.RevokePermission:
		err = changeRole(&a, c)
	default:
		err = ErrInvalidAccessChange
	}
	if err == nil {
		x.changeSettings(func(s *settings) { s.Access = a })
	}
	return err
}

func toggleAccess(a *rbac.Access) error {
	root, exists := a.Users[rbac.Root]
	switch a.Enabled = !a.Enabled; {
	case !a.Enabled:
	case !exists:
		return ErrNoRootUser
	case !slices.Contains(root.Roles, rbac.Root):
		return ErrNoRootRole
	default:
		a.Revision-- // as in etcd
	}
	return nil
}

// changeUser and changeRole modify the maps, but not the slices in them, which readers share.
func changeUser(a *rbac.Access, c rbac.Change) error {
	u, exists := a.Users[c.User]
	_, roleExists := a.Roles[c.Role]
	i, granted := slices.BinarySearch(u.Roles, c.Role)
	switch {
	case c.Action == rbac.AddUser && c.User == "":
		return ErrUserEmpty
	case c.Action == rbac.AddUser && exists:
		return ErrUserExists
	case c.Action != rbac.AddUser && !exists:
		return ErrUserNotFound
	case a.Enabled && c.User == rbac.Root && (c.Action == rbac.DeleteUser || c.Action == rbac.RevokeRole && c.Role == rbac.Root):
		return ErrInvalidAccessChange
	case c.Action == rbac.DeleteUser:
		delete(a.Users, c.User)
		return nil
	case c.Action == rbac.AddUser, c.Action == rbac.SetPassword:
		u.Hash = c.Hash
	case c.Action == rbac.RevokeRole && !granted:
		return ErrRoleNotGranted
	case c.Action == rbac.RevokeRole:
		u.Roles = slices.Concat(u.Roles[:i], u.Roles[i+1:])
	case !roleExists && c.Role != rbac.Root:
		return ErrRoleNotFound
	case granted:
		a.Revision--
	default:
		u.Roles = slices.Insert(slices.Clone(u.Roles), i, c.Role)
	}
	a.Users[c.User] = u
	return nil
}

func changeRole(a *rbac.Access, c rbac.Change) error {
	old, exists := a.Roles[c.Role]
	p := c.Permission
	others := slices.DeleteFunc(slices.Clone(old), func(o rbac.Permission) bool { return bytes.Equal(o.Key, p.Key) && bytes.Equal(o.End, p.End) })
	switch {
	case c.Action == rbac.AddRole && c.Role == "":
		return ErrRoleEmpty
	case c.Action == rbac.AddRole && exists:
		return ErrRoleExists
	case c.Action == rbac.AddRole:
		a.Roles[c.Role] = nil
	case c.Action == rbac.DeleteRole && a.Enabled && c.Role == rbac.Root, c.Action == rbac.GrantPermission && (len(p.Key) == 0 || spanOf(p).empty()):
		return ErrInvalidAccessChange
	case !exists:
		return ErrRoleNotFound
	case c.Action == rbac.DeleteRole:
		delete(a.Roles, c.Role)
		for name, u := range a.Users {
			u.Roles = slices.DeleteFunc(slices.Clone(u.Roles), func(role string) bool { return role == c.Role })
			a.Users[name] = u
		}
	case c.Action == rbac.GrantPermission:
		a.Roles[c.Role] = append(others, p)
		slices.SortStableFunc(a.Roles[c.Role], func(a, b rbac.Permission) int { return bytes.Compare(a.Key, b.Key) })
	case len(others) == len(old):
		return ErrPermissionNotGranted
	default:
		a.Roles[c.Role] = others
	}
	return nil
}
