package raftstore

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/strakeproject/strake/raftstore/internal/durable"
)

// identity is the content of identity.json: the member and cluster that a data directory
// belongs to. It is written before the member sends any message, and only its level changes.
type identity struct {
	Format    int    `json:"format"`
	ClusterID uint64 `json:"clusterID"`
	// Level is at least the level of the state.
	Level int `json:"level,omitempty"`
	// FirstMax is the MaxLevel of the version that founded or joined this member; 0 after a restore.
	FirstMax int `json:"firstMax,omitempty"`
	// Self is this member at its first start. Self.Storage is the random id of this
	// directory.
	Self Member `json:"self"`
	// Initial is the cluster at position (1, 1), where every log begins.
	Initial membership `json:"initial"`
	// Seeds is the member list from Config.Join, as of log index SeedsIndex. It tells a joining
	// member who its peers are until its log has caught up.
	Seeds      []Member `json:"seeds,omitempty"`
	SeedsIndex uint64   `json:"seedsIndex,omitempty"`
}

const identityFile = "identity.json"

// fileFormat returns the format number of an identity file or a backup. The two formats are alike, but
// versions without levels refuse the second one.
func fileFormat(level int) int { return min(1+level, lastFileFormat) }

const lastFileFormat = 2

// checkFile returns an error unless this version can read an identity file or a backup.
func (c *Config) checkFile(what string, format, level int) error {
	if format < 1 || format > lastFileFormat {
		return tooNew("%s has format %d, this program knows %d", what, format, lastFileFormat)
	}
	return c.checkLevel(what, level)
}

// Cluster is the data that a new member needs about its cluster. Node.Cluster returns it
// on any member.
type Cluster struct {
	ID uint64
	// Initial lists the members that founded the cluster. Members lists the current members, as
	// of the log entry Index.
	Initial, Members []Member
	Index            uint64
	// Level is the level of the cluster, see Levels.
	Level int `json:",omitempty"`
}

// loadIdentity reads the identity of the data directory, or makes one from cfg.
func loadIdentity(cfg *Config) (identity, error) {
	id, err := readIdentity(cfg)
	if errors.Is(err, fs.ErrNotExist) {
		return firstIdentity(cfg)
	}
	return id, err
}

func readIdentity(cfg *Config) (identity, error) {
	path := filepath.Join(cfg.Dir, identityFile)
	b, err := readChecksummed(cfg.FS, path)
	if err != nil {
		return identity{}, fmt.Errorf("raftstore: read identity: %w", err)
	}
	var id identity
	if err := json.Unmarshal(b, &id); err != nil {
		return identity{}, fmt.Errorf("%w: %s: %v", ErrCorrupt, path, err)
	}
	return id, cfg.checkFile(path, id.Format, id.Level)
}

// firstIdentity initializes the log and the identity file of a new member. It writes the log
// first, so that an identity without a log always means data loss and never an interrupted
// first start.
func firstIdentity(cfg *Config) (identity, error) {
	st, err := cfg.Log.State()
	if err != nil {
		return identity{}, fmt.Errorf("raftstore: open log: %w", err)
	}
	if st.Last > 1 || st.Base.Index > 1 {
		return identity{}, fmt.Errorf("%w: the log ends at index %d, but %s is missing", ErrCorrupt, st.Last, identityFile)
	}
	if st.Base.Index == 0 {
		g := LogGroup{Base: &LogPosition{Index: 1, Term: 1}, Hard: &HardState{Term: 1, Commit: 1}}
		if err := cfg.Log.Append(g, true); err != nil {
			return identity{}, fmt.Errorf("raftstore: bootstrap log: %w", err)
		}
	}
	return createIdentity(cfg)
}

func createIdentity(cfg *Config) (identity, error) {
	id := identity{FirstMax: cfg.maxLevel()}
	var err error
	if cfg.Join != nil {
		err = id.join(cfg)
	} else {
		err = id.bootstrap(cfg)
	}
	if err != nil {
		return identity{}, err
	}
	if id.Self.Storage, err = cfg.randomID(); err != nil {
		return identity{}, err
	}
	return id, id.store(cfg)
}

func (id *identity) store(cfg *Config) error {
	id.Format = fileFormat(id.Level)
	b, err := json.MarshalIndent(id, "", "  ")
	if err != nil {
		return err
	}
	if err := writeChecksummed(cfg.FS, filepath.Join(cfg.Dir, identityFile), b); err != nil {
		return fmt.Errorf("raftstore: write identity: %w", err)
	}
	return nil
}

// bootstrap makes the identity of a member of a new cluster.
func (id *identity) bootstrap(cfg *Config) (err error) {
	if id.ClusterID, id.Initial, err = bootstrapMembership(cfg.Initial, cfg.Token); err != nil {
		return err
	}
	self, ok := id.Initial.named(cfg.Name)
	if !ok {
		return fmt.Errorf("raftstore: no member %q in Config.Initial, and %s holds no member", cfg.Name, cfg.Dir)
	}
	id.Self = self
	return nil
}

// join fills in the identity of a joining member. It finds the member in cfg.Join by one of
// cfg.URLs.
func (id *identity) join(cfg *Config) error {
	if err := cfg.checkLevel("the cluster", cfg.Join.Level); err != nil {
		return err
	}
	id.ClusterID, id.Level = cfg.Join.ID, cfg.Join.Level
	id.Initial = membership{Members: cfg.Join.Initial}
	id.Seeds, id.SeedsIndex = cfg.Join.Members, cfg.Join.Index
	for _, m := range cfg.Join.Members {
		for _, u := range cfg.URLs {
			if slices.Contains(m.PeerURLs, u) {
				id.Self = m
				if m.Storage != 0 {
					return fmt.Errorf("%w: member %x", ErrOtherStorage, m.ID)
				}
				return nil
			}
		}
	}
	return fmt.Errorf("%w: cluster %x has no member with a URL of %q: add it first", ErrUnknownMember, cfg.Join.ID, cfg.URLs)
}

// randomID returns a random number that is not 0.
func (c *Config) randomID() (uint64, error) {
	var b [8]byte
	for {
		if _, err := io.ReadFull(c.Rand, b[:]); err != nil {
			return 0, fmt.Errorf("raftstore: %w", err)
		}
		if id := binary.BigEndian.Uint64(b[:]); id != 0 {
			return id, nil
		}
	}
}

// FS is the file system for the files of a Node. The state machine and the log access their files
// themselves. Each method is atomic and durable: after a power loss it has either happened
// completely or not at all. Simulators such as raftsim implement it.
type FS interface {
	// MkdirAll makes a directory and its missing parents.
	MkdirAll(dir string) error
	// ReadFile returns a file's content; fs.ErrNotExist if there is none.
	ReadFile(path string) ([]byte, error)
	// WriteFile replaces a file.
	WriteFile(path string, data []byte) error
	// Rename renames a directory. If an empty directory has the new name, Rename replaces it.
	Rename(from, to string) error
	// RemoveAll removes a file or a directory tree, if it exists. After a crash a part of it
	// may remain.
	RemoveAll(path string) error
	// List returns the names in a directory.
	List(dir string) ([]string, error)
}

// RemoveLeftovers removes the snapshots that a member was sending or receiving when it crashed.
// Open removes them too, but only after the log is open. Call RemoveLeftovers if the disk is
// too full to open the log.
func (plumbing) RemoveLeftovers(dir string) error {
	files := durable.OS()
	names, err := files.List(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, name := range names {
		if isTransfer(name) {
			err = errors.Join(err, files.RemoveAll(filepath.Join(dir, name)))
		}
	}
	if err != nil {
		return fmt.Errorf("raftstore: remove leftovers: %w", err)
	}
	return nil
}

// HasMember reports whether a directory holds a member, which Open would restart.
func HasMember(dir string) (bool, error) {
	_, err := os.Stat(filepath.Join(dir, identityFile))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// A checksummed file contains JSON, and the CRC-32C of the JSON in the last line. Without a
// checksum, a flipped bit could turn an id into another valid id.
const checksumLine = "crc32c %08x\n"

// writeChecksummed replaces a checksummed file.
func writeChecksummed(files FS, path string, json []byte) error {
	json = append(json, '\n')
	return files.WriteFile(path, fmt.Appendf(json, checksumLine, crc32.Checksum(json, castagnoli)))
}

// readChecksummed returns the JSON of a checksummed file; fs.ErrNotExist if there is none.
func readChecksummed(files FS, path string) ([]byte, error) {
	b, err := files.ReadFile(path)
	if err != nil {
		return nil, err
	}
	end := strings.LastIndexByte(strings.TrimSuffix(string(b), "\n"), '\n') + 1
	if want := fmt.Sprintf(checksumLine, crc32.Checksum(b[:end], castagnoli)); string(b[end:]) != want {
		return nil, fmt.Errorf("%w: %s: its checksum is %q, should be %q", ErrCorrupt, filepath.Base(path), b[end:], want)
	}
	return b[:end], nil
}

// The data directory:
//
//	identity.json   the member and cluster that it belongs to
//	current.json    the state's directory, and the position of the snapshot installed there
//	corrupt.json    the mark of a condemned member, see Verifier
//	state, state-*  the state machine's directory; there is one of them
//	incoming        files of a snapshot that is being received
//	outgoing-*      checkpoints that are being sent or verified
//
// A snapshot is installed at the moment that current.json names its directory. After a
// crash the next start removes all other directories.
const (
	currentFile  = "current.json"
	firstState   = "state"
	statePrefix  = "state-"
	incomingDir  = "incoming"
	outgoingName = "outgoing-"
)

// current is the content of current.json, which names the state machine's directory. The file
// is missing until the first snapshot is installed; the directory is "state" until then.
type current struct {
	Dir string `json:"dir"`
	// Installed is the log position of the snapshot in Dir. It lets Open detect an installation
	// that a crash interrupted; see finishInstall.
	Installed LogPosition `json:"installed"`
}

func loadCurrent(files FS, dir string) (current, error) {
	path := filepath.Join(dir, currentFile)
	b, err := readChecksummed(files, path)
	if errors.Is(err, fs.ErrNotExist) {
		return current{Dir: firstState}, nil
	}
	if err != nil {
		return current{}, fmt.Errorf("raftstore: %w", err)
	}
	var c current
	if err := json.Unmarshal(b, &c); err != nil || c.Dir != filepath.Base(c.Dir) || !strings.HasPrefix(c.Dir, statePrefix) {
		return current{}, fmt.Errorf("%w: %s: %q", ErrCorrupt, path, b)
	}
	return c, nil
}

// switchState turns the directory of a received snapshot into the state machine's directory,
// and returns its new path. This cannot be undone, so call Snapshotter.Check first.
func switchState(files FS, dir string, installed LogPosition) (string, error) {
	c := current{Dir: fmt.Sprintf("%s%d-%d", statePrefix, installed.Term, installed.Index), Installed: installed}
	path := filepath.Join(dir, c.Dir)
	// The directory may exist from an earlier attempt that was interrupted.
	if err := files.RemoveAll(path); err != nil {
		return "", err
	}
	if err := files.Rename(filepath.Join(dir, incomingDir), path); err != nil {
		return "", err
	}
	b, err := json.Marshal(c)
	if err != nil {
		return "", err
	}
	return path, writeChecksummed(files, filepath.Join(dir, currentFile), b)
}

// sweep removes all state directories and transfers except the directory `keep`.
func sweep(files FS, dir string, keep string) error {
	names, err := files.List(dir)
	if err != nil {
		return err
	}
	var errs []error
	for _, name := range names {
		left := name == firstState || strings.HasPrefix(name, statePrefix) || isTransfer(name)
		if left && name != keep {
			errs = append(errs, files.RemoveAll(filepath.Join(dir, name)))
		}
	}
	return errors.Join(errs...)
}

// isTransfer reports whether a directory holds a snapshot that is being sent or received.
func isTransfer(name string) bool {
	return name == incomingDir || strings.HasPrefix(name, outgoingName)
}

// finishInstall completes a snapshot installation after a crash. It empties the log if the
// state was already replaced but the log was not.
func finishInstall(log LogStore, st LogState, installed LogPosition) (LogState, error) {
	if installed.Index <= st.Base.Index {
		return st, nil
	}
	if installed.Index <= st.Last {
		e, err := log.Entries(installed.Index, installed.Index+1, 0)
		if err != nil {
			return st, fmt.Errorf("raftstore: read log entry %d: %w", installed.Index, err)
		}
		if e[0].Term == installed.Term {
			return st, nil // the log continues the snapshot
		}
	}
	hard := st.Hard
	if hard.Term < installed.Term {
		hard = HardState{Term: installed.Term}
	}
	hard.Commit = installed.Index
	if err := log.Append(LogGroup{Base: &installed, Hard: &hard}, true); err != nil {
		return st, fmt.Errorf("raftstore: finish installation: %w", err)
	}
	return LogState{Hard: hard, Base: installed, Last: installed.Index}, nil
}

// StateDir returns the directory of the state machine of the member in dir.
func StateDir(dir string) (string, error) {
	c, err := loadCurrent(durable.OS(), dir)
	return filepath.Join(dir, c.Dir), err
}
