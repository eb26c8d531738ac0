package rpc

import (
	"context"
	"encoding/base64"
	"maps"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv/internal/rbac"
	"github.com/strakeproject/strake/kv/mvcc"
)

type authService struct {
	pb.UnimplementedAuthServer
	*Server
}

func (s authService) change(ctx context.Context, c rbac.Change) (*pb.ResponseHeader, error) {
	err := friend.Of(storeOf(ctx)).ChangeAccess(ctx, c)
	return s.now(), err
}

// changePassword hashes the password before the change enters the log.
func (s authService) changePassword(ctx context.Context, c rbac.Change, password, hashed string) (_ *pb.ResponseHeader, err error) {
	if password != "" || hashed == "" {
		c.Hash, err = s.hashPassword(ctx, password)
	} else if c.Hash, err = base64.StdEncoding.DecodeString(hashed); err != nil {
		err = mvcc.ErrInvalidAccessChange
	}
	if err != nil {
		return nil, err
	}
	return s.change(ctx, c)
}

// latest returns the users and roles to root, or to a user for whom own is true.
func (s authService) latest(ctx context.Context, own func(name string, u rbac.User) bool) (*rbac.Access, error) {
	if err := s.store.Sync(ctx); err != nil {
		return nil, err
	}
	access, store := s.access(), friend.Of(storeOf(ctx))
	if u, exists := access.Users[store.User()]; exists && own != nil && own(store.User(), u) {
		return access, nil
	}
	return access, store.CheckRoot()
}

func (s authService) AuthEnable(ctx context.Context, _ *pb.AuthEnableRequest) (*pb.AuthEnableResponse, error) {
	h, err := s.change(ctx, rbac.Change{Action: rbac.Enable})
	return &pb.AuthEnableResponse{Header: h}, err
}

func (s authService) AuthDisable(ctx context.Context, _ *pb.AuthDisableRequest) (*pb.AuthDisableResponse, error) {
	h, err := s.change(ctx, rbac.Change{Action: rbac.Disable})
	return &pb.AuthDisableResponse{Header: h}, err
}

func (s authService) AuthStatus(ctx context.Context, _ *pb.AuthStatusRequest) (*pb.AuthStatusResponse, error) {
	err := s.store.Sync(ctx)
	access := s.access()
	return &pb.AuthStatusResponse{Header: s.now(), Enabled: access.Enabled, AuthRevision: access.Revision}, err
}

func (s authService) UserAdd(ctx context.Context, r *pb.AuthUserAddRequest) (resp *pb.AuthUserAddResponse, err error) {
	resp = &pb.AuthUserAddResponse{}
	if c := (rbac.Change{Action: rbac.AddUser, User: r.Name}); r.Options.GetNoPassword() {
		resp.Header, err = s.change(ctx, c)
	} else {
		resp.Header, err = s.changePassword(ctx, c, r.Password, r.HashedPassword)
	}
	return resp, err
}

// UserChangePassword gives no password to a user that was added without one.
func (s authService) UserChangePassword(ctx context.Context, r *pb.AuthUserChangePasswordRequest) (resp *pb.AuthUserChangePasswordResponse, err error) {
	access, err := s.latest(ctx, nil)
	if err != nil {
		return nil, err
	}
	resp = &pb.AuthUserChangePasswordResponse{}
	if c := (rbac.Change{Action: rbac.SetPassword, User: r.Name}); len(access.Users[r.Name].Hash) == 0 {
		resp.Header, err = s.change(ctx, c)
	} else {
		resp.Header, err = s.changePassword(ctx, c, r.Password, r.HashedPassword)
	}
	return resp, err
}

func (s authService) UserDelete(ctx context.Context, r *pb.AuthUserDeleteRequest) (*pb.AuthUserDeleteResponse, error) {
	h, err := s.change(ctx, rbac.Change{Action: rbac.DeleteUser, User: r.Name})
	return &pb.AuthUserDeleteResponse{Header: h}, err
}

func (s authService) UserGrantRole(ctx context.Context, r *pb.AuthUserGrantRoleRequest) (*pb.AuthUserGrantRoleResponse, error) {
	h, err := s.change(ctx, rbac.Change{Action: rbac.GrantRole, User: r.User, Role: r.Role})
	return &pb.AuthUserGrantRoleResponse{Header: h}, err
}

func (s authService) UserRevokeRole(ctx context.Context, r *pb.AuthUserRevokeRoleRequest) (*pb.AuthUserRevokeRoleResponse, error) {
	h, err := s.change(ctx, rbac.Change{Action: rbac.RevokeRole, User: r.Name, Role: r.Role})
	return &pb.AuthUserRevokeRoleResponse{Header: h}, err
}

func (s authService) UserGet(ctx context.Context, r *pb.AuthUserGetRequest) (*pb.AuthUserGetResponse, error) {
	access, err := s.latest(ctx, func(name string, _ rbac.User) bool { return name == r.Name })
	if err != nil {
		return nil, err
	}
	user, exists := access.Users[r.Name]
	if !exists {
		return nil, mvcc.ErrUserNotFound
	}
	return &pb.AuthUserGetResponse{Header: s.now(), Roles: user.Roles}, nil
}

func (s authService) UserList(ctx context.Context, _ *pb.AuthUserListRequest) (*pb.AuthUserListResponse, error) {
	access, err := s.latest(ctx, nil)
	if err != nil {
		return nil, err
	}
	return &pb.AuthUserListResponse{Header: s.now(), Users: slices.Sorted(maps.Keys(access.Users))}, nil
}

func (s authService) RoleAdd(ctx context.Context, r *pb.AuthRoleAddRequest) (*pb.AuthRoleAddResponse, error) {
	h, err := s.change(ctx, rbac.Change{Action: rbac.AddRole, Role: r.Name})
	return &pb.AuthRoleAddResponse{Header: h}, err
}

func (s authService) RoleDelete(ctx context.Context, r *pb.AuthRoleDeleteRequest) (*pb.AuthRoleDeleteResponse, error) {
	h, err := s.change(ctx, rbac.Change{Action: rbac.DeleteRole, Role: r.Role})
	return &pb.AuthRoleDeleteResponse{Header: h}, err
}

func (s authService) RoleGrantPermission(ctx context.Context, r *pb.AuthRoleGrantPermissionRequest) (*pb.AuthRoleGrantPermissionResponse, error) {
	if r.Perm == nil || uint32(r.Perm.PermType) > uint32(authpb.Permission_READWRITE) {
		return nil, rpctypes.ErrGRPCPermissionNotGiven
	}
	// The rights are one more than the type: READ is 0, WRITE 1 and READWRITE 2.
	p := rbac.Permission{Key: r.Perm.Key, End: r.Perm.RangeEnd, Rights: rbac.Rights(r.Perm.PermType + 1)}
	h, err := s.change(ctx, rbac.Change{Action: rbac.GrantPermission, Role: r.Name, Permission: p})
	return &pb.AuthRoleGrantPermissionResponse{Header: h}, err
}

func (s authService) RoleRevokePermission(ctx context.Context, r *pb.AuthRoleRevokePermissionRequest) (*pb.AuthRoleRevokePermissionResponse, error) {
	p := rbac.Permission{Key: r.Key, End: r.RangeEnd}
	h, err := s.change(ctx, rbac.Change{Action: rbac.RevokePermission, Role: r.Role, Permission: p})
	return &pb.AuthRoleRevokePermissionResponse{Header: h}, err
}

func (s authService) RoleGet(ctx context.Context, r *pb.AuthRoleGetRequest) (*pb.AuthRoleGetResponse, error) {
	access, err := s.latest(ctx, func(_ string, u rbac.User) bool { return slices.Contains(u.Roles, r.Role) })
	if err != nil {
		return nil, err
	}
	permissions, exists := access.Roles[r.Role]
	if !exists {
		return nil, mvcc.ErrRoleNotFound
	}
	if r.Role == rbac.Root {
		permissions = []rbac.Permission{{End: []byte{0}, Rights: rbac.Read | rbac.Write}}
	}
	resp := &pb.AuthRoleGetResponse{Header: s.now()}
	for _, p := range permissions {
		resp.Perm = append(resp.Perm, &authpb.Permission{PermType: authpb.Permission_Type(p.Rights) - 1, Key: p.Key, RangeEnd: p.End})
	}
	return resp, nil
}

func (s authService) RoleList(ctx context.Context, _ *pb.AuthRoleListRequest) (*pb.AuthRoleListResponse, error) {
	access, err := s.latest(ctx, nil)
	if err != nil {
		return nil, err
	}
	return &pb.AuthRoleListResponse{Header: s.now(), Roles: slices.Sorted(maps.Keys(access.Roles))}, nil
}
