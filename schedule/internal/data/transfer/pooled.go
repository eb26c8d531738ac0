//go:build linux

package transfer

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/schedule/internal/data/filetree"
	"github.com/strakeproject/strake/schedule/internal/data/pool"
	"github.com/strakeproject/strake/unit"
)

// Pooled keeps volumes in the subvolumes of a pool, and shows the live ones at their usual places:
//
//	SUBVOLUME/FOLDER/_data         the files of a volume; see Folder
//	SUBVOLUME/FOLDER/volume.json   see manifest
//
// See place.go for the mounts.
type Pooled struct {
	*pool.Pool
	// ViewDir is a folder for Present.
	ViewDir string
	// Boot repeats the mounts after a boot. It may be nil.
	Boot   *Boot
	Copier *Copier
	Runner interface {
		VolumePath(context.Context, unit.Volume) (string, error)
		ShipFolder(unit.Unit, unit.Volume) error
		RemoveVolume(context.Context, unit.Volume) error
	}
}

const dataName, manifestName = "_data", "volume.json"

// manifest has all that another machine needs to know about a volume, because a dead source cannot answer.
type manifest struct {
	unit.Volume
	// Settings are those of unit.Containers, as the machine with the subvolume Live has them.
	Settings []byte   `json:",omitempty"`
	Live     string   `json:",omitempty"`
	Parents  []parent `json:",omitempty"`
	// Private is true if systemd keeps the files below privateDir, for DynamicUser=.
	Private bool `json:",omitempty"`
}

const privateDir = "/var/lib/private/"

var oddCharacters = regexp.MustCompile(`[^\w.@-]+`)

// Folder returns the name of a volume in a subvolume, which is also the tag of its backups.
func Folder(volume string) string {
	if plain := strings.Trim(oddCharacters.ReplaceAllString(volume, "-"), "-."); plain != volume {
		return fmt.Sprintf("%.100s+%.4x", plain, sha256.Sum256([]byte(volume)))
	}
	return volume
}

func isPodmans(v unit.Volume) bool { return !v.IsFolder() && !filepath.IsAbs(v.Name) }

func (p Pooled) folder(name string, v unit.Volume) string {
	return filepath.Join(p.Path(name), Folder(v.Name))
}

func (p Pooled) data(name string, v unit.Volume) string {
	return filepath.Join(p.folder(name, v), dataName)
}

func (p Pooled) manifests(name string) (all []manifest, _ error) {
	entries, err := os.ReadDir(p.Path(name))
	for _, e := range entries {
		var m manifest
		text, err := os.ReadFile(filepath.Join(p.Path(name), e.Name(), manifestName))
		if errors.Is(err, fs.ErrNotExist) || !e.IsDir() { // Adopt was interrupted
			continue
		}
		if err = cmp.Or(err, json.Unmarshal(text, &m)); err != nil {
			return nil, fmt.Errorf("%s: %w", p.Path(name), err)
		}
		all = append(all, m)
	}
	return all, err
}

// find returns the manifest of a volume, or of the one that contains it.
func (p Pooled) find(name, volume string) (manifest, error) {
	all, err := p.manifests(name)
	if i := slices.IndexFunc(all, func(m manifest) bool { return strings.HasPrefix(volume+"/", m.Name+"/") }); i >= 0 {
		return all[i], nil
	}
	return manifest{}, cmp.Or(err, fmt.Errorf("volume %s in %s: %w", volume, p.Path(name), fs.ErrNotExist))
}

func (p Pooled) write(name string, m manifest) error {
	text, _ := json.Marshal(m) // cannot fail
	return atomicfile.Write(filepath.Join(p.folder(name, m.Volume), manifestName), bytes.NewReader(text), atomicfile.Options{Mode: 0o600, Sync: true})
}

// Volumes returns the volumes in a subvolume.
func (p Pooled) Volumes(name string) (all []unit.Volume, _ error) {
	manifests, err := p.manifests(name)
	for _, m := range manifests {
		all = append(all, m.Volume)
	}
	return all, err
}

// Expect fails if this machine could not show the volume of another one, because it has other data in that place.
func (p Pooled) Expect(ctx context.Context, v unit.Volume) error {
	place, err := p.place(ctx, manifest{Volume: v})
	if err != nil || p.isAttached(v, place) || isEmptyFile(place) {
		return err
	}
	return cmp.Or(checkPlace(place), p.Copier.checkUnused(ctx, incoming{Volume: v, path: place}))
}

func checkName(v unit.Volume) error {
	if strings.Contains(v.Name, "$") || isPodmans(v) && strings.Contains(v.Name, "/") {
		return errors.New("the files do not tell its place")
	}
	return nil
}

// MakeRoom prepares Adopt for some volumes, and fails if that would. Their units may still run.
func (p Pooled) MakeRoom(ctx context.Context, volumes []unit.Volume) error {
	if err := p.Mount(ctx, true); err != nil {
		return err
	}
	var size int64
	for _, v := range volumes {
		place, _, err := p.Copier.inspect(ctx, v)
		if err = cmp.Or(checkName(v), err); err == nil {
			err = checkPlace(place)
		}
		if err == nil {
			var usage filetree.Usage
			usage, err = filetree.Measure(ctx, place)
			size += usage.Space(0)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("volume %s: %w", v.Name, err)
		}
	}
	return p.Grow(ctx, size)
}

// Adopt copies a volume of a unit from its place into a subvolume that lacks it. A new volume is empty.
func (p Pooled) Adopt(ctx context.Context, name string, u unit.Unit, v unit.Volume) error {
	if err := p.MakeRoom(ctx, []unit.Volume{v}); err != nil {
		return err
	}
	isDynamic := slices.Contains([]string{"yes", "true", "on", "1"}, strings.ToLower(u.File.Value("Service", "DynamicUser")))
	m := manifest{Volume: v, Private: isDynamic && strings.HasPrefix(v.Name, "/var/lib/")}
	place, err := p.place(ctx, manifest{Volume: v})
	if err == nil && p.isAttached(v, place) { // it has left another group
		err = p.detach(v, place)
	}
	_, missing := os.Lstat(place)
	isShipped := err == nil && missing != nil && v.IsFolder()
	if isShipped {
		err = p.Runner.ShipFolder(u, v)
	}
	if err = cmp.Or(err, os.RemoveAll(p.folder(name, v)), os.Mkdir(p.folder(name, v), 0o700)); err != nil {
		return err
	}
	if _, err = os.Lstat(place); errors.Is(err, fs.ErrNotExist) {
		err = os.Mkdir(p.data(name, v), 0o755)
	} else if err == nil {
		m.Parents, err = parentsOf(place), filetree.Copy(ctx, place, p.data(name, v), func(int64) {})
	}
	if err != nil {
		return errors.Join(err, os.RemoveAll(p.folder(name, v)))
	}
	if isShipped { // the unit has never run on these files
		defer os.RemoveAll(place)
	}
	return p.write(name, m)
}

// Release puts a copy of a volume in its place, instead of the live data.
func (p Pooled) Release(ctx context.Context, live string, v unit.Volume) error {
	if err := p.Attach(ctx, live, v); err != nil {
		return err
	}
	m, _ := p.find(live, v.Name) // Attach has read both
	place, _ := p.place(ctx, m)
	beside := incoming{path: place + "+"}
	if isPodmans(v) {
		beside.path = filepath.Dir(place) + "+"
	}
	defer os.RemoveAll(beside.staging())
	tree := filepath.Join(beside.staging(), dataName)
	err := cmp.Or(os.RemoveAll(beside.staging()), copyOut(ctx, p.data(live, v), tree, func(int64) {}))
	if err == nil {
		err = p.detach(v, place)
	}
	if err == nil {
		_, err = install(tree, place)
	}
	return err
}

// copyOut copies a tree into a new private folder, if its disk has room.
func copyOut(ctx context.Context, from, to string, report func(int64)) (err error) {
	v := incoming{path: to}
	v.Usage, err = filetree.Measure(ctx, from)
	if err = cmp.Or(err, os.MkdirAll(filepath.Dir(to), 0o700), v.checkDisk(map[uint64]demand{})); err != nil {
		return err
	}
	return filetree.Copy(ctx, from, to, report)
}

// Extract copies each volume of a subvolume to DIR/FOLDER. It needs no manifests, which a damaged backup may lack.
func (p Pooled) Extract(ctx context.Context, name, dir string, report func(bytes int64)) error {
	if entries, _ := os.ReadDir(dir); len(entries) > 0 {
		return fmt.Errorf("%s is not empty", dir)
	}
	var done int64
	folders, err := os.ReadDir(p.Path(name))
	for _, folder := range folders {
		data := filepath.Join(p.Path(name), folder.Name(), dataName)
		if _, missing := os.Lstat(data); errors.Is(missing, fs.ErrNotExist) || !folder.IsDir() {
			continue
		}
		err = errors.Join(err, copyOut(ctx, data, filepath.Join(dir, folder.Name()), func(n int64) { done += n / 2; report(done) }))
	}
	return err
}

// Drop deletes a volume from live data.
func (p Pooled) Drop(ctx context.Context, live string, v unit.Volume) error {
	if err := p.Detach(ctx, live, v); err != nil {
		return err
	}
	if err := os.RemoveAll(p.data(live, v)); err != nil {
		return err
	}
	return os.RemoveAll(p.folder(live, v))
}

// CopyVolume copies a volume into another subvolume, in place of an unfinished copy. Its manifest comes last.
func (p Pooled) CopyVolume(ctx context.Context, from, to string, v unit.Volume) error {
	m, err := p.find(from, v.Name)
	if err != nil {
		return err
	}
	if err := cmp.Or(os.RemoveAll(p.folder(to, v)), os.Mkdir(p.folder(to, v), 0o700)); err != nil {
		return err
	}
	err = p.Guard(ctx, func(int64) {}, func(ctx context.Context) error {
		return filetree.Copy(ctx, p.data(from, v), p.data(to, v), func(int64) {})
	})
	if err != nil {
		return err
	}
	return p.write(to, m)
}

// Describe brings the settings in live data up to date. If the Runner does not answer, the old ones stay.
func (p Pooled) Describe(ctx context.Context, live string) error {
	all, err := p.manifests(live)
	for _, m := range all {
		path, settings, unknown := p.Copier.inspect(ctx, m.Volume)
		if unknown == nil && isSame(path, p.data(live, m.Volume)) && (m.Live != live || !bytes.Equal(settings, m.Settings)) {
			m.Settings, m.Live = settings, live
			err = errors.Join(err, p.write(live, m))
		}
	}
	return err
}

// Sum returns a hash of all volumes in a subvolume.
func (p Pooled) Sum(ctx context.Context, name string) (string, error) {
	sum, err := filetree.Sum(ctx, p.Path(name))
	return fmt.Sprintf("%x", sum), err
}

// pathOf returns the files of a volume or of a part of it. It follows no link that a container has made.
func (p Pooled) pathOf(name, volume string) (string, manifest, error) {
	m, err := p.find(name, volume)
	if err != nil {
		return "", m, err
	}
	root, err := filepath.EvalSymlinks(p.data(name, m.Volume))
	path := root + strings.TrimPrefix(volume, m.Name)
	if real, _ := filepath.EvalSymlinks(path); err == nil && real != path {
		err = fmt.Errorf("it is missing, or a link leads it out of %s", m.Name)
	}
	return path, m, err
}

// Export writes a volume of a snapshot as a tar file.
func (p Pooled) Export(ctx context.Context, name, volume string, w io.Writer) error {
	path, _, err := p.pathOf(name, volume)
	if err != nil {
		return err
	}
	return filetree.WriteSnapshot(ctx, w, path, filepath.Base(volume))
}

// Import replaces a volume in live data. It calls keep when the tar file is complete, and before the exchange.
func (p Pooled) Import(ctx context.Context, live, volume string, r io.Reader, keep func() error) error {
	path, m, err := p.pathOf(live, volume)
	if _, errUsed := p.Copier.findUnused(ctx, volume); err != nil || errUsed != nil {
		return cmp.Or(errUsed, err)
	}
	var tree string
	in := incoming{path: path}
	defer os.RemoveAll(in.staging())
	err = cmp.Or(os.RemoveAll(in.staging()), p.Guard(ctx, func(int64) {}, func(ctx context.Context) (err error) {
		tree, err = in.unpack(ctx, r)
		return err
	}))
	if err == nil {
		_, err = p.Copier.findUnused(ctx, volume)
	}
	if err == nil {
		err = keep()
	}
	if err == nil && volume == m.Name {
		err = p.Detach(ctx, live, m.Volume)
	}
	if err == nil {
		err = os.NewSyscallError("exchange "+path, unix.Renameat2(unix.AT_FDCWD, tree, unix.AT_FDCWD, path, unix.RENAME_EXCHANGE))
	}
	return errors.Join(err, atomicfile.SyncDir(filepath.Dir(path)), p.Attach(ctx, live, m.Volume))
}
