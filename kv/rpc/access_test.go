package rpc_test

import (
	"context"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
)

// withUsers enables access control. The user app may read its own key, and cert has no password.
func withUsers(t *testing.T) (s *server, users pb.AuthClient, logIn func(name string) context.Context) {
	s, ctx := start(t, nil), t.Context()
	users = pb.NewAuthClient(s)
	must(users.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "cert", Options: &authpb.UserAddOptions{NoPassword: true}}))
	for _, name := range []string{"root", "app"} {
		must(users.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Password: "secret"}))
		must(users.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: name}))
		must(users.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: name}))
	}
	must(users.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: "app", Perm: &authpb.Permission{Key: []byte("app")}}))
	must(users.AuthEnable(ctx, &pb.AuthEnableRequest{}))
	return s, users, func(name string) context.Context {
		token := must(users.Authenticate(ctx, &pb.AuthenticateRequest{Name: name, Password: "secret"})).Token
		return metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, token)
	}
}

func TestANewPasswordEndsTheRightToNewWatches(t *testing.T) {
	t.Parallel()
	s, users, logIn := withUsers(t)
	stream := must(pb.NewWatchClient(s).Watch(logIn("app")))
	refusal := func() string {
		must(0, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("app")}}}))
		return must(stream.Recv()).CancelReason
	}
	if got := refusal(); got != "" {
		t.Fatalf("the first watch is refused: %s", got)
	}
	must(users.UserChangePassword(logIn("root"), &pb.AuthUserChangePasswordRequest{Name: "app", Password: "new"}))
	if got := refusal(); !strings.Contains(got, "invalid auth token") {
		t.Errorf("after a new password, a watch gets %q, want an invalid token", got)
	}
}

func TestSmallRulesOfAccessAreThoseOfEtcd(t *testing.T) {
	t.Parallel()
	s, users, logIn := withUsers(t)
	ctx, root, leases := t.Context(), logIn("root"), pb.NewLeaseClient(s)
	if !must(users.AuthStatus(ctx, &pb.AuthStatusRequest{})).Enabled {
		t.Error("a stranger is told that access control is off")
	}

	must(users.UserChangePassword(root, &pb.AuthUserChangePasswordRequest{Name: "cert", Password: "secret"}))
	wantError(t, "a user without a password", failure(users.Authenticate(ctx, &pb.AuthenticateRequest{Name: "cert", Password: "secret"})), rpctypes.ErrGRPCAuthFailed)

	id := must(leases.LeaseGrant(root, &pb.LeaseGrantRequest{TTL: 600})).ID
	must(s.Put(root, &pb.PutRequest{Key: []byte("app"), Lease: id}))
	must(leases.LeaseLeases(logIn("app"), &pb.LeaseLeasesRequest{}))
	must(s.Put(root, &pb.PutRequest{Key: []byte("other"), Lease: id}))
	wantError(t, "a lease with another key", failure(leases.LeaseLeases(logIn("app"), &pb.LeaseLeasesRequest{})), rpctypes.ErrGRPCPermissionDenied)
}
