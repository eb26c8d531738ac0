package ingress

import (
	"context"
	"time"
)

// SetSELinuxFS replaces /sys/fs/selinux. Call it before Run.
func (p *Proxy) SetSELinuxFS(dir string) { p.selinux = dir }

// DuringPause runs f as if in the pause between two reloads.
func (p *Proxy) DuringPause(ctx context.Context, f func() error) error {
	return p.master.whenReloadable(ctx, f)
}

// ProlongPause lets the pause between two reloads last for an hour.
func (p *Proxy) ProlongPause(ctx context.Context) error {
	return p.master.locked(ctx, func() error {
		p.master.lastReload = time.Now().Add(time.Hour)
		return nil
	})
}

// Reloads returns HAProxy's count of its reloads.
func (p *Proxy) Reloads(ctx context.Context) (count string, err error) {
	err = p.master.locked(ctx, func() error {
		all, err := p.master.processes(ctx)
		count = all.reloads
		return err
	})
	return count, err
}

// The parsers of the output of HAProxy.
var (
	ParseCounters = parseCounters
	ParsePages    = parsePages
)
