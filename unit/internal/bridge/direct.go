package bridge

// IsDirect reports whether the containers of a network are on a link of the machine, and so pass none of its routes
// and firewall rules. The mode is the option of that name.
func IsDirect(driver, mode string) bool {
	return driver == "macvlan" || driver == "ipvlan" || mode == "unmanaged"
}

// HasDirect reports whether Podman has a network with this name for which IsDirect is true.
func (p Podman) HasDirect(name string) bool {
	n, _ := p.read(name) // Podman cannot use an invalid file either
	return n != nil && IsDirect(n.Driver, n.Options["mode"])
}
