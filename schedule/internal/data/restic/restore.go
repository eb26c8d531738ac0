//go:build linux

package restic

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/host/command"
)

const (
	// restoreTries bounds the restores of one backup while others change the repository.
	restoreTries = 3
	// damagedSuffix ends the name of a file of which a restore has only parts.
	damagedSuffix = ".damaged"
)

// Step is what a restore does at the moment.
type Step int

// The steps of a restore.
const (
	Downloading Step = iota
	Retrying         // a request to the repository has failed
	Verifying
)

// LossError means that a restore has given all but some files.
type LossError struct {
	// Files are sorted, and relative to the folder. A name may stand for a whole folder.
	Files []string
	// Count exceeds the length of Files if the backup does not name all that it lacks.
	Count int
	// Cause is nil if the backup has never had the files. It matches ErrDamaged if the repository has lost them.
	Cause error
}

func (e *LossError) Error() string {
	text := fmt.Sprintf("the restore lacks %d of the files", e.Count)
	if e.Cause == nil {
		return text
	}
	return text + ": " + e.Cause.Error()
}

func (e *LossError) Unwrap() error { return e.Cause }

// Restore puts the files of a backup into an empty folder, and reads them back. It calls report on other goroutines.
// After a *LossError, each file under its own name is whole. The parts of another file are in NAME.damaged.
//
// No lock keeps Thin from moving the data meanwhile. Thin replaces the index before it deletes data, so Restore begins
// again after a failure if a file of the index is gone. A backup only adds one.
func (r Repository) Restore(ctx context.Context, s Snapshot, dir string, report func(Step)) error {
	before, err := r.indexFiles(ctx)
	if err != nil {
		return kindError{err, ErrUnreachable}
	}
	for try := 1; ; try++ {
		bad, failed := r.restoreOnce(ctx, s, dir, report)
		if failed == nil {
			return findLoss(ctx, s, dir, nil, nil)
		}
		after, err := r.indexFiles(ctx)
		if err != nil {
			return kindError{errors.Join(failed, err), ErrUnreachable}
		}
		isThinned := slices.ContainsFunc(before, func(index string) bool { return !slices.Contains(after, index) })
		isFinal := try == restoreTries || !isThinned
		switch {
		case isFinal && len(bad) == 0:
			return failed
		case isFinal:
			return findLoss(ctx, s, dir, bad, failed)
		}
		before = after
		if err := removeContent(dir); err != nil {
			return errors.Join(failed, err)
		}
	}
}

func (r Repository) indexFiles(ctx context.Context) ([]string, error) {
	var out strings.Builder
	err := r.run(ctx, 2*reachLimit, command.Stream{Out: &out}, "list", "index", "--no-lock")
	return strings.Fields(out.String()), err
}

// restoreOnce returns the files that have failed, but only if restic has tried all others.
func (r Repository) restoreOnce(ctx context.Context, s Snapshot, dir string, report func(Step)) (bad []string, _ error) {
	var complaints []string
	var isDamaged, hasEnded bool
	var stream command.Stream
	stream.Out = &lineWriter{use: func(line string) {
		if strings.HasPrefix(line, "verifying files") {
			report(Verifying)
		}
	}}
	stream.Err = &lineWriter{use: func(line string) {
		complaint, isAboutFile := strings.CutPrefix(line, "ignoring error for ")
		switch {
		case isAboutFile:
			complaints = append(complaints, complaint)
			isDamaged = isDamaged || damage.MatchString(line)
		case strings.Contains(line, "retrying after"):
			report(Retrying)
		case strings.HasPrefix(line, "Fatal: There were "):
			hasEnded = true
		}
	}}
	report(Downloading)
	args := []string{"restore", s.ID, "--quiet=false", "--no-lock", "--verify", "--target=" + dir}
	if s.Folder != "" {
		args = append(args, "--include=/"+s.Folder)
	}
	err := r.run(ctx, command.NoLimit, stream, append(args, "--sparse")...)
	if err != nil && strings.Contains(err.Error(), "unknown flag") { // version 0.14
		err = r.run(ctx, command.NoLimit, stream, args...)
	}
	if err != nil && isDamaged {
		err = kindError{err, ErrDamaged}
	}
	if !hasEnded {
		return nil, err
	}
	for _, complaint := range complaints {
		bad = append(bad, fileOf(complaint, dir))
	}
	return bad, err
}

// fileOf returns the name in "/NAME: REASON". Both parts may contain ": ", so it prefers a name that exists.
func fileOf(complaint, dir string) string {
	// The errors of --verify have the whole path.
	parts := strings.Split(strings.TrimPrefix(complaint, dir+"/"), ": ")
	name := parts[0]
	for i := 2; i < len(parts); i++ {
		longer := strings.Join(parts[:i], ": ")
		if _, err := os.Lstat(filepath.Join(dir, longer)); err == nil {
			name = longer
		}
	}
	return filepath.Join(".", name)
}

// findLoss renames the bad files with all their hard links, and compares the number of the others with the backup.
func findLoss(ctx context.Context, s Snapshot, dir string, bad []string, cause error) error {
	isBad := map[uint64]bool{} // by inode
	for _, name := range bad {
		if stat := (unix.Stat_t{}); unix.Lstat(filepath.Join(dir, name), &stat) == nil {
			isBad[stat.Ino] = true
		}
	}
	lost := slices.Concat(s.Lacks, bad)
	missing := s.number(filesTag)
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return errors.Join(err, ctx.Err())
		}
		var stat unix.Stat_t
		if err := unix.Lstat(path, &stat); err != nil {
			return &fs.PathError{Op: "lstat", Path: path, Err: err}
		}
		if !isBad[stat.Ino] {
			missing--
			return nil
		}
		name, _ := filepath.Rel(dir, path) // the path begins with dir
		lost = append(lost, name)
		return setAside(path)
	})
	if err != nil {
		return errors.Join(cause, err)
	}
	slices.Sort(lost)
	lost = slices.Compact(lost)
	if len(lost) == 0 && missing <= 0 {
		return nil
	}
	return &LossError{Files: lost, Count: max(len(lost), int(missing)), Cause: cause}
}

// setAside renames a damaged file. It deletes the file if the new name is in use, or is too long.
func setAside(path string) error {
	if unix.Renameat2(unix.AT_FDCWD, path, unix.AT_FDCWD, path+damagedSuffix, unix.RENAME_NOREPLACE) == nil {
		return nil
	}
	return os.Remove(path)
}

// Dump writes one file of a backup, or without a name all files as a tar file. The error matches ErrDamaged if the repository has lost a part of it.
func (r Repository) Dump(ctx context.Context, w io.Writer, id, file string) error {
	var complaints strings.Builder
	err := r.run(ctx, command.NoLimit, command.Stream{Out: w, Err: &complaints}, "dump", "--no-lock", id, "/"+file)
	if err != nil && damage.MatchString(complaints.String()) {
		return kindError{err, ErrDamaged}
	}
	return err
}

// removeContent keeps the folder itself, which may be a subvolume.
func removeContent(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
	}
	return err
}
