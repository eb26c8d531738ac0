//go:build linux

package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/schedule/internal/data/pool"
	"github.com/strakeproject/strake/unit"
)

// This file shows live data at the usual place of a volume. Each place is a bind mount, because tar, StateDirectory= and
// the options :U and :Z follow no link.
//
// A volume of Podman also gets a shield: the folder above its files is a read-only mount of itself. "podman volume prune"
// stops at that folder, and would otherwise delete the live data. Podman writes that folder when it creates the volume,
// so the shield comes only afterwards.
//
// Up to version 0.5.0, that folder was a link into the pool. Settle replaces such a link.

// place returns the path at which the units find a volume.
func (p Pooled) place(ctx context.Context, m manifest) (string, error) {
	path, err := p.Runner.VolumePath(ctx, m.Volume)
	if m.Private {
		path = privateDir + strings.TrimPrefix(path, "/var/lib/")
	}
	outer, inner := path, ""
	if isPodmans(m.Volume) { // the folder of the volume may be a link into the pool
		outer, inner = filepath.Dir(filepath.Dir(path)), filepath.Join(m.Name, dataName)
	}
	if real, missing := filepath.EvalSymlinks(outer); missing == nil {
		path = filepath.Join(real, inner)
	}
	return path, err
}

func isSame(a, b string) bool {
	x, errA := os.Stat(a)
	y, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(x, y)
}

var ourMount = regexp.MustCompile(`/live-\w+/[^/]+/` + dataName)

var systemFolder = regexp.MustCompile(`^/(etc|usr|var|var/(lib|log|cache)|var/lib/(strake|fleet|containers)|home|root|boot)?$`)

// checkPlace fails if the files at a place cannot make way.
func checkPlace(place string) error {
	switch foreign, _ := mountsAt(place); {
	case systemFolder.MatchString(place):
		return fmt.Errorf("%s belongs to the system: mount it with :ro, or name a folder in it", place)
	case foreign != nil:
		return fmt.Errorf("%s is a mount point: mount it with :ro, or name a folder on that disk", foreign[0])
	}
	return nil
}

// Shows returns nil if the place of a volume shows the live data.
func (p Pooled) Shows(ctx context.Context, live string, v unit.Volume) error {
	m, err := p.find(live, v.Name)
	if err != nil {
		return err
	}
	place, err := p.place(ctx, m)
	if err == nil && !isSame(place, p.data(live, m.Volume)) {
		err = fmt.Errorf("%s has other files, or none", place)
	}
	return err
}

// makeWayForPrivate prepares the place of a volume below privateDir. A move leaves a real folder where systemd wants its
// link, and systemd would fail to rename that folder.
func makeWayForPrivate(v unit.Volume) error {
	if info, err := os.Lstat(v.Name); err == nil && info.IsDir() {
		if _, err := setAside(v.Name); err != nil {
			return err
		}
	}
	return os.MkdirAll(privateDir, 0o700)
}

// Detach empties the place of a volume if it shows this subvolume.
func (p Pooled) Detach(ctx context.Context, live string, v unit.Volume) error {
	m, err := p.find(live, v.Name)
	if err != nil {
		return err
	}
	place, err := p.place(ctx, m)
	if err != nil {
		return err
	}
	if !isSame(place, p.data(live, v)) {
		p.Boot.forget(bind{p.data(live, v), place})
		return nil
	}
	return p.detach(v, place)
}

// mountsAt returns the mount points at or below a path that show no volume of a pool, and whether the path shows one.
func mountsAt(path string) (foreign []string, isOurs bool) {
	for _, m := range pool.Mounts() {
		switch {
		case !strings.HasPrefix(m.Point+"/", strings.TrimSuffix(path, "/")+"/"):
		case ourMount.MatchString(m.Root):
			isOurs = isOurs || m.Point == path
		default:
			foreign = append(foreign, m.Point)
		}
	}
	return foreign, isOurs
}

func (p Pooled) isLinked(v unit.Volume, place string) bool {
	target, _ := os.Readlink(filepath.Dir(place)) // most folders are no links
	return isPodmans(v) && strings.HasPrefix(target, p.Dir+"/")
}

// isAttached reports whether a place shows any subvolume.
func (p Pooled) isAttached(v unit.Volume, place string) bool {
	_, isOurs := mountsAt(place)
	return isOurs || p.isLinked(v, place)
}

func hasShield(v unit.Volume, place string) bool {
	dir := filepath.Dir(place)
	isShield := func(m pool.Mount) bool { return m.Point == dir && m.IsReadOnly && filepath.Base(m.Root) == v.Name }
	return isPodmans(v) && pool.IsMountPoint(dir) && slices.ContainsFunc(pool.Mounts(), isShield)
}

// bind is a mount of a place. In a shield, both paths are the same.
type bind struct{ source, target string }

func shieldOf(place string) bind { return bind{filepath.Dir(place), filepath.Dir(place)} }

func (b bind) isShield() bool { return b.source == b.target }

// mount does nothing if the mount exists.
func (b bind) mount() error {
	if pool.IsMountPoint(b.target) && isSame(b.source, b.target) {
		return nil
	}
	err := unix.Mount(b.source, b.target, "", unix.MS_BIND|unix.MS_REC, "")
	if err == nil && b.isShield() {
		err = unix.Mount("", b.target, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, "")
	}
	return os.NewSyscallError("mount "+b.target, err)
}

// show makes a mount, for now and for the next boot.
func (p Pooled) show(b bind) error {
	if err := b.mount(); err != nil {
		return err
	}
	p.Boot.add(b)
	return nil
}

// Attach shows the live data at the place of a volume. Other files there become PATH.kept-1 and so on.
func (p Pooled) Attach(ctx context.Context, live string, v unit.Volume) error {
	m, err := p.find(live, v.Name)
	if err != nil || p.Shows(ctx, live, v) == nil && !p.isPruned(ctx, m) {
		return err
	}
	v = m.Volume
	place, errPlace := p.place(ctx, m)
	data, err := os.Lstat(p.data(live, v))
	if err = cmp.Or(err, errPlace); err == nil {
		err = cmp.Or(p.detach(v, place), checkPlace(place))
	}
	// Podman sets the owner of a volume when it defines it. That must come before the mount.
	if err == nil && m.Settings != nil && (m.Live != live || isPodmans(v)) {
		err = p.Copier.define(ctx, incoming{Volume: v, summary: summary{Settings: m.Settings}})
	}
	if err == nil && m.Private {
		err = makeWayForPrivate(v)
	}
	if err == nil && isPodmans(v) {
		_ = unix.Rmdir(place) // succeeds only if it is empty
		m.Parents = nil
	}
	root := rootOf(v, place)
	if err == nil {
		err = makeParents(filepath.Dir(root), m.Parents)
	}
	if err == nil {
		_, err = setAside(root)
	}
	if err == nil {
		err = makeMountPoint(place, data.IsDir())
	}
	if err == nil {
		err = p.show(bind{p.data(live, v), place})
	}
	if err == nil && isPodmans(v) && m.Settings != nil {
		err = p.show(shieldOf(place))
	}
	return err
}

// rootOf returns the path that belongs to a volume as a whole.
func rootOf(v unit.Volume, place string) string {
	if isPodmans(v) {
		return filepath.Dir(place)
	}
	return place
}

func makeMountPoint(place string, isDir bool) error {
	if isDir {
		return os.MkdirAll(place, 0o700)
	}
	return os.WriteFile(place, nil, 0o600)
}

// isPruned reports whether Podman has forgotten a volume. It would define it again with root as the owner.
func (p Pooled) isPruned(ctx context.Context, m manifest) bool {
	if !isPodmans(m.Volume) || m.Settings == nil {
		return false
	}
	_, _, err := p.Copier.inspect(ctx, m.Volume)
	return errors.Is(err, fs.ErrNotExist)
}

// Settle completes the mounts of a volume whose place shows the live data, and stops no unit for that. It reports false
// if it must be called again.
func (p Pooled) Settle(ctx context.Context, live string, v unit.Volume) (isDone bool, _ error) {
	m, err := p.find(live, v.Name)
	if err != nil {
		return false, err
	}
	place, err := p.place(ctx, m)
	if err != nil || !isSame(place, p.data(live, v)) {
		return false, err
	}
	if p.isLinked(v, place) {
		if err := replaceLink(place); err != nil {
			return false, err
		}
	}
	if err := p.show(bind{p.data(live, v), place}); err != nil || !isPodmans(v) {
		return err == nil, err
	}
	if m.Settings == nil { // Attach needs them after a prune
		if err := p.Describe(ctx, live); err != nil {
			return false, err
		}
		if m, err = p.find(live, v.Name); err != nil || m.Settings == nil {
			return false, err
		}
	}
	return true, p.show(shieldOf(place))
}

// replaceLink puts an empty mount point in the place of a volume of Podman. A running container keeps its own mount.
func replaceLink(place string) error {
	dir := filepath.Dir(place)
	next := incoming{path: dir}.staging()
	if err := cmp.Or(os.RemoveAll(next), os.MkdirAll(filepath.Join(next, dataName), 0o700)); err != nil {
		return err
	}
	if err := unix.Renameat2(unix.AT_FDCWD, next, unix.AT_FDCWD, dir, unix.RENAME_EXCHANGE); err != nil {
		return os.NewSyscallError("exchange "+dir, err)
	}
	return os.Remove(next)
}

// detach empties a place that shows any subvolume.
func (p Pooled) detach(v unit.Volume, place string) error {
	dir := filepath.Dir(place)
	if p.isLinked(v, place) {
		return errors.Join(os.Remove(dir), os.Mkdir(dir, 0o700), os.Mkdir(place, 0o755))
	}
	p.Boot.remove(place)
	if hasShield(v, place) {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			return os.NewSyscallError("unmount "+dir, err)
		}
	}
	if !p.isAttached(v, place) { // the mount may have gone with the shield
		return nil
	}
	if err := unix.Unmount(place, unix.MNT_DETACH); err != nil {
		return os.NewSyscallError("unmount "+place, err)
	}
	if isPodmans(v) {
		return nil
	}
	return os.Remove(place)
}

// Repair repairs the pool, and mounts all live data again.
func (p Pooled) Repair(ctx context.Context) error {
	if err := p.Pool.Repair(ctx); err != nil {
		return err
	}
	p.Boot.mountAll()
	return nil
}
