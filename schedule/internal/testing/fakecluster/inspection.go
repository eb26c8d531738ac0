package fakecluster

import (
	"context"
	"errors"
	"strings"

	"github.com/strakeproject/strake/unit"
)

// Inspection is what the machines of a world tell a plan. It is guarded by world.mu.
type Inspection struct {
	Volumes  map[string][]string            // by image
	Found    map[string]unit.VolumePresence // by "MACHINE NAME"
	Silent   string                         // a machine
	Prepared int
}

func (w *World) ImageVolumes(_ context.Context, _ string, u unit.Unit, prepare bool) ([]string, error) {
	w.Mu.Lock()
	defer w.Mu.Unlock()
	if w.Inspection == nil {
		return nil, errors.ErrUnsupported
	}
	if prepare {
		w.Inspection.Prepared++
	}
	image := strings.TrimPrefix(u.File.Value("Container", "Image"), "docker.io/library/")
	targets, exists := w.Inspection.Volumes[image]
	if !exists {
		return nil, errors.New("the registry lacks " + image)
	}
	return targets, nil
}

func (w *World) FindVolumes(_ context.Context, machine string, names []string) (map[string]unit.VolumePresence, error) {
	w.Mu.Lock()
	defer w.Mu.Unlock()
	switch {
	case w.Inspection == nil:
		return nil, errors.ErrUnsupported
	case w.Inspection.Silent == machine:
		return nil, errors.New("timeout")
	}
	found := map[string]unit.VolumePresence{}
	for _, name := range names {
		found[name] = w.Inspection.Found[machine+" "+name]
	}
	return found, nil
}

// ImageCheck finds a check in each image whose name ends with "checked".
func (w *World) ImageCheck(_ context.Context, _ string, u unit.Unit, _ []string) ([]string, error) {
	w.Mu.Lock()
	defer w.Mu.Unlock()
	switch {
	case w.Inspection == nil:
		return nil, errors.ErrUnsupported
	case strings.HasSuffix(u.File.Value("Container", "Image"), "checked"):
		return []string{"HealthCmd=CMD /check", "HealthStartPeriod=1h0m0s"}, nil
	}
	return nil, nil
}

// Presences are by "MACHINE NAME".
type Presences = map[string]unit.VolumePresence

func (w *World) HaveFiles(found Presences, silent string) {
	w.Locked(func() {
		w.Inspection = &Inspection{Found: found, Silent: silent, Volumes: map[string][]string{"db:1": nil, "db:2": nil}}
	})
}
