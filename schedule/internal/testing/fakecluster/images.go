package fakecluster

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/unit"
)

// images is the registry of a world, and Podman's images on each machine. An image is a text such as "x-v1".
// One with "bad" in it exits. The name "missing" has none. All fields are guarded by world.mu.
type images struct {
	tags     map[string]string          // by name; a missing name has its first version
	IsDown   bool                       // the registry does not answer
	LookTime time.Duration              // that Supply takes
	Local    map[string]map[string]bool // by machine; true after a call of KeepImages without it
	LocalTag map[[2]string]string       // by machine and name
	Paths    map[string]string          // the machines that have a path; all have the other paths
	Last     map[string]start           // by unit
	ran      map[unit.Hash]string       // the last image of each file
	Damaged  map[[2]string]bool         // by machine and image; a unit with it exits
	NoRoom   map[string]bool            // machines that can get no further image
}

type start struct {
	image    string
	isPulled bool
}

func newImages() images {
	return images{
		tags: map[string]string{}, Local: map[string]map[string]bool{}, LocalTag: map[[2]string]string{},
		Paths: map[string]string{}, Last: map[string]start{}, ran: map[unit.Hash]string{},
		Damaged: map[[2]string]bool{}, NoRoom: map[string]bool{},
	}
}

func (w *World) Push(name, version string) { w.Locked(func() { w.tags[name] = name + "-" + version }) }

// GetImage returns the image that "podman run" would take for a name, or else for a digest. It returns "" if there is none.
func (m *Model) GetImage(name, digest string, mustPull bool) string {
	image := digest
	if digest == "" && !mustPull {
		image = m.LocalTag[[2]string{m.ID, name}]
	}
	if _, ok := m.Local[m.ID][image]; !ok {
		if m.IsDown || m.NoRoom[m.ID] || name == "missing" {
			return ""
		}
		if digest == "" {
			if image = m.tags[name]; image == "" {
				image = name + "-v1"
			}
			m.LocalTag[[2]string{m.ID, name}] = image
		}
	}
	m.Local[m.ID][image] = false
	return image
}

func (m *Model) Supply(_ context.Context, u unit.Unit, o unit.SupplyOptions) (unit.Images, error) {
	var delay time.Duration
	if m.Locked(func() { delay = m.LookTime }); delay > 0 {
		time.Sleep(delay)
	}
	m.Mu.Lock()
	defer m.Mu.Unlock()
	p, found := unit.ProfileOf(u.Name, u.File), unit.Images{}
	for _, path := range p.Paths {
		if on, isRare := m.Paths[path]; isRare && !strings.Contains(on, m.ID) && !o.Pull {
			return nil, &unit.LackError{Reason: path + " does not exist", Path: true}
		}
	}
	for _, use := range p.Images {
		digest := o.Images[use.Name].ID
		if loaded := m.Units[u.Name]; o.Adopt && loaded != nil && loaded.IsActive() {
			digest = loaded.image
		}
		image := m.GetImage(use.Name, digest, o.Pull || use.Refresh)
		if image == "" {
			return found, &unit.LackError{Reason: "no such image"}
		}
		if !o.Distrust.IsZero() {
			delete(m.Damaged, [2]string{m.ID, image})
		}
		found[use.Name] = unit.Image{Repository: use.Name, ID: image, Digests: []string{image}}
	}
	return found, nil
}

func (m *Model) UseImages(name string, all unit.Images) { m.Locked(func() { m.pins[name] = all }) }

func (m *Model) KeepImages(_ context.Context, needed []unit.Image) error {
	m.Mu.Lock()
	defer m.Mu.Unlock()
	for image, again := range m.Local[m.ID] {
		isNeeded := slices.ContainsFunc(needed, func(i unit.Image) bool { return i.ID == image })
		if m.Local[m.ID][image] = !isNeeded; again && !isNeeded {
			delete(m.Local[m.ID], image)
		}
	}
	return nil
}

func (w *World) PullImages(ctx context.Context, machine string, u unit.Unit) (unit.Images, error) {
	var m *Model
	w.Locked(func() {
		if m = w.Machines[machine]; m == nil {
			m = w.Machines[slices.Min(slices.Collect(maps.Keys(w.Machines)))]
		}
	})
	return m.Supply(ctx, u, unit.SupplyOptions{Pull: true})
}

// chooseImage checks that only a pull, its rollback, and Pull=always change the image of a unit.
func (m *Model) chooseImage(u *ModelUnit) {
	name := u.File.Value("Container", "Image")
	if name == "" {
		return
	}
	u.image = m.GetImage(name, m.pins[u.Name][name].ID, false)
	pulled, last := u.File.Images()[name].ID, m.Last[u.Name]
	switch {
	case pulled != "" && u.image != pulled:
		m.Errorf("%s starts with %q on %s, but its pull has found %s", u.Name, u.image, m.ID, pulled)
	case pulled != "" || !strings.HasPrefix(last.image, name+"-") || u.image == last.image || m.pins[u.Name] == nil && m.IsOld:
	case (!last.isPulled && !strings.Contains(last.image, "bad") || m.ran[u.Hash] != u.image) && u.File.Value("Container", "Pull") == "":
		m.Errorf("%s starts with %q on %s, after %s", u.Name, u.image, m.ID, last.image)
	}
	m.Last[u.Name], m.ran[u.Hash] = start{u.image, pulled != ""}, u.image
}

// ImagesOf returns the images that the instances of a unit run, in the order of their names.
func (w *World) ImagesOf(prefix string) string {
	byName := map[string]string{}
	w.Locked(func() {
		for _, m := range w.Machines {
			for name, u := range m.Units {
				if strings.HasPrefix(name, prefix) && u.IsActive() {
					byName[name+m.ID] = u.image
				}
			}
		}
	})
	var all []string
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		all = append(all, byName[name])
	}
	return strings.Join(all, " ")
}

func (w *World) KeptOwnImages(ctx context.Context) ([]unit.Image, error) {
	kept, err := w.Registry.KeptImages(ctx, new(recordstore.ImageCache))
	return slices.DeleteFunc(recordstore.ImagesOf(kept), func(image unit.Image) bool { return !image.IsOwn() }), err
}
