// Package restic runs the program restic, from version 0.14.
//
// Only the calls that write take a lock. So a restore needs no right to write, and waits for no dead machine.
package restic

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/command"
	"github.com/strakeproject/strake/internal/wait"
)

const (
	// host is the name of all machines in the repository, so that each continues the history of the others.
	host = "--host=strake"
	// reachLimit is the time for a small request. restic itself would retry for a quarter of an hour.
	reachLimit = time.Minute
	dataLimit  = 48 * time.Hour
	// lockLimit is the longest wait for another restic.
	lockLimit = time.Hour
	// restoreTries bounds the restores of one backup while others change the repository.
	restoreTries = 3
)

// Repository has all that restic needs. It is stored as JSON.
type Repository struct {
	Address  string   `json:"address"`
	Env      []string `json:"env,omitempty"` // NAME=VALUE
	Password string   `json:"password"`
	// CacheDir is for this machine. Default: no cache.
	CacheDir string `json:"-"`
}

// Snapshot is one backup.
type Snapshot struct {
	ID   string    `json:"id"`
	Time time.Time `json:"time"`
	Tags []string  `json:"tags"`
	// Lacks has the files that were unreadable, relative to the saved folder.
	Lacks []string `json:"-"`
}

// HasTag reports whether the backup was saved with a tag.
func (s Snapshot) HasTag(tag string) bool { return slices.Contains(s.Tags, tag) }

// Check returns an error if this machine lacks restic.
func Check() error {
	if _, err := exec.LookPath("restic"); err != nil {
		return errors.New("restic is not installed")
	}
	return nil
}

var userInfo = regexp.MustCompile(`(://[^/:@\s]*):[^/\s]*@`)

// Redact removes the passwords from the URLs in a text.
func Redact(text string) string { return userInfo.ReplaceAllString(text, "$1:PASSWORD@") }

// run waits while another restic has locked the repository, and removes the locks of dead ones.
func (r Repository) run(ctx context.Context, limit time.Duration, s command.Stream, args ...string) error {
	if err := Check(); err != nil {
		return err
	}
	if _, address, _ := strings.Cut(r.Address, ":"); strings.Contains(address, "://") {
		if _, err := url.Parse(address); err != nil { // restic would quote a password that Redact cannot find
			return errors.New("the URL of the repository is invalid: escape special characters in its password, such as / with %2F")
		}
	}
	s.Grace = 10 * time.Second // to remove its lock
	s.Env = slices.Concat([]string{"GOGC=50"}, r.Env, []string{
		"RESTIC_REPOSITORY=" + r.Address, "RESTIC_PASSWORD=" + r.Password, "TZ=UTC",
		"RESTIC_REPOSITORY_FILE=", "RESTIC_PASSWORD_FILE=", "RESTIC_PASSWORD_COMMAND=",
	})
	// Under strake.service, the kernel would else end the units first when memory is short.
	argv := []string{"choom", "-n", "500", "--", "nice", "restic", "--quiet", "--no-cache"}
	if r.CacheDir != "" {
		argv = append(argv[:len(argv)-1], "--cleanup-cache", "--cache-dir="+r.CacheDir)
	}
	for end := time.Now().Add(lockLimit); ; {
		err := s.Run(ctx, limit, slices.Concat(argv, args)...)
		if err == nil {
			return nil
		}
		if !strings.Contains(err.Error(), "already locked") || time.Now().After(end) || wait.Sleep(ctx, 3*time.Second) != nil {
			text := strings.Join(strings.Fields(strings.TrimPrefix(Redact(err.Error()), "choom ")), " ")
			return fmt.Errorf("restic %s: %.400s", args[0], text)
		}
		if err := r.run(ctx, reachLimit, command.Stream{}, "unlock"); err != nil {
			return err
		}
	}
}

// Reach returns nil if the repository exists, and the password opens it.
func (r Repository) Reach(ctx context.Context) error {
	return r.run(ctx, reachLimit, command.Stream{}, "cat", "config", "--no-lock")
}

// Init creates the repository unless it exists.
func (r Repository) Init(ctx context.Context) error {
	err := r.run(ctx, reachLimit, command.Stream{}, "init")
	if err != nil && strings.Contains(err.Error(), "already") {
		return r.Reach(ctx)
	}
	return err
}

// Save backs up the content of a folder as it was at a time, and returns the ID of the backup. The path of the
// folder names the history.
//
// Save reads all files, and uploads only the new chunks. Without --force, restic would skip each file whose times are
// unchanged. But a snapshot of btrfs can have the new time of a file without its last write, and a write through
// mmap may set no time at all.
func (r Repository) Save(ctx context.Context, dir string, at time.Time, tags []string) (id string, err error) {
	if err := r.Reach(ctx); err != nil {
		return "", err
	}
	var out bytes.Buffer
	err = r.run(ctx, dataLimit, command.Stream{Dir: dir, Out: &out}, "backup", "--force", "--json", host, "--time="+at.UTC().Format(time.DateTime), "--tag="+strings.Join(tags, ","), ".")
	for line := range bytes.Lines(out.Bytes()) {
		var summary struct {
			ID string `json:"snapshot_id"`
		}
		if json.Unmarshal(line, &summary) == nil && summary.ID != "" {
			id = summary.ID
		}
	}
	if err == nil && id == "" {
		err = errors.New("restic backup has named no snapshot")
	}
	if err != nil && id != "" { // it lacks files that restic could not read, and a restore would take it
		err = errors.Join(err, r.run(ctx, reachLimit, command.Stream{}, "forget", id))
	}
	return id, err
}

// Snapshots returns the backups that have one of some tags, newest first.
func (r Repository) Snapshots(ctx context.Context, tags ...string) ([]Snapshot, error) {
	args := []string{"snapshots", "--json", "--no-lock", host}
	for _, tag := range tags {
		args = append(args, "--tag="+tag)
	}
	var out bytes.Buffer
	if err := r.run(ctx, 2*reachLimit, command.Stream{Out: &out}, args...); err != nil {
		return nil, err
	}
	var all []Snapshot
	if err := json.Unmarshal(out.Bytes(), &all); err != nil {
		return nil, fmt.Errorf("restic snapshots: %w", err)
	}
	slices.SortStableFunc(all, func(a, b Snapshot) int { return b.Time.Compare(a.Time) })
	return all, nil
}

// Find returns the last backup with a tag up to a time, or the last of all if the time is zero. The list has the
// newest backup first.
func Find(all []Snapshot, tag string, at time.Time) (Snapshot, error) {
	var oldest Snapshot
	for _, s := range all {
		if !s.HasTag(tag) {
			continue
		}
		if at.IsZero() || !s.Time.After(at) {
			return s, nil
		}
		oldest = s
	}
	if oldest.ID == "" {
		return Snapshot{}, fmt.Errorf("the repository has no backup with the tag %s", tag)
	}
	return Snapshot{}, fmt.Errorf("the oldest backup is from %s UTC", oldest.Time.UTC().Format(time.DateTime))
}

// Restore puts the files of a backup into an empty folder, and reads them back.
//
// No lock keeps Thin from moving the data meanwhile. Thin replaces the index before it deletes data, so Restore begins
// again after a failure if the index has changed.
func (r Repository) Restore(ctx context.Context, id, dir string) error {
	before, err := r.indexFiles(ctx)
	if err != nil {
		return err
	}
	for try := 1; ; try++ {
		failed := r.restoreOnce(ctx, id, dir)
		if failed == nil || try == restoreTries {
			return failed
		}
		after, err := r.indexFiles(ctx)
		if err != nil || slices.Equal(before, after) {
			return errors.Join(failed, err)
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
	return slices.Sorted(strings.FieldsSeq(out.String())), err
}

func (r Repository) restoreOnce(ctx context.Context, id, dir string) error {
	args := []string{"restore", id, "--no-lock", "--verify", "--target=" + dir}
	err := r.run(ctx, dataLimit, command.Stream{}, append(args, "--sparse")...)
	if err != nil && strings.Contains(err.Error(), "unknown flag") { // version 0.14
		return r.run(ctx, dataLimit, command.Stream{}, args...)
	}
	return err
}

// Dump writes one file of a backup.
func (r Repository) Dump(ctx context.Context, w io.Writer, id, file string) error {
	return r.run(ctx, dataLimit, command.Stream{Out: w}, "dump", "--no-lock", id, "/"+file)
}

// Thin deletes the backups that the history does not need, and checks the structure of the others.
func (r Repository) Thin(ctx context.Context) error {
	err := r.run(ctx, dataLimit, command.Stream{}, "forget", "--prune", host, "--keep-within=24h", "--keep-hourly=24", "--keep-daily=14", "--keep-monthly=12")
	// A backup beside the check does no harm: restic lists the snapshots before the index, and the index before the data.
	return errors.Join(err, r.run(ctx, dataLimit, command.Stream{}, "check", "--no-lock"))
}

// removeContent keeps the folder itself, which may be a subvolume.
func removeContent(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
	}
	return err
}
