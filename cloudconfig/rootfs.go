package cloudconfig

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/cloudconfig/internal/userdata"
	"github.com/strakeproject/strake/internal/host/atomicfile"
)

// fsView reads files below a root directory by absolute paths. It resolves symbolic links
// within the root: absolute links start at the root, and ".." cannot leave it.
type fsView struct{ root fs.FS }

// maxLinks is the maximum number of symbolic links in a path.
const maxLinks = 40

// resolve follows the symbolic links in a path and returns the name of the file in v.root. With
// last == false it does not follow a link in the final element, like lstat(2). Elements that do not
// exist remain as they are.
func (v fsView) resolve(name string, last bool) (string, error) {
	rest := strings.Split(path.Clean("/" + name)[1:], "/")
	at := "."
	for links := 0; len(rest) > 0; {
		element := rest[0]
		rest = rest[1:]
		switch element {
		case "", ".":
			continue
		case "..":
			at = path.Dir(at)
			continue
		}
		next := path.Join(at, element)
		info, err := fs.Lstat(v.root, next)
		if errors.Is(err, fs.ErrNotExist) || isNotDirectory(err) || err == nil && info.Mode()&fs.ModeSymlink == 0 || len(rest) == 0 && !last {
			at = next
			continue
		}
		if err != nil {
			return "", err
		}
		if links++; links > maxLinks {
			return "", fmt.Errorf("%s: too many links", name)
		}
		target, err := fs.ReadLink(v.root, next)
		if err != nil {
			return "", err
		}
		if path.IsAbs(target) {
			at = "."
		}
		rest = append(strings.Split(target, "/"), rest...)
	}
	return at, nil
}

// read returns the contents of a file.
func (v fsView) read(name string) ([]byte, error) {
	at, err := v.resolve(name, true)
	if err != nil {
		return nil, err
	}
	return fs.ReadFile(v.root, at)
}

// entry is the file, link or directory at a path.
type entry struct {
	kind entryKind
	mode fs.FileMode // permission bits
	uid  int         // -1 if the file system does not report it
	gid  int
	// content is the content of a file, or the target of a link. It is empty if large is true.
	content string
	large   bool
}

// masked reports whether a unit file is masked, that is a link to /dev/null.
func (e entry) masked() bool { return e.kind == link && e.content == "/dev/null" }

type entryKind int

const (
	absent entryKind = iota
	regular
	link
	other // a directory or device
)

// look returns the entry at a path. It does not follow a link in the last element.
func (v fsView) look(name string) (entry, error) {
	at, err := v.resolve(name, false)
	if err != nil {
		return entry{}, err
	}
	info, err := fs.Lstat(v.root, at)
	if errors.Is(err, fs.ErrNotExist) || isNotDirectory(err) {
		return entry{}, nil
	}
	if err != nil {
		return entry{}, err
	}
	e := entry{mode: info.Mode().Perm()}
	e.uid, e.gid = ownerOf(info)
	switch info.Mode().Type() {
	case 0:
		e.kind = regular
		if e.large = info.Size() > userdata.MaxDecoded; e.large {
			return e, nil
		}
		content, err := fs.ReadFile(v.root, at)
		e.content = string(content)
		return e, err
	case fs.ModeSymlink:
		e.kind = link
		e.content, err = fs.ReadLink(v.root, at)
		return e, err
	}
	e.kind = other
	return e, nil
}

// readSmall reads a file that a user controls. It returns "" if the file does not exist. It
// also returns "" for pipes and devices, because a read from them can block forever.
func (v fsView) readSmall(name string) (string, error) {
	at, err := v.resolve(name, true)
	if err != nil {
		return "", err
	}
	e, err := v.look(at)
	if e.large {
		return "", fmt.Errorf("%s is too large", name)
	}
	if err != nil || e.kind != regular {
		return "", err
	}
	return e.content, nil
}

// fsWriter changes files below a root directory. It resolves symbolic links as fsView does, but
// opens the result through os.Root, so that even a concurrently created link cannot lead outside.
type fsWriter struct{ root *os.Root }

// dirMode is the mode of new parent directories.
const dirMode fs.FileMode = 0o755

// write replaces a file atomically. If the path is a link, the link is replaced. If uid or gid is
// -1, the file gets the default owner or group.
func (t fsWriter) write(f File, uid, gid int) error {
	dir, base, err := t.openDir(f.Path)
	if err != nil {
		return err
	}
	defer dir.Close()
	o := atomicfile.Options{Mode: f.Mode, Sync: true, Temp: tempName()}
	if uid >= 0 || gid >= 0 {
		o.Owner = &atomicfile.Owner{UID: uid, GID: gid}
	}
	return atomicfile.WriteIn(dir, base, strings.NewReader(f.Content), o)
}

// tempPrefix starts the names of temporary files. The process ID and a random text follow.
const tempPrefix = ".cloudinit-temp-"

func tempName() string { return tempPrefix + strconv.Itoa(os.Getpid()) + "-" + rand.Text() }

// removeTemps removes temporary files that killed runs left behind in a directory.
func (t fsWriter) removeTemps(dir string) error {
	at, err := fsView{t.root.FS()}.resolve(dir, true)
	if err != nil {
		return err
	}
	entries, err := fs.ReadDir(t.root.FS(), at)
	if errors.Is(err, fs.ErrNotExist) || isNotDirectory(err) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, e := range entries {
		rest, temp := strings.CutPrefix(e.Name(), tempPrefix)
		process, _, _ := strings.Cut(rest, "-")
		if !temp || runsToo(process) {
			continue
		}
		if err := t.root.Remove(path.Join(at, e.Name())); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// runsToo reports whether the process with this ID is another running instance of this program.
func runsToo(process string) bool {
	if process == strconv.Itoa(os.Getpid()) {
		return false
	}
	own, err := os.Readlink("/proc/self/exe")
	other, otherErr := os.Readlink("/proc/" + process + "/exe")
	return err == nil && otherErr == nil && own == other
}

// link creates a symbolic link. It replaces an existing file atomically.
func (t fsWriter) link(name, target string) error {
	dir, base, err := t.openDir(name)
	if err != nil {
		return err
	}
	defer dir.Close()
	temp := tempName()
	if err := dir.Symlink(target, temp); err != nil {
		return err
	}
	if err := dir.Rename(temp, base); err != nil {
		_ = dir.Remove(temp)
		return err
	}
	return atomicfile.SyncDirIn(dir, ".")
}

// rename renames a file within its directory.
func (t fsWriter) rename(name, base string) error {
	dir, old, err := t.openDir(name)
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := dir.Rename(old, base); err != nil {
		return err
	}
	return atomicfile.SyncDirIn(dir, ".")
}

// remove removes a file or link. If it was the last drop-in or link of a unit, remove also
// removes the directory, such as a.service.d.
func (t fsWriter) remove(name string) error {
	dir, base, err := t.openDir(name)
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := dir.Remove(base); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := atomicfile.SyncDirIn(dir, "."); err != nil {
		return err
	}
	parent := path.Dir(name)
	if !isDirOfUnit(parent) {
		return nil
	}
	outer, base, err := t.openDir(parent)
	if err != nil {
		return err
	}
	_ = outer.Remove(base) // fails if the directory is not empty
	return outer.Close()
}

// isDirOfUnit reports whether a directory is for the drop-ins or links of one unit.
func isDirOfUnit(dir string) bool {
	return slices.Contains([]string{".d", ".wants", ".requires", ".upholds"}, path.Ext(dir)) && isUnitDir(path.Dir(dir))
}

// isHalfRemoved reports whether a killed remove has left the empty directory of a file.
func (v fsView) isHalfRemoved(name string) bool {
	at, err := v.resolve(path.Dir(name), true)
	if err != nil || !isDirOfUnit(path.Dir(name)) {
		return false
	}
	entries, err := fs.ReadDir(v.root, at)
	return err == nil && len(entries) == 0
}

// openDir opens the parent directory of a path, and creates it if necessary. It also returns the
// last element of the path.
func (t fsWriter) openDir(name string) (*os.Root, string, error) {
	dir, base := path.Split(path.Clean("/" + name))
	at, err := fsView{t.root.FS()}.resolve(dir, true)
	if err != nil {
		return nil, "", err
	}
	if err := t.makeDirs(at); err != nil {
		return nil, "", err
	}
	opened, err := t.root.OpenRoot(at)
	if err != nil {
		if isNotDirectory(err) {
			err = fmt.Errorf("%s is not a directory", path.Clean(dir))
		}
		return nil, "", err
	}
	return opened, base, nil
}

// makeDirs creates a directory and its parents, and syncs them to disk.
func (t fsWriter) makeDirs(name string) error {
	info, err := t.root.Stat(name)
	switch {
	case err == nil && info.IsDir():
		return nil
	case err == nil || isNotDirectory(err):
		return fmt.Errorf("/%s is not a directory", name)
	case !errors.Is(err, fs.ErrNotExist):
		return err
	}
	parent := path.Dir(name)
	if err := t.makeDirs(parent); err != nil {
		return err
	}
	if err := t.root.Mkdir(name, dirMode); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	// Mkdir applies the umask.
	if err := t.root.Chmod(name, dirMode); err != nil {
		return err
	}
	return atomicfile.SyncDirIn(t.root, parent)
}
