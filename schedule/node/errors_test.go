//go:build linux

package node_test

import (
	"errors"
	"testing"

	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/node"
)

func TestTheErrorsOfTheClientHaveKinds(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		want := func(err, kind error) {
			t.Helper()
			if !errors.Is(err, kind) {
				t.Errorf("got %v, want an error that matches %q", err, kind)
			}
		}
		ctx, cfg := limited(t), config(t, "a")
		a := start(t, cfg, nil)
		want(a.RemoveGrant(ctx, "ci"), api.ErrNotFound)
		_, err := a.Remove(ctx, "b")
		want(err, api.ErrNotFound)
		must(a.AddGrant(ctx, "ci", api.RoleRead))
		_, err = a.AddGrant(ctx, "ci", api.RoleRead)
		want(err, api.ErrConflict)
		want(a.BackupNow(ctx), api.ErrConflict)

		check(a.Close(ctx))
		client := must(node.Connect(cfg))
		defer client.Close()
		_, err = client.Grants(ctx)
		want(err, api.ErrUnavailable)
		_, err = client.Fleet().Units(ctx)
		want(err, api.ErrUnavailable)
	})
}
