package unit

import "context"

// ContainerKeeper is a Runner that keeps the container of a Compose service, with its files, from one run to the
// next. The container also outlasts Unload and a reboot.
type ContainerKeeper interface {
	// RemoveContainers asks hasLeft about each unit that has a container and is not loaded. If the answer is
	// true, it removes the container. Named volumes stay.
	RemoveContainers(ctx context.Context, hasLeft func(name string) bool) error
}
