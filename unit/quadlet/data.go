package quadlet

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/bundlefile"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// The layout of Config.DataDir:
//
//	notes.container/data/            the folder with this unit.Volume.Name
//	.shipped                         JSON: the shipped version of each file
//	.kept/notes.container/data/F.V   what a container had made of version V of the shipped file F, until an overwrite
//	.addresses/shop_default.json     the addresses on a network, see address.go
//	.slots/shop-web.container        the slot of a kept container, see slot.go
const (
	shippedFile  = ".shipped"
	keptDir      = ".kept"
	addressesDir = ".addresses"
	slotsDir     = ".slots"
	unshipped    = "local" // in place of V, for a file that the container has created
	// replacedSuffix marks a folder that version 0.4.0 was replacing by its copy from memory at a power cut.
	replacedSuffix = ".rescue-old"
)

// unpacked is a unit with its files.
type unpacked struct {
	podman.Bundle
	modes   bundlefile.Modes
	account podman.Account    // of Owner=; set only for a Load
	user    bundlefile.Owner  // of a Compose service whose file has no number for it; set only for a Load
	folders map[string]string // unit.Volume.Name by source, for the relative paths that hold data
}

func unpack(u unit.Unit) unpacked {
	main, files := u.File.SplitFiles()
	b := unpacked{Bundle: bundlefile.Open(u.Name, main, files), modes: bundlefile.ReadModes(main), folders: map[string]string{}}
	for _, v := range unit.ProfileOf(u.Name, u.File).Volumes {
		if v.IsFolder() {
			b.folders[v.Source] = v.Name
		}
	}
	return b
}

// shipped is a file or directory of a bundle.
type shipped struct {
	text string
	bundlefile.Mode
	unit       string
	isOptional bool // the user's folder may lack it, see KeepsFiles
}

// content returns the files and directories at a relative path. Their names begin with target instead.
func (b unpacked) content(source, target string) (map[string]shipped, error) {
	users := map[string]bundlefile.Owner{} // by mount
	for _, p := range b.Parts {
		user, group, _ := strings.Cut(p.Get("User"), ":")
		uid, _ := strconv.Atoi(user) // only the image knows the number of a name
		gid, _ := strconv.Atoi(cmp.Or(group, p.Get("Group")))
		for _, m := range b.Mounts(p) {
			if podman.IsRelative(m.Source) && uid != 0 {
				users[path.Clean(p.Expand(m.Source))] = bundlefile.Owner{UID: uid, GID: gid}
			}
		}
	}
	all := map[string]shipped{}
	isCompose := slices.Contains(b.Parts[0].Values("Container", "Label"), podman.KeepsVolumesLabel+"=true")
	add := func(name string, isDir bool) {
		if rest, ok := strings.CutPrefix(podman.Relative(name)+"/", source+"/"); ok {
			m := cmp.Or(b.modes[name], bundlefile.DefaultMode(isDir))
			if a := b.account; a.Name != "" { // as in the owner's own folder
				m.Owner = cmp.Or(m.Owner, bundlefile.Owner{UID: a.UIDs[0].First, GID: a.GIDs[0].First})
			}
			for dir := name; dir != "."; dir = path.Dir(dir) {
				m.Owner = cmp.Or(m.Owner, users[dir])
			}
			m.Owner = cmp.Or(m.Owner, users["."], b.user)
			all[path.Join(target, rest)] = shipped{b.Files[name], m, b.Parts[0].Name, isCompose}
		}
	}
	for _, name := range slices.AppendSeq(slices.AppendSeq([]string{path.Clean(source)}, maps.Keys(b.modes)), maps.Keys(b.Files)) {
		if !fs.ValidPath(name) {
			return nil, fmt.Errorf("path %q leaves the directory of the unit", name)
		}
		_, isFile := b.Files[name]
		add(name, !isFile)
		for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
			add(dir, true)
		}
	}
	return all, nil
}

// KeepsFiles reports whether a unit deletes none of the files that its earlier versions have shipped to a path such as
// ./data. That is so if the path is missing or empty in a Compose project, as in each new checkout.
func KeepsFiles(u unit.Unit, source string) bool {
	content, _ := unpack(u).content(source, ".") // an invalid bundle has none
	return isLeftOut(".", content)
}

func isLeftOut(folder string, content map[string]shipped) bool {
	return len(content) == 1 && content[folder].isOptional && content[folder].Bits.IsDir()
}

// version identifies a shipped file: the hash of its text, its mode, and the unit that has brought it.
type version struct {
	Hash, Mode, Unit string
	// IsWritten is true if the file was there before this version came. It stays the container's, even with this Hash.
	IsWritten bool `json:",omitempty"`
}

func (s shipped) version() version {
	return version{
		Hash: fmt.Sprintf("%.8x", sha256.Sum256([]byte(s.text))),
		Mode: fmt.Sprintf("%v %d:%d", s.Bits, s.UID, s.GID),
		Unit: s.unit,
	}
}

func (v version) isDir() bool { return strings.HasPrefix(v.Mode, "d") }

func (v version) hasContentOf(other version) bool {
	return v.Hash == other.Hash && v.isDir() == other.isDir()
}

// dataDir is the open Config.DataDir.
type dataDir struct {
	*os.Root
	versions map[string]version // content of shippedFile
}

// changeData calls a function for each folder with data, and then saves the versions.
func (r *Runner) changeData(b unpacked, change func(d dataDir, folder string, content map[string]shipped) error) error {
	if len(b.folders) == 0 {
		return nil
	}
	return r.openData(func(d dataDir) error {
		var errs []error
		for _, source := range slices.Sorted(maps.Keys(b.folders)) {
			content, err := b.content(source, b.folders[source])
			if err == nil {
				err = change(d, b.folders[source], content)
			}
			if err != nil {
				errs = append(errs, fmt.Errorf("folder %s in %s: %w", source, r.cfg.DataDir, err))
			}
		}
		return errors.Join(errs...)
	})
}

// openData calls a function with Config.DataDir, and then saves the versions.
func (r *Runner) openData(change func(dataDir) error) error {
	if err := os.MkdirAll(r.cfg.DataDir, 0o700); err != nil {
		return err
	}
	root, err := os.OpenRoot(r.cfg.DataDir)
	if err != nil {
		return err
	}
	defer root.Close()
	d := dataDir{root, map[string]version{}}
	text, err := root.ReadFile(shippedFile)
	if err == nil {
		err = json.Unmarshal(text, &d.versions)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s: %w", filepath.Join(r.cfg.DataDir, shippedFile), err)
	}
	before := maps.Clone(d.versions)
	errs := []error{change(d)}
	if !maps.Equal(before, d.versions) {
		text, _ = json.Marshal(d.versions) // cannot fail
		errs = append(errs, d.write(shippedFile, shipped{text: string(text), Mode: bundlefile.Mode{Bits: 0o600}}))
	}
	return errors.Join(errs...)
}

// ship updates each folder with data.
func (r *Runner) ship(b unpacked, a arrival) error {
	return r.changeData(b, func(d dataDir, folder string, content map[string]shipped) error { return d.update(folder, content, a) })
}

// update brings the shipped files into a folder, and never deletes what a container has written:
//
//	the bundle         the container    result
//	has the same file  (anything)       the folder stays as it is
//	has a new version  left it alone    the new version
//	has a new version  changed it       a conflict, see arrival
//	has a version back left it alone    the file that an overwrite has moved to keptDir returns, except in a deploy
//	lacks the file     left it alone    the file is deleted
//	lacks the file     changed it       the file stays
//
// KeepsFiles is the exception.
func (d dataDir) update(folder string, content map[string]shipped, a arrival) error {
	if _, err := d.Lstat(folder + replacedSuffix); err == nil && !d.exists(folder) {
		if err := d.Rename(folder+replacedSuffix, folder); err != nil {
			return err
		}
	}
	isNew := !d.exists(folder)
	isCopied := d.isCopied(folder)
	conflicts := d.conflicts(folder, content)
	if !isNew && isLeftOut(folder, content) {
		if info, err := d.Lstat(folder); err != nil || !info.IsDir() {
			return err
		}
		for name, v := range d.versions {
			if podman.Within(name, folder) {
				v.Unit = "" // no unit withdraws it
				d.versions[name] = v
			}
		}
	}
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(d.versions))) {
		_, stays := content[name]
		if !podman.Within(name, folder) || !isNew && (stays || d.versions[name].Unit != content[folder].unit) {
			continue
		}
		if err := d.withdraw(name); err != nil {
			return err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(content)) {
		old, next := d.versions[name], content[name].version()
		_, hasConflict := slices.BinarySearch(conflicts, name)
		var err error
		switch {
		case old.hasContentOf(next):
			next.IsWritten = old.IsWritten
			if old.Mode != next.Mode {
				err = d.setMode(name, content[name])
			}
		case isCopied && old == version{} && d.exists(name):
			next.IsWritten = true
		case hasConflict && !a.mayOverwrite():
			next.IsWritten = true
		default:
			next.IsWritten = d.hash(name) == next.Hash
			err = d.replace(name, content[name], a)
		}
		if err != nil {
			return err
		}
		d.versions[name] = next
	}
	return nil
}

// withdraw handles a file that is no longer shipped. If the container has changed it, its version stays
// recorded, so that a rollback leaves it alone.
func (d dataDir) withdraw(name string) (err error) {
	switch kept := path.Join(keptDir, name+"."+unshipped); {
	case d.checkParents(name) != nil || !d.exists(name):
	case d.hash(name) != d.versions[name].Hash, d.versions[name].IsWritten:
		return nil
	case d.exists(kept):
		err = errors.Join(d.Remove(name), d.Rename(kept, name))
	default:
		if err = d.Remove(name); crossesMount(err) {
			return nil
		}
	}
	if err == nil {
		delete(d.versions, name)
	}
	return err
}

// setMode leaves alone a file that a container has deleted, or replaced by another type of file.
func (d dataDir) setMode(name string, s shipped) error {
	if info, err := d.Lstat(name); err != nil || info.Mode().Type() != s.Bits.Type() || d.checkParents(name) != nil {
		return nil
	}
	return s.Apply(d.Root, name)
}

func (d dataDir) replace(name string, s shipped, a arrival) error {
	if err := d.checkParents(name); err != nil {
		return err
	}
	if err := d.MkdirAll(path.Dir(name), 0o755); err != nil {
		return err
	}
	old, next, actual := d.versions[name], s.version(), d.hash(name)
	info, err := d.Lstat(name)
	switch {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return err
	case err != nil:
	case info.IsDir() && s.Bits.IsDir() && old.Mode == "": // the container or the operator has made it
		return nil
	case info.Mode().Type() == s.Bits.Type() && (s.Bits.IsDir() || actual == next.Hash):
		return s.Apply(d.Root, name)
	case actual == "", actual != old.Hash, old.IsWritten, s.Bits.IsDir():
		if err := d.keep(name, cmp.Or(old.Hash, unshipped)); err != nil {
			return err
		}
	}
	if kept := path.Join(keptDir, name+"."+next.Hash); !s.Bits.IsDir() && d.exists(kept) && !a.isDeploy() {
		return d.Rename(kept, name)
	}
	if info != nil {
		s.Owner = cmp.Or(s.Owner, bundlefile.OwnerOf(info)) // many images change the owner of their data
	}
	return d.write(name, s)
}

// checkParents refuses a path through a link, with which a container could reach the data of another.
func (d dataDir) checkParents(name string) error {
	for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
		if info, err := d.Lstat(dir); err == nil && !info.IsDir() {
			return fmt.Errorf("cannot write %s, because %s is not a directory", name, dir)
		}
	}
	return nil
}

// keep moves a file to keptDir.
func (d dataDir) keep(name, suffix string) error {
	kept := path.Join(keptDir, name+"."+suffix)
	for d.exists(kept) {
		kept += "+"
	}
	if err := d.MkdirAll(path.Dir(kept), 0o700); err != nil {
		return err
	}
	return d.Rename(name, kept)
}

func crossesMount(err error) bool {
	return errors.Is(err, syscall.EXDEV) || errors.Is(err, syscall.EBUSY)
}

// Rename also works for a folder that is a mount of the pool. A single file that is one gets the new content.
func (d dataDir) Rename(from, to string) error {
	err := d.Root.Rename(from, to)
	if !crossesMount(err) {
		return err
	}
	argv := []string{"mv", "-fT", "--"}
	if errors.Is(err, syscall.EBUSY) {
		argv = []string{"cp", "-aT", "--"}
	}
	for _, name := range []string{from, to} { // a container cannot redirect an open folder
		dir, err := d.Open(path.Dir(name))
		if err != nil {
			return err
		}
		defer dir.Close()
		argv = append(argv, fmt.Sprintf("/proc/%d/fd/%d/%s", os.Getpid(), dir.Fd(), path.Base(name)))
	}
	if _, err = command.Output(context.Background(), podmanhost.Timeout, argv...); err == nil {
		_, err = command.Output(context.Background(), podmanhost.Timeout, "sync", "-f", argv[len(argv)-1])
		_ = d.Remove(from) // it is gone, or is the mount
	}
	return err
}

func (d dataDir) exists(name string) bool {
	_, err := d.Lstat(name)
	return !errors.Is(err, fs.ErrNotExist)
}

// hash returns version.Hash for a file, or "" if it cannot be a shipped file.
func (d dataDir) hash(name string) string {
	if info, err := d.Lstat(name); err != nil || !info.Mode().IsRegular() || info.Size() > bundlefile.MaxSize {
		return ""
	}
	text, err := d.ReadFile(name)
	if err != nil {
		return ""
	}
	return shipped{text: string(text)}.version().Hash
}

// write creates a directory, or replaces a file in one step. Both survive a loss of power.
func (d dataDir) write(name string, s shipped) error {
	o := s.Options()
	o.Sync = true
	o.Temp = ".new" // Runner.files is held
	if err := d.RemoveAll(o.Temp); err != nil {
		return err
	}
	if !s.Bits.IsDir() {
		if err := atomicfile.WriteIn(d.Root, name, strings.NewReader(s.text), o); !crossesMount(err) {
			return err
		}
	}
	if err := errors.Join(s.create(d.Root, o.Temp), atomicfile.SyncDirIn(d.Root, o.Temp)); err != nil {
		return err
	}
	return errors.Join(d.Rename(o.Temp, name), atomicfile.SyncDirIn(d.Root, path.Dir(name)))
}

func (s shipped) create(root *os.Root, name string) error {
	if s.Bits.IsDir() {
		return errors.Join(root.MkdirAll(name, 0o700), s.Apply(root, name))
	}
	return errors.Join(root.WriteFile(name, []byte(s.text), 0o600), s.Apply(root, name))
}

// writeFiles replaces a directory. It appears only when it is complete.
func writeFiles(dir string, content map[string]shipped) error {
	temporary := dir + ".new"
	if err := errors.Join(os.RemoveAll(temporary), os.MkdirAll(temporary, 0o755)); err != nil {
		return err
	}
	root, err := os.OpenRoot(temporary)
	if err != nil {
		return err
	}
	defer root.Close()
	for _, name := range slices.Sorted(maps.Keys(content)) {
		if err := content[name].create(root, name); err != nil {
			return err
		}
	}
	return errors.Join(os.RemoveAll(dir), os.Rename(temporary, dir))
}
