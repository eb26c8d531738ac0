package client

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"

	"github.com/strakeproject/strake/kv"
)

// Members returns the members of the cluster.
func (c *Client) Members(ctx context.Context) ([]kv.Member, error) {
	var list struct {
		Members []memberJSON `json:"members"`
	}
	if err := c.getJSON(ctx, membersPath, &list); err != nil {
		return nil, fmt.Errorf("list members: %w", err)
	}
	members := make([]kv.Member, len(list.Members))
	for i := range list.Members {
		var err error
		if members[i], err = list.Members[i].member(); err != nil {
			return nil, fmt.Errorf("list members: %w", err)
		}
	}
	return members, nil
}

// Leader returns the leader of the cluster. If the cluster has no leader, the error is a
// *StatusError with status 503.
func (c *Client) Leader(ctx context.Context) (kv.Member, error) {
	var m memberJSON
	if err := c.getJSON(ctx, membersPath+"/leader", &m); err != nil {
		return kv.Member{}, fmt.Errorf("get leader: %w", err)
	}
	return m.member()
}

// AddMember adds a member to the cluster and returns it with its new ID. Call AddMember first, and
// then start the new member with the same peer URLs. The name of the new member is empty until it
// has started.
func (c *Client) AddMember(ctx context.Context, peerURLs []string) (kv.Member, error) {
	var m memberJSON
	err := c.change(ctx, http.MethodPost, membersPath, peersJSON{peerURLs}, &m)
	if err != nil {
		return kv.Member{}, fmt.Errorf("add member: %w", err)
	}
	return m.member()
}

// RemoveMember removes a member from the cluster. The member can never join again with the same ID.
func (c *Client) RemoveMember(ctx context.Context, id uint64) error {
	return c.administer(ctx, fmt.Sprintf("remove member %x", id), http.MethodDelete, memberPath(id), nil)
}

// UpdateMember changes the peer URLs of a member.
func (c *Client) UpdateMember(ctx context.Context, id uint64, peerURLs []string) error {
	return c.administer(ctx, fmt.Sprintf("update member %x", id), http.MethodPut, memberPath(id), peersJSON{peerURLs})
}

// Healthy reports whether the member at the given client URL can serve linearizable reads. The
// URL need not be one of the endpoints.
func (c *Client) Healthy(ctx context.Context, endpoint string) (bool, error) {
	urls, err := parseEndpoints([]string{endpoint})
	if err != nil {
		return false, err
	}
	resp, _, err := c.sendTo(ctx, urls[0], request{method: http.MethodGet, path: "/health"})
	if err != nil {
		return false, fmt.Errorf("get %s/health: %w", urls[0], err)
	}
	// The value is a bool in the first releases of etcd, and a string in all later ones.
	var h struct {
		Health json.RawMessage `json:"health"`
	}
	if err := json.Unmarshal(resp.body, &h); err != nil {
		return false, fmt.Errorf("get %s/health: %w", urls[0], err)
	}
	return string(h.Health) == `"true"` || string(h.Health) == "true", nil
}

const membersPath = "/v2/members"

func memberPath(id uint64) string { return membersPath + "/" + strconv.FormatUint(id, 16) }

type peersJSON struct {
	PeerURLs []string `json:"peerURLs"`
}

type memberJSON struct {
	ID         string   `json:"id"` // hexadecimal
	Name       string   `json:"name"`
	PeerURLs   []string `json:"peerURLs"`
	ClientURLs []string `json:"clientURLs"`
}

func (m *memberJSON) member() (kv.Member, error) {
	id, err := strconv.ParseUint(m.ID, 16, 64)
	if err != nil {
		return kv.Member{}, fmt.Errorf("malformed member ID %q", m.ID)
	}
	return kv.Member{ID: id, Name: m.Name, PeerURLs: m.PeerURLs, ClientURLs: m.ClientURLs}, nil
}

// User is a user of the cluster.
type User struct {
	Name  string
	Roles []string
}

// Role is a set of permissions. Read and Write contain keys, or prefixes that end with "*".
type Role struct {
	Name        string
	Read, Write []string
}

// AuthEnabled reports whether authentication is enabled.
func (c *Client) AuthEnabled(ctx context.Context) (bool, error) {
	var s struct {
		Enabled bool `json:"enabled"`
	}
	if err := c.getJSON(ctx, enablePath, &s); err != nil {
		return false, fmt.Errorf("get the state of authentication: %w", err)
	}
	return s.Enabled, nil
}

// EnableAuth enables authentication. The user root must exist.
func (c *Client) EnableAuth(ctx context.Context) error {
	return c.administer(ctx, "enable authentication", http.MethodPut, enablePath, nil)
}

// DisableAuth disables authentication. Users and roles stay.
func (c *Client) DisableAuth(ctx context.Context) error {
	return c.administer(ctx, "disable authentication", http.MethodDelete, enablePath, nil)
}

// Users returns the names of all users.
func (c *Client) Users(ctx context.Context) ([]string, error) {
	var list struct {
		Users []userJSON `json:"users"`
	}
	if err := c.getJSON(ctx, usersPath, &list); err != nil {
		return nil, fmt.Errorf("list users: %w", err)
	}
	names := make([]string, len(list.Users))
	for i, u := range list.Users {
		names[i] = u.Name
	}
	return names, nil
}

// User returns one user. Some servers return an error if the user has a role that does not exist.
func (c *Client) User(ctx context.Context, name string) (User, error) {
	var u userJSON
	if err := c.getJSON(ctx, userPath(name), &u); err != nil {
		return User{}, fmt.Errorf("get user %s: %w", name, err)
	}
	return u.user(), nil
}

// PutUser creates a user, or changes the password of an existing one.
func (c *Client) PutUser(ctx context.Context, name, password string) error {
	return c.changeUser(ctx, "put", userChange{User: name, Password: password})
}

// GrantRoles adds roles to a user. The roles need not exist yet.
func (c *Client) GrantRoles(ctx context.Context, name string, roles []string) error {
	return c.changeUser(ctx, "grant roles to", userChange{User: name, Grant: roles})
}

// RevokeRoles removes roles from a user.
func (c *Client) RevokeRoles(ctx context.Context, name string, roles []string) error {
	return c.changeUser(ctx, "revoke roles of", userChange{User: name, Revoke: roles})
}

// RemoveUser deletes a user.
func (c *Client) RemoveUser(ctx context.Context, name string) error {
	return c.administer(ctx, "remove user "+name, http.MethodDelete, userPath(name), nil)
}

// Roles returns the names of all roles.
func (c *Client) Roles(ctx context.Context) ([]string, error) {
	var list struct {
		Roles []roleJSON `json:"roles"`
	}
	if err := c.getJSON(ctx, rolesPath, &list); err != nil {
		return nil, fmt.Errorf("list roles: %w", err)
	}
	names := make([]string, len(list.Roles))
	for i, r := range list.Roles {
		names[i] = r.Name
	}
	return names, nil
}

// Role returns one role.
func (c *Client) Role(ctx context.Context, name string) (Role, error) {
	var r roleJSON
	if err := c.getJSON(ctx, rolePath(name), &r); err != nil {
		return Role{}, fmt.Errorf("get role %s: %w", name, err)
	}
	return Role{Name: r.Name, Read: r.Permissions.KV.Read, Write: r.Permissions.KV.Write}, nil
}

// AddRole creates a role without permissions.
func (c *Client) AddRole(ctx context.Context, name string) error {
	return c.changeRole(ctx, "add", roleChange{Role: name})
}

// GrantPermissions adds the permissions of r to the role r.Name.
func (c *Client) GrantPermissions(ctx context.Context, r Role) error {
	return c.changeRole(ctx, "grant permissions to", roleChange{Role: r.Name, Grant: newPermissions(r)})
}

// RevokePermissions removes the permissions of r from the role r.Name.
func (c *Client) RevokePermissions(ctx context.Context, r Role) error {
	return c.changeRole(ctx, "revoke permissions of", roleChange{Role: r.Name, Revoke: newPermissions(r)})
}

// RemoveRole deletes a role. Users keep its name in their list of roles.
func (c *Client) RemoveRole(ctx context.Context, name string) error {
	return c.administer(ctx, "remove role "+name, http.MethodDelete, rolePath(name), nil)
}

const (
	enablePath = "/v2/auth/enable"
	usersPath  = "/v2/auth/users"
	rolesPath  = "/v2/auth/roles"
)

func userPath(name string) string { return usersPath + "/" + name }
func rolePath(name string) string { return rolesPath + "/" + name }

func (c *Client) changeUser(ctx context.Context, op string, u userChange) error {
	return c.administer(ctx, fmt.Sprintf("%s user %s", op, u.User), http.MethodPut, userPath(u.User), u)
}

func (c *Client) changeRole(ctx context.Context, op string, r roleChange) error {
	return c.administer(ctx, fmt.Sprintf("%s role %s", op, r.Role), http.MethodPut, rolePath(r.Role), r)
}

type userChange struct {
	User     string   `json:"user"`
	Password string   `json:"password,omitempty"`
	Grant    []string `json:"grant,omitempty"`
	Revoke   []string `json:"revoke,omitempty"`
}

type roleChange struct {
	Role   string       `json:"role"`
	Grant  *permissions `json:"grant,omitempty"`
	Revoke *permissions `json:"revoke,omitempty"`
}

type permissions struct {
	KV struct {
		Read  []string `json:"read"`
		Write []string `json:"write"`
	} `json:"kv"`
}

func newPermissions(r Role) *permissions {
	var p permissions
	p.KV.Read, p.KV.Write = append([]string{}, r.Read...), append([]string{}, r.Write...)
	return &p
}

// userJSON is a user in a response. Usually it is a JSON object. In lists of old releases it is
// only the name of the user.
type userJSON struct {
	Name  string     `json:"user"`
	Roles []roleJSON `json:"roles"`
}

func (u *userJSON) user() User {
	out := User{Name: u.Name}
	for _, r := range u.Roles {
		out.Roles = append(out.Roles, r.Name)
	}
	return out
}

// UnmarshalJSON implements json.Unmarshaler.
func (u *userJSON) UnmarshalJSON(b []byte) error {
	if len(b) > 0 && b[0] == '"' {
		return json.Unmarshal(b, &u.Name)
	}
	type object userJSON
	return json.Unmarshal(b, (*object)(u))
}

// roleJSON is a role in a response: a JSON object, or only the name of the role.
type roleJSON struct {
	Name        string      `json:"role"`
	Permissions permissions `json:"permissions"`
}

// UnmarshalJSON implements json.Unmarshaler.
func (r *roleJSON) UnmarshalJSON(b []byte) error {
	if len(b) > 0 && b[0] == '"' {
		return json.Unmarshal(b, &r.Name)
	}
	type object roleJSON
	return json.Unmarshal(b, (*object)(r))
}

// getJSON sends a GET request and decodes the JSON response into out.
func (c *Client) getJSON(ctx context.Context, path string, out any) error {
	resp, err := c.send(ctx, request{method: http.MethodGet, path: path})
	if err != nil {
		return err
	}
	if resp.status != http.StatusOK {
		return decodeError(resp)
	}
	if err := json.Unmarshal(resp.body, out); err != nil {
		return fmt.Errorf("decode %s: %w", path, err)
	}
	return nil
}

// administer is like change, for a response without a body. An error begins with `what`.
func (c *Client) administer(ctx context.Context, what, method, path string, in any) error {
	if err := c.change(ctx, method, path, in, nil); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// change sends a request that modifies members, users or roles. `in` is the JSON request body
// and `out` receives the JSON response; either may be nil.
func (c *Client) change(ctx context.Context, method, path string, in, out any) error {
	req := request{method: method, path: path}
	if in != nil {
		var err error
		if req.json, err = json.Marshal(in); err != nil {
			return err
		}
	}
	resp, err := c.send(ctx, req)
	switch {
	case err != nil:
		return err
	case resp.status >= 500:
		return fmt.Errorf("%w: %w", kv.ErrOutcomeUnknown, decodeError(resp))
	case resp.status >= 300:
		return decodeError(resp)
	case out == nil:
		return nil
	}
	if err := json.Unmarshal(resp.body, out); err != nil {
		return fmt.Errorf("%w: decode %s: %w", kv.ErrOutcomeUnknown, path, err)
	}
	return nil
}
