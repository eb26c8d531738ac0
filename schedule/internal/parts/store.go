//go:build linux

package parts

import (
	"context"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/net/localclient"
)

// CheckStoreAccess returns an error if a control group belongs to a container that may not use the store, see
// [unit.StoreAccess]. With another Runner than that of package quadlet, it refuses all containers.
func (f *Set) CheckStoreAccess(ctx context.Context, cgroup string) error {
	if f.podman != nil {
		return friend.Of(f.podman).CheckStoreAccess(ctx, cgroup)
	}
	return localclient.RefuseContainer(cgroup)
}
