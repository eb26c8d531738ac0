package cloudconfig

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
)

// home creates the home directory of a user. If a killed useradd left an incomplete directory
// behind, home sets its owner and mode and copies the missing files from /etc/skel. It keeps the
// files of the user.
func (a *applier) home(name string) error {
	users, err := a.accounts()
	if err != nil {
		return err
	}
	user := users.users[name]
	if user == nil {
		return fmt.Errorf("there is no user %q", name)
	}
	root := fsView{a.fs.root.FS()}
	at, err := root.resolve(user.home, true)
	if err != nil {
		return err
	}
	if err := a.fs.makeDirs(path.Dir(at)); err != nil {
		return err
	}
	for dir := path.Dir(at); dir != "."; dir = path.Dir(dir) { // useradd creates parents with mode 0, too
		if info, err := a.fs.root.Stat(dir); err == nil && info.Mode().Perm() == 0 {
			if err := a.fs.root.Chmod(dir, dirMode); err != nil {
				return err
			}
		}
	}
	if err := a.fs.root.Mkdir(at, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	info, err := a.fs.root.Stat(at)
	if err != nil {
		return err
	}
	if isUnfinishedDir(a.fs.root, at, info, user) {
		if err := errors.Join(a.fs.root.Chmod(at, root.homeMode()), a.chown(a.fs.root, at, user)); err != nil {
			return err
		}
	}
	home, err := a.fs.root.OpenRoot(at)
	if err != nil {
		return err
	}
	defer home.Close()
	return a.copySkeleton(root, home, user)
}

// isUnfinishedDir reports whether a directory may lack its owner or its mode. useradd sets the owner
// first and the mode second, and only then fills the directory.
func isUnfinishedDir(parent *os.Root, name string, info fs.FileInfo, user *account) bool {
	if uid, _ := ownerOf(info); uid != user.uid || info.Mode().Perm() == 0 {
		return true
	}
	entries, err := fs.ReadDir(parent.FS(), name)
	return err == nil && len(entries) == 0
}

// copyBlock divides the size of each write of useradd, except for the last one of a file.
const copyBlock = 1024

// isUnfinishedCopy reports whether a killed useradd may have left an entry of a home directory.
// The argument content comes from the file in /etc/skel.
func isUnfinishedCopy(home *os.Root, name string, info fs.FileInfo, content string, user *account) bool {
	uid, _ := ownerOf(info)
	switch {
	case info.IsDir():
		return isUnfinishedDir(home, name, info, user)
	case uid != user.uid || info.Size() == 0:
		return true
	case !info.Mode().IsRegular():
		return false
	case info.Size()%copyBlock != 0 || info.Size() >= int64(len(content)):
		return false
	}
	written, err := home.ReadFile(name)
	return err == nil && strings.HasPrefix(content, string(written))
}

// copySkeleton copies missing files from /etc/skel to a home directory. It also completes the files
// and directories that a killed useradd has left.
func (a *applier) copySkeleton(root fsView, home *os.Root, user *account) error {
	at, err := root.resolve("/etc/skel", true)
	if err != nil {
		return err
	}
	skeleton, err := fs.Sub(root.root, at)
	if err != nil {
		return err
	}
	if err := (fsWriter{home}).removeTemps("."); err != nil {
		return err
	}
	return fs.WalkDir(skeleton, ".", func(name string, d fs.DirEntry, err error) error {
		if name == "." {
			if errors.Is(err, fs.ErrNotExist) {
				return fs.SkipAll
			}
			return err
		}
		if err != nil {
			return err
		}
		info, err := home.Lstat(name)
		missing := errors.Is(err, fs.ErrNotExist)
		if err != nil && !missing {
			return err
		}
		source, err := fsView{skeleton}.look(name)
		switch {
		case err != nil:
			return err
		case !missing && !isUnfinishedCopy(home, name, info, source.content, user):
			return nil
		case !missing && info.IsDir() != d.IsDir(): // the user has replaced it
			return nil
		case d.IsDir():
			if err := home.Mkdir(name, source.mode); err != nil && !errors.Is(err, fs.ErrExist) {
				return err
			}
			return errors.Join(home.Chmod(name, source.mode), a.chown(home, name, user))
		case source.kind == regular:
			uid, gid := a.ids(user)
			return fsWriter{home}.write(File{Path: name, Content: source.content, Mode: source.mode}, uid, gid)
		case source.kind == link && missing:
			return errors.Join(home.Symlink(source.content, name), a.chown(home, name, user))
		case source.kind == link && info.Mode().Type() == fs.ModeSymlink:
			return a.chown(home, name, user)
		}
		return nil
	})
}

// ids returns the IDs of the user and its primary group, for chown. It returns -1 if this process
// cannot change owners.
func (a *applier) ids(user *account) (uid, gid int) {
	if os.Geteuid() != 0 {
		return -1, -1
	}
	return user.uid, user.gid
}

func (a *applier) chown(dir *os.Root, name string, user *account) error {
	uid, gid := a.ids(user)
	if uid < 0 {
		return nil
	}
	return dir.Lchown(name, uid, gid)
}

// homeMode returns the mode that useradd gives to home directories.
func (v fsView) homeMode() fs.FileMode {
	mode := fs.FileMode(0o755)
	text, _ := v.read("/etc/login.defs")
	for line := range strings.Lines(string(text)) {
		words := strings.Fields(line)
		if len(words) != 2 {
			continue
		}
		bits, err := strconv.ParseUint(words[1], 8, 9)
		switch {
		case err != nil:
		case words[0] == "HOME_MODE":
			return fs.FileMode(bits)
		case words[0] == "UMASK":
			mode = 0o777 &^ fs.FileMode(bits)
		}
	}
	return mode
}

// keys executes a step of type OpKeys: it writes or removes a set of SSH keys. It opens files
// relative to the home directory, so that a symbolic link of the user cannot redirect the write
// to another user's files.
func (a *applier) keys(ctx context.Context, s Step) (string, error) {
	keys := s.keys
	if s.keysFrom != "" {
		var err error
		if keys, err = a.fetchKeys(ctx, s.keysFrom); err != nil {
			return "", fmt.Errorf("import keys from %s: %w", s.keysFrom, err)
		}
	}
	users, err := a.accounts()
	if err != nil {
		return "", err
	}
	remove := len(keys) == 0 // then a missing user or home directory is not an error
	user := users.users[s.Target]
	switch {
	case user == nil && remove:
		return "the user does not exist", nil
	case user == nil:
		return "", fmt.Errorf("there is no user %q", s.Target)
	}
	home, err := a.openHome(user)
	switch {
	case errors.Is(err, fs.ErrNotExist) && remove:
		return "the home directory does not exist", nil
	case errors.Is(err, fs.ErrNotExist):
		return "", fmt.Errorf("the home directory %s does not exist", user.home)
	case err != nil:
		return "", err
	}
	defer home.Close()
	changes, err := keyFiles(fsView{home.FS()}, s.keySet, keys)
	if errors.Is(err, errKeySetDisabled) {
		return err.Error(), nil
	}
	if err != nil {
		return "", err
	}
	if len(changes) == 0 {
		return "no change", nil
	}
	return "", a.writeKeys(fsWriter{home}, changes, user)
}

// openHome opens the home directory of a user.
func (a *applier) openHome(user *account) (*os.Root, error) {
	at, err := fsView{a.fs.root.FS()}.resolve(user.home, true)
	if err != nil {
		return nil, err
	}
	return a.fs.root.OpenRoot(at)
}

// writeKeys writes and removes SSH key files in a home directory; see keyFiles for the map of
// changes. Only the user can read the files and their directories.
func (a *applier) writeKeys(home fsWriter, changes map[string]*string, user *account) error {
	uid, gid := a.ids(user)
	for _, dir := range []string{path.Dir(keyFile), keyDir} {
		if err := errors.Join(home.privateDir(dir, uid, gid), home.removeTemps(dir)); err != nil {
			return err
		}
	}
	// The order matters if the run is killed: 1. write the key sets, 2. write authorized_keys, 3.
	// remove obsolete sets. In another order, authorized_keys could keep a key that is in no set.
	// The next run could take it for the user's own key and never remove it.
	order := func(name string) int {
		switch {
		case changes[name] == nil:
			return 2
		case name == keyFile:
			return 1
		}
		return 0
	}
	names := slices.SortedStableFunc(maps.Keys(changes), func(a, b string) int { return cmp.Or(order(a)-order(b), strings.Compare(a, b)) })
	for _, name := range names {
		if changes[name] == nil {
			if err := home.remove(name); err != nil {
				return err
			}
			continue
		}
		if err := home.write(File{Path: name, Content: *changes[name], Mode: 0o600}, uid, gid); err != nil {
			return err
		}
	}
	return nil
}

// privateDir creates a directory with mode 0700, unless it exists. An empty directory always gets
// the owner, because a killed run can leave one that belongs to root.
func (t fsWriter) privateDir(name string, uid, gid int) error {
	at, err := fsView{t.root.FS()}.resolve(name, true)
	if err != nil {
		return err
	}
	if err := t.root.Mkdir(at, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if entries, err := fs.ReadDir(t.root.FS(), at); err != nil || len(entries) > 0 || uid < 0 {
		return err
	}
	return t.root.Lchown(at, uid, gid)
}

// fetchKeys downloads SSH keys: a JSON list of objects with the member "key".
func (a *applier) fetchKeys(ctx context.Context, url string) ([]string, error) {
	if a.Fetch == nil {
		return nil, errors.New("Machine.Fetch is nil")
	}
	body, err := a.Fetch(ctx, url)
	if err != nil {
		return nil, err
	}
	var list []struct {
		Key string `json:"key"`
	}
	if err := json.Unmarshal(body, &list); err != nil {
		return nil, err
	}
	var keys []string
	for _, item := range list {
		for line := range strings.Lines(item.Key) {
			if line = strings.TrimSpace(line); line != "" {
				keys = append(keys, line)
			}
		}
	}
	if len(keys) == 0 {
		return nil, errors.New("the list contains no key")
	}
	return keys, nil
}

// These files belong to update-ssh-keys, a program of CoreOS. Each file in keyDir is a key set.
// keyFile contains the keys of all sets.
const (
	keyDir  = ".ssh/authorized_keys.d"
	keyFile = ".ssh/authorized_keys"
	oldKeys = "old_authorized_keys" // set with the keys that were in keyFile before the first set
)

// errKeySetDisabled means that a key set is disabled. update-ssh-keys disables a set by emptying
// its file.
var errKeySetDisabled = errors.New("the key set is disabled")

// keyFiles computes the file changes that replace one SSH key set in a home directory. An empty
// list of keys removes the set. The result maps each path to its new content, or to nil if the file
// must be removed.
func keyFiles(home fsView, set string, keys []string) (map[string]*string, error) {
	sets, err := keySets(home)
	if err != nil {
		return nil, err
	}
	changes := make(map[string]*string)
	now, err := home.readSmall(keyFile)
	if err != nil {
		return nil, err
	}
	if len(sets) == 0 && now != "" {
		sets[oldKeys] = now
		changes[path.Join(keyDir, oldKeys)] = &now
	}
	was, there := sets[set]
	if there && was == "" && len(keys) > 0 {
		return nil, errKeySetDisabled
	}
	text := strings.Join(keys, "\n") + "\n"
	switch {
	case len(keys) > 0 && was != text:
		changes[path.Join(keyDir, set)] = &text
		sets[set] = text
	case len(keys) == 0 && there && was != "":
		changes[path.Join(keyDir, set)] = nil
		delete(sets, set)
	}
	var all strings.Builder
	for _, name := range slices.Sorted(maps.Keys(sets)) {
		if sets[name] != "" {
			all.WriteString(strings.TrimSuffix(sets[name], "\n") + "\n")
		}
	}
	if whole := all.String(); whole != now {
		changes[keyFile] = &whole
	}
	return changes, nil
}

// keySets reads all key sets in a home directory.
func keySets(home fsView) (map[string]string, error) {
	sets := make(map[string]string)
	at, err := home.resolve(keyDir, true)
	if err != nil {
		return nil, err
	}
	entries, err := fs.ReadDir(home.root, at)
	if errors.Is(err, fs.ErrNotExist) || isNotDirectory(err) {
		return sets, nil
	}
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if !e.Type().IsRegular() || strings.HasPrefix(e.Name(), ".") {
			continue
		}
		text, err := home.readSmall(path.Join("/", at, e.Name()))
		if err != nil {
			return nil, err
		}
		sets[e.Name()] = text
	}
	return sets, nil
}
