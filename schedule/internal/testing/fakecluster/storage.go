package fakecluster

import (
	"context"
	"errors"
	"io/fs"
	"path/filepath"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/unit"
)

// EnableDisks restarts the daemons with files of their own.
func (w *World) EnableDisks() {
	w.Disk = w.TempDir()
	w.Configure = func(cfg *agent.Config) {
		id := cfg.Machine.ID
		cfg.Host.StateFile, cfg.SecretsDir, cfg.Host.JobsDir = filepath.Join(w.Disk, id), w.RunDir(id)+"/secrets", w.RunDir(id)+"/jobs"
	}
	w.EnableHealing()
}

// storage has the volumes of all machines. It is guarded by world.mu.
type storage struct {
	Copies  map[Place]DataCopy
	Hidden  map[Place]DataCopy // on a disk that the start of its unit mounts
	Written map[string]int     // starts by volume; nil if a start on other data is no error
}

type Place struct{ Machine, Volume string }

type DataCopy struct {
	Mark    string
	Starts  int
	Foreign bool // its file system keeps no marks
}

// useVolumes checks that a unit finds all that it has written. Like Podman, it creates a missing volume.
func (m *Model) useVolumes(u *ModelUnit) {
	for _, v := range unit.ProfileOf(u.Name, u.File).Volumes {
		at := Place{m.ID, v.Name}
		if c, ok := m.Hidden[at]; ok {
			m.Copies[at] = c
		}
		c := m.Copies[at]
		if m.Written != nil && c.Starts != m.Written[v.Name] {
			m.Errorf("%s starts on %s, where %s has seen %d starts, want %d", u.Name, m.ID, v.Name, c.Starts, m.Written[v.Name])
		}
		if c.Starts++; m.Written != nil {
			m.Written[v.Name] = c.Starts
		}
		m.Copies[at] = c
	}
}

func (m *Model) VolumeMark(_ context.Context, v unit.Volume) (string, error) {
	m.Mu.Lock()
	defer m.Mu.Unlock()
	c, err := m.find(v)
	return c.Mark, err
}

func (m *Model) MarkVolume(_ context.Context, v unit.Volume, mark string) error {
	m.Mu.Lock()
	defer m.Mu.Unlock()
	c, err := m.find(v)
	if c.Mark = mark; err == nil {
		m.Copies[Place{m.ID, v.Name}] = c
	}
	return err
}

func (m *Model) MayMount(u unit.Unit, _ unit.Volume) bool {
	return u.File.Value("X-Model", "Mounts") != ""
}

func (m *Model) find(v unit.Volume) (DataCopy, error) {
	c, ok := m.Copies[Place{m.ID, v.Name}]
	switch {
	case !ok:
		return c, fs.ErrNotExist
	case c.Foreign:
		return c, errors.ErrUnsupported
	}
	return c, nil
}

// Swap replaces a volume, and returns the old one. Without a next one, it removes the volume.
func (w *World) Swap(machine, volume string, next ...DataCopy) (old DataCopy) {
	w.Locked(func() {
		at := Place{Machine: machine, Volume: volume}
		old = w.Copies[at]
		if delete(w.Copies, at); next != nil {
			w.Copies[at] = next[0]
		}
	})
	return old
}
