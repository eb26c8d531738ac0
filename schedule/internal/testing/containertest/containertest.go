// Package containertest helps to write a Runner for a test that needs only a part of [unit.Containers].
package containertest

import (
	"context"
	"errors"
	"path/filepath"

	"github.com/strakeproject/strake/unit"
)

// Base implements [unit.Containers] for a machine without images, marks, health checks or kept containers. Only an
// absolute path can be a volume. Embed it, and write the methods that the test is about.
type Base struct{}

var _ unit.Containers = Base{}

func (Base) Supply(context.Context, unit.Unit, unit.SupplyOptions) (unit.Images, error) {
	return nil, nil
}

func (Base) UseImages(string, unit.Images) {}

func (Base) KeepImages(context.Context, []unit.Image) error { return nil }

func (Base) SupplyStamp(unit.Unit, unit.SupplyOptions) string { return "" }

func (Base) Fetch(context.Context, unit.Unit) error { return nil }

func (b Base) InspectVolume(ctx context.Context, v unit.Volume) (string, []byte, error) {
	path, err := b.VolumePath(ctx, v)
	return path, nil, err
}

func (Base) DefineVolume(context.Context, unit.Volume, []byte) error { return nil }

func (Base) VolumePath(_ context.Context, v unit.Volume) (string, error) {
	if !filepath.IsAbs(v.Name) {
		return "", errors.ErrUnsupported
	}
	return v.Name, nil
}

func (Base) CreateFolders(unit.Unit, func(string) (bool, error)) error { return nil }

func (Base) VolumeMark(context.Context, unit.Volume) (string, error) {
	return "", errors.ErrUnsupported
}

func (Base) MarkVolume(context.Context, unit.Volume, string) error { return errors.ErrUnsupported }

func (Base) MayMount(unit.Unit, unit.Volume) bool { return false }

func (Base) GuardVolumes(context.Context, unit.Unit, []unit.Volume, func(unit.Volume) bool) error {
	return nil
}

func (Base) HealthCheck(string) func(context.Context) error { return nil }

func (Base) RemoveContainers(context.Context, func(string) bool) error { return nil }
