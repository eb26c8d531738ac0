package unit

import "context"

// ContainerKeeper is a Runner that keeps the container of a Compose service, with its files, from one run to the
// next. The container also outlasts Unload and a reboot.
type ContainerKeeper interface {
	// RemoveContainers asks hasLeft about each unit that has a container and is not loaded. If the answer is
	// true, it removes the container. Its volumes stay.
	RemoveContainers(ctx context.Context, hasLeft func(name string) bool) error
}

// FolderCreator is a Runner that creates the missing absolute paths of a Compose service, as Docker does.
type FolderCreator interface {
	// CreateFolders creates the paths that a plan has found on no machine, if they are missing and isNew accepts
	// them. It creates nothing below a mount point that is not mounted. Call it before Load.
	CreateFolders(u Unit, isNew func(path string) (bool, error)) error
}

// VolumePresence tells whether a machine has an absolute path, or a volume of Podman.
type VolumePresence struct {
	Exists bool `json:"exists,omitempty"`
	// IsEmpty is true if it exists, and has no files.
	IsEmpty bool `json:"empty,omitempty"`
	// IsShared is true if it exists on NFS or the like, so that other machines may have the same files.
	IsShared bool `json:"shared,omitempty"`
	// IsUnmounted is true if a missing or empty path may be on a disk that is not mounted.
	IsUnmounted bool `json:"unmounted,omitempty"`
	// Mark is the mark of its files, see [VolumeMarker], or "".
	Mark string `json:"mark,omitempty"`
	// Disk is the innermost mount point above a missing path.
	Disk string `json:"disk,omitempty"`
}
