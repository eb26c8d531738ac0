package recordstore

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func forgetVolume(v *record.Volume) {
	v.Forgotten = true
	for i := range v.Users {
		v.Users[i].Free = true
	}
}

// volumeValue is the value of a volume's key. One key has all machines, so that a compare-and-swap
// decides which of them is first.
type volumeValue struct {
	Copies []record.Volume `json:"copies"`
}

func (l keyLayout) volume(name string) string {
	return l.key(volumesDir, fmt.Sprintf("%.16x", sha256.Sum256([]byte(name))))
}

// Volumes reads the records of all volumes, sorted by name. Forgotten ones are included.
func (r *Registry) Volumes(ctx context.Context) ([]record.Volume, error) {
	return readPart(ctx, r, (*Cache).Volumes, r.keys.key(volumesDir))
}

// Volumes is like [Registry.Volumes]. If Scope.Machine is set, it returns none.
func (c *Cache) Volumes() []record.Volume {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := slices.Concat(slices.Collect(maps.Values(c.records.volumes))...)
	slices.SortStableFunc(all, func(a, b record.Volume) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// RecordVolumes records that a machine has the volumes that a unit of the layout writes, and adds the
// records to the layout. It writes nothing if the layout has them. It fails if another process has
// recorded another machine since the layout was made; retry with a new layout.
func (r *Registry) RecordVolumes(ctx context.Context, l *layout.Layout, name, machine string) error {
	m := l.Members[name]
	if m == nil {
		return nil
	}
	if isGone, err := r.hasLeftItsData(ctx, l, m.Unit, machine); isGone || err != nil {
		return err
	}
	for _, v := range m.Profile.Volumes {
		user, known := record.VolumeUser{Unit: name, Source: v.Source, Free: m.IsFree()}, l.VolumesByName[v.Name]
		user.NoBackup = m.Options.LeavesOut(v.Name)
		isHere := func(c record.Volume) bool { return c.Machine == machine }
		if i := slices.IndexFunc(known, isHere); v.ReadOnly || i >= 0 && !known[i].Forgotten && slices.Contains(known[i].Users, user) && l.ApplicationOf(known[i], m) == known[i].Application {
			continue
		}
		copies, err := r.updateVolume(ctx, v.Name, func(copies []record.Volume) ([]record.Volume, error) {
			isGivenUp := slices.ContainsFunc(copies, func(c record.Volume) bool { return isHere(c) && c.Forgotten })
			for _, c := range copies {
				if isGivenUp && !user.Free && slices.Contains(c.Users, user) {
					return nil, fmt.Errorf("the data has moved to %s", c.Where())
				}
				if !user.Free && !isHere(c) && c.Binds() && !slices.ContainsFunc(known, func(k record.Volume) bool { return k.Machine == c.Machine && k.Binds() }) {
					return nil, fmt.Errorf("%s has just got its data", c.Where())
				}
				for i, u := range c.Users {
					c.Users[i].Left = u.Left || u.Unit == name && !isHere(c) && !m.Global()
				}
			}
			isNew := !slices.ContainsFunc(copies, isHere)
			if isNew {
				copies = append(copies, record.Volume{Name: v.Name, Machine: machine, Host: l.Names[machine].Name})
			}
			here := &copies[slices.IndexFunc(copies, isHere)]
			if isGivenUp {
				here.Backup = record.InPlaceBackup{}
			}
			if isGivenUp && !epoch.IsExcept(here.Epoch) {
				here.Epoch = epoch.Any
			}
			here.Users = append(slices.DeleteFunc(here.Users, func(u record.VolumeUser) bool {
				isPastRun := composefile.MayBeOneOff(u.Unit) && l.Members[u.Unit] == nil && u.Free == user.Free
				return isPastRun || u.Unit == name && u.Source == v.Source
			}), user)
			here.Forgotten, here.Application = false, l.ApplicationOf(*here, m)
			return copies, nil
		})
		if err != nil {
			return err
		}
		l.VolumesByName[v.Name] = copies
	}
	return nil
}

// hasLeftItsData reports whether a layout has seen that a record has dropped a unit, but not yet the end of the
// unit before that. Its records would undo a forget, or make an ended run a user again.
func (r *Registry) hasLeftItsData(ctx context.Context, l *layout.Layout, u record.Unit, machine string) (bool, error) {
	isDropped := func(v unit.Volume) bool {
		return slices.ContainsFunc(l.VolumesByName[v.Name], func(c record.Volume) bool {
			lacksRun := u.Profile.Compose.OneOff && !v.ReadOnly && !c.UsedBy(u.Name)
			return c.Machine == machine && (c.Forgotten || lacksRun)
		})
	}
	if u.Machine != machine || !slices.ContainsFunc(u.Profile.Volumes, isDropped) {
		return false, nil
	}
	present, err := r.Unit(ctx, u.Name)
	if errors.Is(err, ErrUnitNotFound) {
		return true, nil
	}
	return present.Machine != machine, err
}

// AdoptVolume records that a machine has the data of a volume, before the first unit writes it. That unit need not
// exist yet. It will run on this machine, and so will later users. AdoptVolume fails with an [*InvalidError] if the
// machine is down, or if the unit has this volume on another machine. A retry is safe.
func (r *Registry) AdoptVolume(ctx context.Context, name, machine string, user record.VolumeUser) error {
	if name == "" || user.Source == "" || unit.CheckName(user.Unit) != nil {
		return invalid.Errorf("to record a volume, set its name, and the unit and the source of its user")
	}
	c, err := r.snapshot(ctx)
	if err != nil {
		return err
	}
	records := c.Volumes()
	for _, v := range records {
		if v.Name == name && v.Machine != machine && !v.Forgotten && v.UsedBy(user.Unit) {
			return invalid.Errorf("%s has its volume %s on %s", user.Unit, name, v.Where())
		}
	}
	u := record.Unit{Name: user.Unit, DesiredState: record.Launched}
	u.Profile.Volumes = []unit.Volume{{Name: name, Source: user.Source}}
	l := layout.NewNamed([]record.Unit{u}, c.Machines(), records, c.Names())
	if err := l.CheckUp(machine); err != nil {
		return err
	}
	return r.RecordVolumes(ctx, l, u.Name, machine)
}

// ForgetVolume ends the record that a machine has a volume. The data stays on its disk, and the users of
// the volume may start on any machine, without that data. On a machine with an older copy, they wait until
// that copy is removed or accepted. It fails with an [*InvalidError] if there is
// no such record, or if the machine is up and has a unit that writes the volume.
func (r *Registry) ForgetVolume(ctx context.Context, name, machine string) error {
	if name == "" || machine == "" {
		return invalid.Errorf("to forget a volume, set its name and its machineID")
	}
	l, err := r.Layout(ctx)
	if err != nil {
		return err
	}
	var pinned []string
	isPooled := l.Groups.Of(name, machine).ID != "" // its parts leave the pool with it
	isMeant := func(v unit.Volume) bool { return v.Name == name || isPooled && strings.HasPrefix(v.Name, name+"/") }
	for _, m := range l.Sorted {
		if !slices.ContainsFunc(m.Profile.Volumes, func(v unit.Volume) bool { return isMeant(v) && !v.ReadOnly }) {
			continue
		}
		if _, up := l.Machines[machine]; up && (m.Machine == machine || m.Global() && m.DesiredState != record.Inactive) {
			return invalid.Conflictf("volume %s is in use: unload or destroy %s first", name, m.Name)
		}
		if m.Pinned == machine {
			pinned = append(pinned, m.Name)
		}
	}
	if err := r.leaveGroups(ctx, l, record.Move{From: machine, Volumes: []unit.Volume{{Name: name}}}); err != nil {
		return err
	}
	_, err = r.updateVolume(ctx, name, func(copies []record.Volume) ([]record.Volume, error) {
		i := slices.IndexFunc(copies, func(c record.Volume) bool { return c.Machine == machine })
		if i < 0 {
			return nil, invalid.NotFoundf("machine %s has no volume %s", l.MachineName(machine), name)
		}
		for _, unit := range pinned {
			if err := r.delete(ctx, r.keys.pin(unit), kv.DeleteOptions{}); err != nil {
				return nil, err
			}
		}
		if !copies[i].Forgotten {
			shunOldCopies(copies)
		}
		forgetVolume(&copies[i])
		return copies, nil
	})
	return err
}

// shunOldCopies keeps units from starting on the files of the records that are forgotten already.
func shunOldCopies(copies []record.Volume) {
	for i, c := range copies {
		if c.Forgotten && !epoch.IsExcept(c.Epoch) {
			copies[i].Epoch = epoch.Except(c.Epoch)
		}
	}
}

// updateVolume changes the key of a volume with compare-and-swap, and returns its new content.
func (r *Registry) updateVolume(ctx context.Context, name string, change func([]record.Volume) ([]record.Volume, error)) (copies []record.Volume, err error) {
	err = update(ctx, r, r.keys.volume(name), func(v *volumeValue) (ttl time.Duration, err error) {
		v.Copies, err = change(v.Copies)
		copies = v.Copies
		if len(copies) == 0 { // the key goes after its last record
			ttl = time.Minute
		}
		return ttl, err
	}, "machineID", "unit", "source")
	return copies, about("volume "+name, err)
}

// Repin is like Pin, but replaces an earlier pin. Engines that know no volume records obey only the pin.
func (r *Registry) Repin(ctx context.Context, unit, machine string) error {
	if err := checkKey(unit, machine); err != nil {
		return err
	}
	_, err := r.set(ctx, r.keys.pin(unit), machine, 0)
	return err
}
