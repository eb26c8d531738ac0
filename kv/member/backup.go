package member

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/kv/internal/tree"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/httppeer"
	"github.com/strakeproject/strake/raftstore/seglog"
)

// CopyDir copies the member in the data directory `from`. This member may be running. The
// copy is created in to.DataDir, which must not contain a member yet.
//
// The copy is the only member of a new cluster, with the Name and AdvertisePeerURLs of
// `to`. Other fields of `to` have no effect. The copy has everything that was in the
// state and the log of the source when CopyDir was called, including writes not
// acknowledged yet. CopyDir reads all of the copy, and fails with raftstore.ErrCorrupt if the source is
// damaged. If CopyDir fails, it removes the copy.
//
// The log of the source must be in its data directory.
func CopyDir(ctx context.Context, from string, to Config) error {
	return copyDir(ctx, from, to, (*Config).verifyCopy)
}

// copyDir is CopyDir, with a last step that may refuse the copy.
func copyDir(ctx context.Context, from string, to Config, check func(*Config, context.Context) error) error {
	if has, err := Exists(from); err != nil || !has {
		return cmp.Or(err, fmt.Errorf("%s holds no member", from))
	}
	if err := to.fillNew(); err != nil {
		return err
	}
	defer undoMkdir(to.DataDir)()
	src := Config{DataDir: from}
	for attempt := 1; ; attempt++ {
		retry, err := to.copyOnce(ctx, src.memberDir())
		if err == nil {
			retry = false
			err = check(&to, ctx)
		}
		if err == nil {
			return nil
		}
		if cleanup := os.RemoveAll(to.memberDir()); cleanup != nil {
			return errors.Join(err, cleanup)
		}
		if !retry || attempt == maxCopyAttempts || ctx.Err() != nil {
			return err
		}
	}
}

// SkipIndexes raises the store index of a copy by n, and deletes its history. Call it after CopyDir or
// Restore, if running clients may have seen writes that the copy lacks. Their watches then end with
// kv.ErrHistoryCleared, and no index is used twice. The same holds for the revisions of the v3 key space.
func (plumbing) SkipIndexes(ctx context.Context, copied Config, n uint64) error {
	if has, err := Exists(copied.DataDir); err != nil || !has {
		return cmp.Or(err, fmt.Errorf("%s holds no member", copied.DataDir))
	}
	if err := copied.fill(); err != nil {
		return err
	}
	return copied.rewrite(ctx, func(t *tree.Tree, v3 *mvcc.Store) error {
		return errors.Join(t.SkipIndexes(n), friend.Of(v3).SkipRevisions(int64(n)))
	})
}

// RestoreDir is like Restore, for a backup by CopyDir.
func RestoreDir(ctx context.Context, from string, to Config) error {
	defer undoMkdir(to.DataDir)()
	if err := CopyDir(ctx, from, to); err != nil {
		return err
	}
	if err := to.fill(); err != nil {
		return err
	}
	return to.completeRestore(ctx, nil)
}

// completeRestore is the last step of each restore. After an error, it removes the new member.
//
// It takes the v3 key space beyond all revisions that clients may have seen, so that their watches end with
// mvcc.ErrCompacted. A fixed step alone would repeat revisions if one backup is restored twice. So the
// revision also follows the clock, with more revisions a second than a cluster writes. It keeps to 14 digits
// until 2057, because the JSON of Lua rounds longer numbers.
func (c *Config) completeRestore(ctx context.Context, err error) error {
	const step, tick = 1_000_000_000, 10 * time.Microsecond
	byClock := int64(time.Since(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)) / tick)
	if err == nil {
		err = c.rewrite(ctx, func(_ *tree.Tree, v3 *mvcc.Store) error {
			return friend.Of(v3).SkipRevisions(max(step, byClock-v3.Revision()))
		})
	}
	if err != nil {
		err = errors.Join(err, os.RemoveAll(c.memberDir()))
	}
	return err
}

// rewrite changes the state of a copy that has never run.
func (c *Config) rewrite(ctx context.Context, change func(*tree.Tree, *mvcc.Store) error) error {
	offline, err := c.offlineConfig(ctx)
	if err != nil {
		return err
	}
	t, v3 := c.newState(nil)
	offline.StateMachine = changedTree{t, func() error { return change(t, v3) }}
	return raftstore.Recover(ctx, offline)
}

// changedTree makes a change when it is opened.
type changedTree struct {
	*tree.Tree
	change func() error
}

func (t changedTree) Open(ctx context.Context, dir string) (raftstore.Position, error) {
	pos, err := t.Tree.Open(ctx, dir)
	if err != nil {
		return pos, err
	}
	return pos, t.change()
}

// maxCopyAttempts limits how often a copy is tried. An attempt fails if the source flushes
// its database while copyDatabase opens the files, which takes a few milliseconds. It also
// fails if the source creates or deletes a log segment while the log is copied.
const maxCopyAttempts = 20

// copyOnce makes one attempt to copy a member. The bool reports whether a retry may help,
// because the source may have changed during the copy. That includes ErrCorrupt: a concurrent
// change can look like corruption.
func (c *Config) copyOnce(ctx context.Context, from string) (retry bool, err error) {
	if err := os.MkdirAll(c.memberDir(), 0o700); err != nil {
		return false, err
	}
	if err := copyMember(ctx, from, c.memberDir()); err != nil {
		return errors.Is(err, errChanged) || errors.Is(err, fs.ErrNotExist) || errors.Is(err, raftstore.ErrCorrupt), err
	}
	offline, err := c.offlineConfig(ctx)
	if err != nil {
		return true, err
	}
	err = raftstore.Recover(ctx, offline)
	isFinal := errors.Is(err, raftstore.ErrLevel) || errors.Is(err, raftstore.ErrNotCaughtUp)
	return !isFinal, err
}

// Backup writes a backup of the member in the data directory `from` to w. The member may
// be running. The backup contains the same data as a copy by CopyDir. Restore creates a
// member from it.
//
// Backup makes a temporary copy in the scratch directory, which must not contain a member. The
// caller must remove that directory afterwards. If Backup fails, the data written to w is unusable.
func Backup(ctx context.Context, from, scratch string, w io.Writer) error {
	c := Config{DataDir: scratch}
	noCheck := func(*Config, context.Context) error { return nil } // node.Backup reads the copy
	if err := copyDir(ctx, from, c, noCheck); err != nil {
		return err
	}
	if err := c.fill(); err != nil {
		return err
	}
	offline, err := c.offlineConfig(ctx)
	if err != nil {
		return err
	}
	offline.Transport = httppeer.New(httppeer.Config{}) // unused: there are no peers
	offline.HoldLevel = func() error { return errors.New("a backup keeps the level of its source") }
	node, err := raftstore.Open(ctx, offline)
	if err != nil {
		return err
	}
	_, err = node.Backup(ctx, w)
	return errors.Join(err, node.Close(context.WithoutCancel(ctx)))
}

// BackupFile is like Backup, but writes a file of mode 600, which appears only when it is complete. It needs
// space for a temporary copy in the directory of the file.
func BackupFile(ctx context.Context, from, file string) error {
	tmp, err := os.MkdirTemp(filepath.Dir(file), ".backup-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(tmp)
	return atomicfile.WriteFunc(file, func(out io.Writer) error {
		w := bufio.NewWriterSize(out, 1<<20)
		return errors.Join(Backup(ctx, from, tmp, w), w.Flush())
	}, atomicfile.Options{Mode: 0o600, Sync: true})
}

// Restore creates a member in to.DataDir from a backup. As with CopyDir, it is the only member
// of a new cluster and gets the Name and AdvertisePeerURLs of `to`. Its v3 key space has no history, and its
// revision skips at least a billion. If Restore fails, it removes the new member.
func Restore(ctx context.Context, r io.Reader, to Config) error {
	if err := to.fillNew(); err != nil {
		return err
	}
	defer undoMkdir(to.DataDir)()
	return to.completeRestore(ctx, to.restore(ctx, r))
}

func (c *Config) restore(ctx context.Context, r io.Reader) error {
	offline, err := c.offlineConfig(ctx)
	if err != nil {
		return err
	}
	return raftstore.Restore(ctx, r, offline)
}

// fillNew applies the defaults and checks that the member's directory does not exist yet.
func (c *Config) fillNew() error {
	if err := c.fill(); err != nil {
		return err
	}
	_, err := os.Stat(c.memberDir())
	if err == nil {
		return fmt.Errorf("%s exists already", c.memberDir())
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// undoMkdir returns a function that removes dir and its parents, if they are missing now and empty then.
func undoMkdir(dir string) (undo func()) {
	var missing []string
	for dir = filepath.Clean(dir); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Lstat(dir); errors.Is(err, fs.ErrNotExist) {
			missing = append(missing, dir)
		}
	}
	return func() {
		for _, dir := range missing {
			_ = os.Remove(dir) // it fails for a directory with a member
		}
	}
}

// offlineConfig opens the log of a member that is not running. It returns the
// configuration for the functions of raftstore.
func (c *Config) offlineConfig(ctx context.Context) (raftstore.Config, error) {
	log, err := c.openLog(ctx)
	if err != nil {
		return raftstore.Config{}, err
	}
	machine, _ := c.newState(nil)
	return raftstore.Config{
		Dir: c.memberDir(), Name: c.Name, URLs: c.AdvertisePeerURLs,
		StateMachine: machine, Levels: levels{}, Log: log, Logger: c.Logger,
	}, nil
}

// errChanged means that the source changed during the copy.
var errChanged = errors.New("changed while it was copied")

// copyMember copies the directory of a member that may be running. The copy is like
// the directory after a crash:
//
//	identity.json, current.json   small, replaced by rename
//	state or state-N              a Pebble database, up to its last flush
//	log                           all entries that the state lacks
//
// The steps:
//  1. Read the small files.
//  2. Copy the database without its tables, which are only opened. Tables are most
//     of the data and never change.
//  3. Copy the log. This must come after the state, so that the log has all entries that
//     the copied state lacks.
//  4. Read the small files again. If they have changed, the copy must start again.
//  5. Copy the tables.
func copyMember(ctx context.Context, from, to string) error {
	before, err := readJSONFiles(from)
	if err != nil {
		return err
	}
	tables := make(map[string]*os.File) // by destination path
	defer func() {
		for _, f := range tables {
			f.Close()
		}
	}()
	dirs, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	for _, d := range dirs {
		name := d.Name()
		if !d.IsDir() || name != "state" && !strings.HasPrefix(name, "state-") {
			continue
		}
		if err := copyDatabase(filepath.Join(from, name), filepath.Join(to, name), tables); err != nil {
			return fmt.Errorf("copy %s: %w", filepath.Join(from, name), err)
		}
	}
	if err := seglog.Copy(ctx, filepath.Join(from, logName), seglog.Config{Dir: filepath.Join(to, logName)}); err != nil {
		return err
	}
	for name, content := range before {
		if err := os.WriteFile(filepath.Join(to, name), []byte(content), 0o600); err != nil {
			return err
		}
	}
	after, err := readJSONFiles(from)
	if err != nil {
		return err
	}
	if !maps.Equal(before, after) {
		return errChanged // a snapshot was installed
	}
	for path, f := range tables {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := copyFile(f, path); err != nil {
			return err
		}
	}
	return nil
}

// readJSONFiles returns the .json files in a directory, as a map from file name to
// content.
func readJSONFiles(dir string) (map[string]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	files := make(map[string]string)
	for _, e := range entries {
		if !strings.HasSuffix(e.Name(), ".json") {
			continue
		}
		b, err := os.ReadFile(filepath.Join(dir, e.Name()))
		if err != nil {
			return nil, err
		}
		files[e.Name()] = string(b)
	}
	return files, nil
}

// copyDatabase copies a Pebble database that may be in use, except its tables. It opens the table
// files and adds them to the map, keyed by destination path, for the caller to copy later.
//
// The copy is consistent if the manifest, which lists the tables, did not change
// meanwhile. An open table can still be read after Pebble deletes it.
func copyDatabase(from, to string, tables map[string]*os.File) error {
	if err := os.MkdirAll(to, 0o700); err != nil {
		return err
	}
	before, err := manifests(from)
	if err != nil {
		return err
	}
	entries, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	for _, e := range entries {
		name := e.Name()
		if e.IsDir() || name == "LOCK" {
			continue
		}
		f, err := os.Open(filepath.Join(from, name))
		if err != nil {
			return err
		}
		if isTable(name) {
			tables[filepath.Join(to, name)] = f
			continue
		}
		err = copyFile(f, filepath.Join(to, name))
		f.Close()
		if err != nil {
			return err
		}
	}
	after, err := manifests(from)
	if err == nil && !maps.Equal(before, after) {
		err = errChanged
	}
	return err
}

func isTable(name string) bool {
	return strings.HasSuffix(name, ".sst") || strings.HasSuffix(name, ".blob")
}

// manifests returns the sizes of a Pebble database's manifest files. Comparing two results
// shows whether the database changed in between.
func manifests(dir string) (map[string]int64, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	sizes := make(map[string]int64)
	for _, e := range entries {
		if name := e.Name(); strings.HasPrefix(name, "MANIFEST-") || strings.HasPrefix(name, "marker.") {
			info, err := e.Info()
			if err != nil {
				return nil, err
			}
			sizes[name] = info.Size()
		}
	}
	return sizes, nil
}

// copyFile copies the current contents of an open file.
func copyFile(f *os.File, to string) (err error) {
	out, err := os.OpenFile(to, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	if _, err := io.Copy(out, f); err != nil {
		return err
	}
	return out.Sync()
}
