//go:build linux

package fleet

import (
	"context"

	"github.com/strakeproject/strake/internal/localclient"
	"github.com/strakeproject/strake/unit/quadlet"
)

// CheckStoreAccess is [quadlet.Runner.CheckStoreAccess]. With another Runner, it refuses all containers.
func (f *Fleet) CheckStoreAccess(ctx context.Context, cgroup string) error {
	if runner, ok := f.cfg.Runner.(*quadlet.Runner); ok {
		return runner.CheckStoreAccess(ctx, cgroup)
	}
	return localclient.RefuseContainer(cgroup)
}
