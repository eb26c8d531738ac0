package raftstore

import (
	"archive/tar"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/strakeproject/strake/raftstore/internal/durable"
)

// A backup is a tar stream:
//
//	backup.json     cluster, position and time of the backup; comes first
//	state/...       the files of a checkpoint of the state machine
//	checksums.json  CRC-32C of each file; comes last: if it is missing, the stream is truncated
const (
	backupHead  = "backup.json"
	backupState = "state/"
	backupSums  = "checksums.json"
)

// backupInfo is the content of backup.json.
type backupInfo struct {
	Format    int       `json:"format"`
	Level     int       `json:"level,omitempty"`
	ClusterID uint64    `json:"clusterID"`
	Index     uint64    `json:"index"`
	Term      uint64    `json:"term"`
	Taken     time.Time `json:"taken"`
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Backup writes the state at one position to w, for Restore, and returns the position. The
// member keeps running meanwhile. A second Backup waits for the first. The state machine must
// be a Snapshotter. If Backup fails, Restore refuses its output.
func (n *Node) Backup(ctx context.Context, w io.Writer) (Position, error) {
	if n.snapshotter == nil {
		return Position{}, errors.New("raftstore: backup: the state machine is no Snapshotter")
	}
	dir := filepath.Join(n.cfg.Dir, outgoingName+"backup")
	n.backing.Lock()
	defer n.backing.Unlock()
	if err := n.cfg.FS.RemoveAll(dir); err != nil {
		return Position{}, fmt.Errorf("raftstore: backup: %w", err)
	}
	defer n.cfg.FS.RemoveAll(dir)
	pos, err := n.checkpoint(ctx, dir)
	if err != nil {
		return Position{}, fmt.Errorf("raftstore: backup: %w", err)
	}
	level := n.Level() // at least the level of the checkpoint
	info := backupInfo{Format: fileFormat(level), Level: level, ClusterID: n.clusterID, Index: pos.Index, Term: pos.Term, Taken: n.cfg.Now()}
	if err := writeBackup(ctx, w, info, dir); err != nil {
		return Position{}, fmt.Errorf("raftstore: backup: %w", err)
	}
	return pos, nil
}

func writeBackup(ctx context.Context, w io.Writer, info backupInfo, dir string) error {
	tw := tar.NewWriter(w)
	if err := addJSON(tw, backupHead, info); err != nil {
		return err
	}
	sums := make(map[string]uint32)
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		name, err := filepath.Rel(dir, path)
		if err != nil {
			return err
		}
		name = filepath.ToSlash(name)
		sums[name], err = addFile(tw, backupState+name, path)
		return err
	})
	if err == nil {
		err = addJSON(tw, backupSums, sums)
	}
	return errors.Join(err, tw.Close())
}

func addJSON(tw *tar.Writer, name string, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	if err := tw.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: int64(len(b))}); err != nil {
		return err
	}
	_, err = tw.Write(b)
	return err
}

func addFile(tw *tar.Writer, name, path string) (crc uint32, err error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return 0, err
	}
	if err := tw.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: st.Size()}); err != nil {
		return 0, err
	}
	h := crc32.New(castagnoli)
	_, err = io.Copy(io.MultiWriter(tw, h), f)
	return h.Sum32(), err
}

// Restore makes a new cluster of one member in cfg.Dir with the state of a backup. Open
// starts that member. The directory must not hold a member. Restore uses the same fields of
// cfg as Recover and closes StateMachine and Log. On error it removes the files that it has
// written.
func Restore(ctx context.Context, r io.Reader, cfg Config) error {
	cfg.fillSeams()
	if err := restore(ctx, r, &cfg); err != nil {
		return fmt.Errorf("raftstore: restore: %w", errors.Join(err, closeParts(&cfg)))
	}
	return Recover(ctx, cfg)
}

func restore(ctx context.Context, r io.Reader, cfg *Config) error {
	if has, err := HasMember(cfg.Dir); err != nil || has {
		return errors.Join(err, fmt.Errorf("%s holds a member already", cfg.Dir))
	}
	state := filepath.Join(cfg.Dir, firstState)
	if _, err := os.Stat(state); err == nil {
		return fmt.Errorf("%s exists already", state)
	}
	if err := durable.OS().MkdirAll(state); err != nil {
		return err
	}
	err := readBackup(ctx, cfg, r, state)
	if errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) {
		err = fmt.Errorf("the backup is truncated: %w", err)
	}
	if err == nil {
		err = cfg.verify(ctx, state) // an earlier version has copied its files unread
	}
	if err != nil {
		return errors.Join(err, os.RemoveAll(state))
	}
	return nil
}

// readBackup unpacks the state of a backup into dir and checks it.
func readBackup(ctx context.Context, cfg *Config, r io.Reader, dir string) error {
	tr := tar.NewReader(r)
	var info backupInfo
	if err := nextJSON(tr, backupHead, &info); err != nil {
		return err
	}
	if err := cfg.checkFile("backup", info.Format, info.Level); err != nil {
		return err
	}
	got := make(map[string]uint32)
	for {
		if err := ctx.Err(); err != nil {
			return err
		}
		h, err := tr.Next()
		if err != nil {
			return fmt.Errorf("read the backup: %w", err)
		}
		if h.Name == backupSums {
			return checkSums(tr, got)
		}
		name, ok := strings.CutPrefix(h.Name, backupState)
		if !ok || !fs.ValidPath(name) || h.Typeflag != tar.TypeReg {
			return fmt.Errorf("backup contains an unexpected file %q", h.Name)
		}
		if got[name], err = extract(tr, filepath.Join(dir, filepath.FromSlash(name))); err != nil {
			return err
		}
	}
}

func nextJSON(tr *tar.Reader, name string, v any) error {
	h, err := tr.Next()
	if err != nil {
		return fmt.Errorf("not a backup: %w", err)
	}
	if h.Name != name {
		return fmt.Errorf("not a backup: it begins with %q", h.Name)
	}
	return json.NewDecoder(tr).Decode(v)
}

func checkSums(r io.Reader, got map[string]uint32) error {
	var want map[string]uint32
	if err := json.NewDecoder(r).Decode(&want); err != nil {
		return fmt.Errorf("backup's checksums: %w", err)
	}
	for name, crc := range want {
		if sum, ok := got[name]; !ok || sum != crc {
			return fmt.Errorf("backup is damaged: %s", name)
		}
	}
	if len(got) != len(want) {
		return fmt.Errorf("backup is damaged: %d files, want %d", len(got), len(want))
	}
	return nil
}

func extract(r io.Reader, path string) (crc uint32, err error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return 0, err
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	h := crc32.New(castagnoli)
	if _, err := io.Copy(io.MultiWriter(f, h), r); err != nil {
		return 0, err
	}
	return h.Sum32(), f.Sync()
}

// Recover makes the member in cfg.Dir the only member of a new cluster, with new ids. Use it
// when a majority of the members is lost for ever. The member must not run, and the lost
// members must never start again. Afterwards new members can join.
//
// Recover applies the whole log, since the member cannot tell which of the last entries
// were committed. So it keeps every acknowledged command that this member has, and may apply
// commands whose callers got an error. It fails with ErrNotCaughtUp for a new member that lacks
// commands from before it joined, and with ErrCorrupt for a member whose log is empty.
//
// It uses Dir, Name, URLs, StateMachine, Levels, Log and FS of cfg, and closes StateMachine and Log.
// The state machine must be a Snapshotter. After an error or a crash call it again.
func Recover(ctx context.Context, cfg Config) error {
	cfg.fillSeams()
	err := recoverDir(ctx, &cfg)
	if err = errors.Join(err, closeParts(&cfg)); err != nil {
		return fmt.Errorf("raftstore: recover %s: %w", cfg.Dir, err)
	}
	return nil
}

func closeParts(cfg *Config) error {
	var errs []error
	if cfg.StateMachine != nil {
		errs = append(errs, cfg.StateMachine.Close())
	}
	if cfg.Log != nil {
		errs = append(errs, cfg.Log.Close())
	}
	return errors.Join(errs...)
}

func recoverDir(ctx context.Context, cfg *Config) error {
	sm, ok := cfg.StateMachine.(Snapshotter)
	switch {
	case !ok:
		return errors.New("the state machine is no Snapshotter: new members could not get its state")
	case cfg.Log == nil:
		return errors.New("no log")
	case len(cfg.URLs) == 0:
		return errors.New("no URLs for the member")
	}
	if err := checkMark(cfg); err != nil {
		return err
	}
	old, err := readIdentity(cfg)
	if errors.Is(err, ErrLevel) { // a missing or damaged one is replaced
		return err
	}
	joinedAt := uint64(0)
	if err == nil {
		joinedAt = old.SeedsIndex
		if _, err := openLog(cfg.Log); err != nil {
			return fmt.Errorf("%w, or in another folder; recover another member, or restore a backup", err)
		}
	}
	cur, err := loadCurrent(cfg.FS, cfg.Dir)
	if err != nil {
		return err
	}
	pos, level, err := openState(ctx, cfg, filepath.Join(cfg.Dir, cur.Dir), membership{})
	if err != nil {
		return err
	}
	last, err := applyLog(ctx, cfg, cur, &pos)
	if err != nil {
		return err
	}
	if pos.Index < joinedAt {
		return fmt.Errorf("%w: it has %d of the %d log entries from before it joined; use another member", ErrNotCaughtUp, pos.Index, joinedAt)
	}
	id, err := newCluster(cfg, level)
	if err != nil {
		return err
	}
	// Start the new cluster one index and one term after this member's state and log.
	base := LogPosition{Index: max(pos.Index, last.Index) + 1, Term: max(pos.Term, last.Term) + 1}
	pos.Index, pos.Term, pos.Membership = base.Index, base.Term, id.Initial.encode()
	if _, err := sm.Apply(nil, pos); err != nil {
		return fmt.Errorf("give the state its new position: %w", err)
	}
	if err := sm.Flush(ctx); err != nil {
		return fmt.Errorf("flush state: %w", err)
	}
	hard := HardState{Term: base.Term, Commit: base.Index}
	if err := cfg.Log.Append(LogGroup{Base: &base, Hard: &hard}, true); err != nil {
		return fmt.Errorf("reset log: %w", err)
	}
	return id.store(cfg)
}

// applyLog applies the log up to its end, and returns the position there.
func applyLog(ctx context.Context, cfg *Config, cur current, pos *Position) (last LogPosition, err error) {
	st, err := cfg.Log.State()
	if err != nil {
		return last, fmt.Errorf("open log: %w", err)
	}
	if st, err = finishInstall(cfg.Log, st, cur.Installed); err != nil {
		return last, err
	}
	last = LogPosition{Index: st.Last, Term: st.Hard.Term}
	if st.Last == 0 {
		return last, nil // a restored state has no log
	}
	if err := checkPositions(st, *pos); err != nil {
		return last, err
	}
	n := &Node{cfg: *cfg, log: cfg.Logger, solo: true}
	n.startClock(*pos, st.Last)
	n.ctx, n.cancel = context.WithCancel(ctx)
	defer n.cancel()
	ms, err := decodeMembership(pos.Membership)
	if err != nil {
		ms = membership{} // a restored state has no membership
	}
	n.members.Store(&ms)
	for next := pos.Index + 1; next <= st.Last; next = pos.Index + 1 {
		stored, err := cfg.Log.Entries(next, st.Last+1, maxEntryBytes)
		if err != nil {
			return last, err
		}
		if err := n.reapply(stored, pos); err != nil {
			return last, err
		}
	}
	return last, nil
}

// reapply applies log entries during Recover. It ignores the content of membership changes,
// because the new cluster has none of the old members.
func (n *Node) reapply(stored []LogEntry, pos *Position) error {
	var entries []*raftpb.Entry
	for _, e := range stored {
		entry := &raftpb.Entry{Index: new(e.Index), Term: new(e.Term), Type: raftpb.EntryNormal.Enum(), Data: e.Data}
		if e.Kind != EntryCommands {
			entry.Data = nil
		}
		entries = append(entries, entry)
	}
	for len(entries) > 0 {
		applied, err := n.applyNext(entries, pos)
		if err != nil {
			return err
		}
		entries = entries[applied:]
	}
	return nil
}

// newCluster makes the identity of the only member of a new cluster.
func newCluster(cfg *Config, level int) (identity, error) {
	id := identity{Level: level, Self: Member{Name: cfg.Name, PeerURLs: cfg.URLs}}
	for _, field := range []*uint64{&id.ClusterID, &id.Self.ID, &id.Self.Storage} {
		r, err := cfg.randomID()
		if err != nil {
			return identity{}, err
		}
		*field = r
	}
	id.Self.ID >>= 1 // fits into a signed integer
	id.Initial = membership{Members: []Member{id.Self}, Level: level}
	return id, nil
}
