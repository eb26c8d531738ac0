package ingress

// SetSELinuxFS replaces /sys/fs/selinux. Call it before Run.
func (p *Proxy) SetSELinuxFS(dir string) { p.selinux = dir }
