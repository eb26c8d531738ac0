package unit

import "context"

// Containers is what a [Runner] of containers can do beyond running units. Package unit/quadlet implements it.
//
// With it, a unit has the same images on each machine and each day, and starts only on its own data. With other
// Runners, only absolute paths can move between machines.
type Containers interface {
	// Supply checks all that the start of a unit needs, and gets the images of its [Profile]. It changes no loaded unit,
	// and may take long. The result has the images that the machine has, also after an error. It may lack an
	// image that the start can get. If the machine cannot run the unit, the error is a [*LackError].
	Supply(ctx context.Context, u Unit, o SupplyOptions) (Images, error)
	// UseImages sets the images for the next calls of Load and [Preparer.Prepare], until Unload.
	UseImages(name string, images Images)
	// KeepImages removes the images that Supply has pulled, unless they are needed now, or were at the last call.
	KeepImages(ctx context.Context, needed []Image) error
	// SupplyStamp returns a text that changes when the machine gains or loses something that the unit needs.
	// The Images of the options are the last result of Supply. It must cost little.
	SupplyStamp(u Unit, o SupplyOptions) string
	// Fetch gets what the start of a unit would download. It changes no loaded unit, and may take long.
	Fetch(ctx context.Context, u Unit) error

	// InspectVolume returns the path for the files of a volume, and its settings in a format of the Runner.
	// The error matches fs.ErrNotExist if the volume has no path before DefineVolume.
	InspectVolume(ctx context.Context, v Volume) (path string, settings []byte, err error)
	// DefineVolume takes over the settings from another machine, or the defaults if they are nil. It changes no
	// file of the volume.
	DefineVolume(ctx context.Context, v Volume, settings []byte) error
	// VolumePath is like InspectVolume, but also tells where a missing volume would be.
	VolumePath(ctx context.Context, v Volume) (string, error)
	// CreateFolders creates the paths that a plan has found on no machine, if they are missing and isNew accepts
	// them. It creates nothing below a mount point that is not mounted. Call it before Load.
	CreateFolders(u Unit, isNew func(path string) (bool, error)) error

	// VolumeMark returns the mark of a volume, or "". A mark is a text that is attached to the files. It is no file, and
	// is gone when the files are removed or replaced. The error matches fs.ErrNotExist if the machine has no such files,
	// and errors.ErrUnsupported if their file system keeps no marks.
	VolumeMark(ctx context.Context, v Volume) (string, error)
	// MarkVolume returns when the mark is on the disk.
	MarkVolume(ctx context.Context, v Volume, mark string) error
	// MayMount reports whether the files may appear only in the start of the unit.
	MayMount(u Unit, v Volume) bool
	// GuardVolumes lets each start of a loaded unit fail unless the volumes have the files that they have now. If isRight
	// rejects these files, the start fails unless it mounts others. The guard lasts until the next call, or Unload.
	// GuardVolumes neither stops nor starts the unit. The guard also covers the starts for a timer or for Restart=,
	// even after the program has ended.
	GuardVolumes(ctx context.Context, u Unit, volumes []Volume, isRight func(Volume) bool) error

	// HealthCheck returns the check of a loaded unit, or nil. The check returns why the unit is unhealthy,
	// or ErrStarting. It sees failures inside an active unit. Get a new check for each run of the unit.
	HealthCheck(name string) func(context.Context) error
	// RemoveContainers asks hasLeft about each unit that has a container and is not loaded. If the answer is
	// true, it removes the container. Its volumes stay. Until then, the container of a Compose service outlasts
	// its run, Unload and a reboot.
	RemoveContainers(ctx context.Context, hasLeft func(name string) bool) error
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
	// Mark is the mark of its files, see [Containers], or "".
	Mark string `json:"mark,omitempty"`
	// Disk is the innermost mount point above a missing path.
	Disk string `json:"disk,omitempty"`
	// HasConflict is only for a name from quadlet.ShippedFiles. It is true if that file would replace one that a container
	// has made or changed.
	HasConflict bool `json:"conflict,omitempty"`
}
