package raftstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/internal/wait"
)

// Verifier is a Snapshotter that finds damage in its files, and hashes its content. With it, one bad disk
// costs one member:
//
//  1. The node calls Verify before it sends or installs a snapshot, and before a backup or a restore counts.
//  2. After Open and then in each Config.VerifyInterval, the node reads all its files, and the members
//     compare their hashes.
//  3. A wrong checksum, or a majority with another hash, condemns the member. It ends with ErrCorrupt, and
//     marks its directory. Open refuses a marked directory.
type Verifier interface {
	Snapshotter

	// Verify reads the whole checkpoint in dir. Only the error for damaged data may match ErrCorrupt.
	// Verify may be called while any other method runs.
	Verify(ctx context.Context, dir string) error

	// Failures receives the first error of the storage, whichever goroutine meets it. The error ends the
	// node. If it matches ErrCorrupt, Close must return it, too.
	Failures() <-chan error

	// HashCommand returns a command that changes nothing. The members hash their states after the log
	// entry with this command. A version that hashes in another way needs another command, see Levels.
	HashCommand() []byte

	// BeginHash is called between two calls of Apply, and must not block. It returns a function that hashes
	// the content as of now. The node calls that function once, while Apply goes on.
	BeginHash() func(context.Context) (hash string, err error)
}

// Integrity tells what a member knows about its own data. It is zero unless the state machine is a Verifier.
type Integrity struct {
	// Verified is the last time at which the member has read all its files without an error.
	Verified time.Time `json:",omitzero"`
	// VerifyErr is the reason why the last attempt has failed, or "". The member tries again each minute.
	VerifyErr string `json:",omitempty"`
	// Hash belongs to the state after the log entry Index. It is "" until the member has hashed its state.
	Index uint64 `json:",omitempty"`
	Hash  string `json:",omitempty"`
	// Confirmed is true if a majority of the voters has that hash.
	Confirmed bool `json:",omitempty"`
	// Disputed is true while another member has other data, and no majority tells which of them is right.
	Disputed bool `json:",omitempty"`
}

// Integrity returns the results of the latest checks.
func (n *Node) Integrity() Integrity {
	n.checks.mu.Lock()
	defer n.checks.mu.Unlock()
	return n.checks.Integrity
}

// verifyRetry is the time after which a member repeats a Verify that has failed.
const verifyRetry = time.Minute

// runVerify calls Verify at the start, and then once in each interval.
func (n *Node) runVerify() {
	for {
		pause := n.cfg.VerifyInterval
		if err := n.Verify(n.ctx); err != nil && n.ctx.Err() == nil {
			n.log.Warn("raftstore: failed to verify the data directory, retrying", "err", err)
			pause = min(pause, verifyRetry)
		}
		if wait.Sleep(n.ctx, pause) != nil {
			return
		}
	}
}

// Verify reads all files of the member now. It needs no quorum, and does not hold up writes. If it finds damage,
// the member ends, see [Verifier]. The error matches errors.ErrUnsupported if the state machine is no Verifier.
func (n *Node) Verify(ctx context.Context) error {
	if n.verifier == nil {
		return fmt.Errorf("raftstore: %w: the state machine is no Verifier", errors.ErrUnsupported)
	}
	n.checks.verifying.Lock()
	defer n.checks.verifying.Unlock()
	if n.ctx.Err() != nil {
		return ErrStopped
	}
	err := n.verifyFiles(ctx)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	n.checks.mu.Lock()
	defer n.checks.mu.Unlock()
	if err != nil {
		n.checks.VerifyErr = err.Error()
		return err
	}
	n.checks.Verified = n.cfg.Now()
	n.checks.VerifyErr = ""
	return nil
}

func (n *Node) verifyFiles(ctx context.Context) error {
	dir := filepath.Join(n.cfg.Dir, outgoingName+"verify")
	if err := n.cfg.FS.RemoveAll(dir); err != nil {
		return err
	}
	defer n.cfg.FS.RemoveAll(dir)
	if _, err := n.checkpoint(ctx, dir); err != nil {
		return err
	}
	_, identityErr := readIdentity(&n.cfg)
	_, currentErr := loadCurrent(n.cfg.FS, n.cfg.Dir)
	return n.noteDamage(errors.Join(identityErr, currentErr, n.verifyLog(ctx)))
}

// noteDamage condemns the member if the error of a read matches ErrCorrupt. It returns the error.
func (n *Node) noteDamage(err error) error {
	if errors.Is(err, ErrCorrupt) && n.ctx.Err() == nil { // the files of a stopped member may be gone
		n.condemn(err)
	}
	return err
}

// verifyLog reads the applied entries from the disk, which checks their checksums.
func (n *Node) verifyLog(ctx context.Context) error {
	applied := n.position.Load().Index // a leader may still replace later entries
	for next := uint64(0); ctx.Err() == nil; {
		before, err := n.cfg.Log.State()
		if err != nil {
			return err
		}
		next = max(next, before.Base.Index+1)
		last := min(applied, before.Last)
		if next > last {
			return nil
		}
		entries, readErr := n.cfg.Log.Entries(next, last+1, maxEntryBytes)
		after, err := n.cfg.Log.State()
		if err != nil {
			return err
		}
		isTrimmed := after.Base.Index >= next
		if readErr != nil && !isTrimmed {
			return readErr
		}
		next += uint64(len(entries))
	}
	return ctx.Err()
}

// checkpoint writes a copy of the state to dir, and verifies it. Damage in the copy is damage in the state.
func (n *Node) checkpoint(ctx context.Context, dir string) (Position, error) {
	installed := n.counters.snapshotsIn.Load()
	pos, err := n.snapshotter.Checkpoint(n.saving.addTo(ctx), dir)
	if err == nil {
		err = n.cfg.verify(ctx, dir)
	}
	if err == nil {
		return pos, nil
	}
	if n.counters.snapshotsIn.Load() != installed { // the installation has removed dir
		return pos, errors.New("checkpoint: a snapshot has replaced the state meanwhile")
	}
	return pos, fmt.Errorf("checkpoint: %w", n.noteDamage(err))
}

// verify reads a whole checkpoint, if the state machine can do so.
func (c *Config) verify(ctx context.Context, dir string) error {
	if v, ok := c.StateMachine.(Verifier); ok {
		return v.Verify(ctx, dir)
	}
	return nil
}

// watchFailures ends the node at the first error of the state's storage. Otherwise it would look healthy until
// the next write.
func (n *Node) watchFailures() {
	select {
	case <-n.ctx.Done():
	case err := <-n.verifier.Failures():
		if errors.Is(err, ErrCorrupt) {
			n.condemn(err)
		} else {
			n.fail(fmt.Errorf("raftstore: %w", err))
		}
	}
}

// markFile marks the directory of a condemned member. The file counts even if it cannot be read.
const markFile = "corrupt.json"

// mark is the content of markFile.
type mark struct {
	Time   time.Time `json:"time"`
	Reason string    `json:"reason"`
}

// condemn ends the member for good. Call it only with a proof that its data is bad: a later start might not
// meet the proof again. The reason matches ErrCorrupt.
func (n *Node) condemn(reason error) {
	n.fail(reason) // first, because the disk may hang
	n.checks.marked.Do(func() {
		proof := flagtext.Innermost(reason, ErrCorrupt)
		content, _ := json.Marshal(mark{Time: n.cfg.Now().UTC(), Reason: proof.Error()}) // cannot fail for this type
		if err := n.cfg.FS.WriteFile(filepath.Join(n.cfg.Dir, markFile), content); err != nil {
			n.log.Error("raftstore: failed to mark the data directory as corrupt", "err", err)
		}
	})
}

// checkMark returns ErrCorrupt if the directory belongs to a condemned member.
func checkMark(cfg *Config) error {
	path := filepath.Join(cfg.Dir, markFile)
	content, err := cfg.FS.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("raftstore: %w", err)
	}
	var m mark
	if json.Unmarshal(content, &m) != nil || m.Reason == "" {
		return fmt.Errorf("%w: it has the mark %s", ErrCorrupt, path)
	}
	return detailed{ErrCorrupt, fmt.Sprintf("%s (stopped for good at %s)", m.Reason, m.Time.Format(time.RFC3339))}
}
