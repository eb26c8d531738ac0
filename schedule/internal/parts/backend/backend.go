// Package backend has the interfaces through which the server of the API reaches the images, disks and findings of
// the machines. A method without a comment has the contract of the method of api.Client with its name.
package backend

import (
	"context"
	"io"

	"github.com/strakeproject/strake/schedule/internal/status/outdated"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Sources are the parts of a machine that serve requests.
type Sources struct {
	// Images pulls images. Default: such requests fail with status 501.
	Images ImageSource
	// Builder builds images. Default: such requests fail with status 501.
	Builder Builder
	// Runner has the journals of api.ThisMachine. Default: all journals need the store.
	Runner unit.Runner
	// Archives exports and imports volumes. Default: such requests fail with status 501.
	Archives VolumeArchiver
	// Backups lists the backups of a volume group. Default: its recovery points have only the last one.
	Backups BackupSource
	// Sizes counts the bytes of volumes and snapshots. Default: no size is known.
	Sizes SizeSource
	// Findings is the source of api.Client.Findings. Default: such requests fail with status 501.
	Findings FindingSource
	// RetryOrders serves api.Client.RetryOrders. It gets at least one host. Default: such requests have no effect.
	RetryOrders func(ctx context.Context, hosts []string) error
	// Outdated is asked before each read of states. Default: a state counts until it expires.
	Outdated outdated.Source
}

// ImageSource pulls images on the machines of the cluster.
type ImageSource interface {
	// PullImages gets the latest images of a unit on a machine, or on any if the ID is empty.
	PullImages(ctx context.Context, machineID string, u unit.Unit) (unit.Images, error)
}

// ImageChecker finds the images of a rollback before any unit stops. The server uses Sources.Images if that is one.
type ImageChecker interface {
	// CheckImages returns a *unit.LackError if the cluster cannot get one of the images of a unit.
	CheckImages(ctx context.Context, u unit.Unit, images unit.Images) error
}

// VolumeInspector looks at the images and disks of the machines, so that a plan can complete a Compose service.
// The server uses Sources.Images if that is one.
type VolumeInspector interface {
	ImageVolumes(ctx context.Context, machineID string, u unit.Unit, prepare bool) ([]string, error)
	FindVolumes(ctx context.Context, machineID string, names []string) (map[string]unit.VolumePresence, error)
}

// CheckInspector reads the HEALTHCHECK of an image, so that a plan can complete a Compose service.
// The server uses Sources.Images if that is one.
type CheckInspector interface {
	ImageCheck(ctx context.Context, machineID string, u unit.Unit, defaulted []string) ([]string, error)
}

// Builder builds images on the machines of the cluster.
type Builder interface {
	Build(ctx context.Context, b unit.Build, files io.Reader, output io.Writer) (unit.Image, error)
	BuildSources(ctx context.Context, ids []string) (map[string][]string, error)
}

// VolumeArchiver reads and writes the volumes of all machines as tar files.
type VolumeArchiver interface {
	ExportVolume(ctx context.Context, name, machineID string, w io.Writer) error
	ImportVolume(ctx context.Context, name, machineID string, r io.Reader) (kept string, err error)
}

// VolumeCreator is a [VolumeArchiver] that also makes new volumes.
type VolumeCreator interface {
	CreateVolume(ctx context.Context, name, machineID string, r io.Reader) error
}

// BackupSource reads the repository of the backups.
type BackupSource interface {
	// Backups returns a point for each backup that a restore of the group may take.
	Backups(ctx context.Context, g record.VolumeGroup) ([]record.RecoveryPoint, error)
}

// SizeSource asks the machines for the sizes of their data.
type SizeSource interface {
	Sizes(ctx context.Context, places []record.DataPlace) record.Sizes
}

// FindingSource knows what is wrong in the cluster.
type FindingSource interface {
	// Findings returns the list for api.Client.Findings.
	Findings(ctx context.Context) ([]record.Finding, error)
}

// SummarySource is a FindingSource that also has the rows of the applications. Without one, the server judges the records.
type SummarySource interface {
	Summary(ctx context.Context) ([]record.Application, []record.Finding, error)
}
