//go:build linux

package pool

// SetKernel lets the pool take the running kernel for another release.
func (p *Pool) SetKernel(release string) { p.kernel = release }
