//go:build linux

package restic

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/host/command"
)

// Snapshot is one backup.
type Snapshot struct {
	ID      string    `json:"id"`
	Time    time.Time `json:"time"`
	History string    `json:"hostname"`
	Tags    []string  `json:"tags"`
	// Lacks has up to maxLacks files that were unreadable, relative to the saved folder.
	Lacks []string `json:"-"`
	// Ahead is set by Save: the latest time among the earlier backups with the same first tag, if that is after Time.
	Ahead time.Time `json:"-"`
	// Folder is set by Part.
	Folder string `json:"-"`

	path string
}

// Save adds these tags, each with a value. Backups of release 762f4f21 have none of them.
const (
	filesTag    = "files:"    // the number of regular files in the folder
	bytesTag    = "bytes:"    // the space that they take
	savedTag    = "saved:"    // the time of the call, in Unix milliseconds
	replacesTag = "replaces:" // the ID of a backup that has the same files, and does not name the files that it lacks
)

// listLimit is the time for a list of all backups.
const listLimit = 2 * reachLimit

// maxLacks bounds the command line of restic.
const maxLacks = 200

// HasTag reports whether the backup was saved with a tag.
func (s Snapshot) HasTag(tag string) bool { return slices.Contains(s.Tags, tag) }

// Size returns the space that the saved files took on their disk, or 0 if it is unknown.
func (s Snapshot) Size() int64 { return s.number(bytesTag) }

func (s Snapshot) value(name string) string {
	for _, tag := range s.Tags {
		if value, found := strings.CutPrefix(tag, name); found {
			return value
		}
	}
	return ""
}

func (s Snapshot) number(name string) int64 {
	n, _ := strconv.ParseInt(s.value(name), 10, 64) // a missing tag counts as 0
	return n
}

// SaveOptions describe a backup.
type SaveOptions struct {
	// History defaults to FirstHistory. Time is when the folder had this content.
	History string
	Time    time.Time
	Tags    []string
	// Origin is the name of the snapshot in a pool that the folder is from, or "".
	Origin string
	// Parent is the ID of an earlier backup of the folder. restic then skips each file whose size, inode and times are
	// unchanged, so the caller must give a new ctime to each changed file. By default restic reads all files.
	Parent string
	// Mounts has the paths that restic sees in place of some entries of the folder. Its keys are relative to the folder.
	Mounts map[string]string
	// MayLack keeps a backup without the files that are unreadable. By default these make Save fail.
	MayLack bool
}

// Save backs up the content of a folder, and uploads only the new chunks. Thin counts the backups of each path apart.
//
// restic keeps a backup without the unreadable files, and does not mark it. So Save makes a second one that excludes
// these files, which puts their names into the repository. If Save is interrupted between the two, Restore still
// notices the gap by the number of files.
func (r Repository) Save(ctx context.Context, dir string, o SaveOptions) (Snapshot, error) {
	s, err := r.next(ctx, o)
	if err != nil {
		return Snapshot{}, err
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return Snapshot{}, err
	}
	files, size, err := measureWith(ctx, dir, o.Mounts)
	if err != nil {
		return Snapshot{}, err
	}
	s.Tags = append(s.Tags, fmt.Sprint(filesTag, files), fmt.Sprint(bytesTag, size), fmt.Sprint(savedTag, time.Now().UnixMilli()))
	r.wrapper = bindCommand(dir, o.Mounts)
	first, err := r.backUp(ctx, dir, s, o.Parent)
	if first.ID == "" && o.Parent != "" && ctx.Err() == nil { // the parent may be gone
		first, err = r.backUp(ctx, dir, s, "")
	}
	switch {
	case err == nil:
		return first, nil
	case first.ID == "":
		return Snapshot{}, err
	case !o.MayLack || len(first.Lacks) == 0:
		return Snapshot{}, errors.Join(err, r.Forget(ctx, first.ID))
	}
	s.Time = s.Time.Add(time.Millisecond) // the policy of restic keeps the later of the two
	s.Tags = append(s.Tags, replacesTag+first.ID)
	s.Lacks = first.Lacks
	second, err := r.backUp(ctx, dir, s, first.ID)
	if second.ID == "" {
		return Snapshot{}, err
	}
	return second, nil
}

// quickList is the time after which a list may hang on a repository that is out of reach.
const quickList = 10 * time.Second

// next describes a new backup, or fails like Reach. Each run of restic takes half a second for its key, so a quick list
// stands in for Reach.
func (r Repository) next(ctx context.Context, o SaveOptions) (Snapshot, error) {
	all, err := r.list(ctx, quickList)
	if err != nil {
		if err := r.Reach(ctx); err != nil {
			return Snapshot{}, err
		}
		all, err = r.list(ctx, listLimit)
	}
	if err != nil { // a list that fails must not keep the data from being saved
		return o.unnumbered(), nil
	}
	return o.Next(all), nil
}

// backUp runs restic once. The result has an ID if the repository has the backup, also beside an error.
func (r Repository) backUp(ctx context.Context, dir string, s Snapshot, parent string) (Snapshot, error) {
	args := []string{"backup", ".", "--json", hostFlag(s.History), "--tag=" + strings.Join(s.Tags, ",")}
	args = append(args, "--time="+s.Time.Format(time.DateTime+".999"))
	if parent == "" {
		args = append(args, "--force")
	} else {
		args = append(args, "--parent="+parent)
	}
	for _, name := range s.Lacks {
		args = append(args, "--exclude="+wildcard.ReplaceAllString(filepath.Join(dir, name), `\$0`))
	}
	var unreadable []string
	stream := command.Stream{Dir: dir, Env: []string{features}}
	stream.Out = &lineWriter{use: func(line string) { s.ID = cmp.Or(parseMessage(line).ID, s.ID) }}
	stream.Err = &lineWriter{use: func(line string) {
		if m := parseMessage(line); m.During == "archival" && len(unreadable) < maxLacks {
			unreadable = append(unreadable, strings.TrimPrefix(m.Item, dir+"/"))
		}
	}}
	err := r.run(ctx, command.NoLimit, stream, args...)
	if err != nil && strings.Contains(err.Error(), "unknown feature flag") { // a later version may drop it
		stream.Env = nil
		err = r.run(ctx, command.NoLimit, stream, args...)
	}
	if err == nil && s.ID == "" {
		err = errors.New("restic backup has named no snapshot")
	}
	if gone := r.checkFolder(); gone != nil {
		return Snapshot{}, gone
	}
	if s.Lacks == nil {
		s.Lacks = slices.Compact(slices.Sorted(slices.Values(unreadable)))
	}
	return s, err
}

// checkFolder fails if the repository is a folder that has gone, as after an unmount. A running restic makes the
// folder again, and reports a success.
func (r Repository) checkFolder() error {
	dir := strings.TrimPrefix(r.Address, "local:")
	if !filepath.IsAbs(dir) {
		return nil
	}
	if _, err := os.Stat(filepath.Join(dir, "config")); err != nil {
		return kindError{fmt.Errorf("the repository has gone during the backup: %w", err), ErrUnreachable}
	}
	return nil
}

// message is a line of "restic backup --json".
type message struct {
	ID     string `json:"snapshot_id"`
	During string `json:"during"`
	Item   string `json:"item"`
}

func parseMessage(line string) (m message) {
	_ = json.Unmarshal([]byte(line), &m) // other lines are for people
	return m
}

var (
	wildcard = regexp.MustCompile(`[\\\[\]*?]`)
	escaped  = regexp.MustCompile(`\\(.)`)
)

// measure counts the regular files in a folder, and the space of all its content. It skips what is unreadable.
func measure(ctx context.Context, dir string) (files, size int64, _ error) {
	seen := map[uint64]bool{} // the inodes with several names
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, unreadable error) error {
		if unreadable != nil {
			files++ // for its content, so that the backup has too few
			return ctx.Err()
		}
		if d.Type().IsRegular() {
			files++
		}
		var s unix.Stat_t
		if unix.Lstat(path, &s) == nil && !seen[s.Ino] {
			size += s.Blocks * 512
			if s.Nlink > 1 {
				seen[s.Ino] = true
			}
		}
		return ctx.Err()
	})
	return files, size, err
}

// Snapshots returns the backups of all histories that have one of some tags, or all backups without tags. The latest
// comes first, see Sort.
func (r Repository) Snapshots(ctx context.Context, tags ...string) ([]Snapshot, error) {
	var filters []string
	for _, tag := range tags {
		filters = append(filters, "--tag="+tag)
	}
	all, err := r.list(ctx, listLimit, filters...)
	all, _ = splitReplaced(all)
	Sort(all, time.Time{})
	return all, err
}

func (r Repository) list(ctx context.Context, limit time.Duration, filters ...string) (all []Snapshot, _ error) {
	var out bytes.Buffer
	if err := r.run(ctx, limit, command.Stream{Out: &out}, append([]string{"snapshots", "--json", "--no-lock"}, filters...)...); err != nil {
		return nil, err
	}
	var listed []struct {
		Snapshot
		Paths, Excludes []string
	}
	if err := json.Unmarshal(out.Bytes(), &listed); err != nil {
		return nil, fmt.Errorf("restic snapshots: %w", err)
	}
	for _, s := range listed {
		for _, pattern := range s.Excludes {
			s.Lacks = append(s.Lacks, strings.TrimPrefix(escaped.ReplaceAllString(pattern, "$1"), cmp.Or(s.Paths...)+"/"))
		}
		s.path = strings.Join(s.Paths, " ")
		s.Time = s.Time.Truncate(time.Second)
		all = append(all, s.Snapshot)
	}
	return all, nil
}
