package ingress

import "context"

// SetSELinuxFS replaces /sys/fs/selinux. Call it before Run.
func (p *Proxy) SetSELinuxFS(dir string) { p.selinux = dir }

// DuringPause runs f as if in the pause between two reloads.
func (p *Proxy) DuringPause(ctx context.Context, f func() error) error {
	return p.master.whenReloadable(ctx, f)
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
