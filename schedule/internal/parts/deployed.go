//go:build linux

package parts

import (
	"context"
	"time"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// deployedLimit is the time for the store to tell about a deploy. A machine without the store sees none.
const deployedLimit = 5 * time.Second

// deploys finds the deploys of units in their rollouts and releases.
type deploys struct{ *Set }

// Deployed implements [unit.Deploys].
func (f deploys) Deployed(ctx context.Context, name string) *unit.File {
	ctx, cancel := context.WithTimeout(ctx, deployedLimit)
	defer cancel()
	hash, err := f.deployedHash(ctx, twin.Original(name))
	var file *unit.File
	if err == nil && !hash.IsZero() {
		file, err = f.cfg.records().File(ctx, hash)
	}
	if err != nil {
		f.cfg.Logger.Warn("failed to look for a deploy", "unit", name, "err", err)
		return nil
	}
	return file
}

func (f deploys) deployedHash(ctx context.Context, name string) (none unit.Hash, _ error) {
	u, err := f.cfg.records().Unit(ctx, name)
	if err != nil {
		return none, err
	}
	history, err := f.cfg.records().History(ctx, u.Application)
	if err != nil {
		return none, err
	}
	present := history.Present()
	isOpen := present.IsUnderWay() || present.State == record.ReleaseFailed // a first release stays after its failure
	switch {
	case isOpen && present.Cause.GoesBack(), u.RollingOut() && u.Rollout.Stored.IsUndo:
		return none, nil
	case u.RollingOut():
		return u.Rollout.New, nil
	case !isOpen:
		return none, nil
	}
	content, err := f.cfg.records().Content(ctx, present)
	if err != nil || content.Member(name).Hash == "" {
		return none, err
	}
	return unit.ParseHash(content.Member(name).Hash)
}
