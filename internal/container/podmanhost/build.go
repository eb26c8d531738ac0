package podmanhost

import "io"

// BuildOptions are the options of the build of an image.
type BuildOptions struct {
	// Context is a tar file. Required. Build reads it to its end before it writes to Output.
	Context io.Reader
	// Output gets the output of Podman and of the steps. Default: none.
	Output io.Writer
	// Login is the content of a containers-auth.json(5). For other registries, the logins of the machine count.
	Login []byte
	// Bridge gives the steps a network of their own, with this name and on a bridge with this name. A firewall can then
	// tell them from other containers. It has no effect with --network=host or none. Default: Podman's network.
	Bridge string
}
