//go:build linux

package fleet

import (
	"context"

	"github.com/strakeproject/strake/internal/localclient"
)

// CheckStoreAccess is [quadlet.Runner.CheckStoreAccess]. With another Runner, it refuses all containers.
func (f *Fleet) CheckStoreAccess(ctx context.Context, cgroup string) error {
	if f.podman != nil {
		return f.podman.CheckStoreAccess(ctx, cgroup)
	}
	return localclient.RefuseContainer(cgroup)
}
