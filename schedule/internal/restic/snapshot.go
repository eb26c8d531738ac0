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
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/command"
)

// Snapshot is one backup.
type Snapshot struct {
	ID      string    `json:"id"`
	Time    time.Time `json:"time"`
	History string    `json:"hostname"`
	Tags    []string  `json:"tags"`
	// Lacks has up to maxLacks files that were unreadable, relative to the saved folder.
	Lacks []string `json:"-"`
}

// Save adds these tags, each with a value. Backups of release 762f4f21 have none of them.
const (
	filesTag    = "files:"    // the number of regular files in the folder
	bytesTag    = "bytes:"    // the space that they take
	savedTag    = "saved:"    // the time of the call, in Unix milliseconds
	replacesTag = "replaces:" // the ID of a backup that has the same files, and does not name the files that it lacks
)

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
	// Parent is the ID of an earlier backup of the folder. restic then skips each file whose size, inode and times are
	// unchanged, so the caller must give a new ctime to each changed file. By default restic reads all files.
	Parent string
	// MayLack keeps a backup without the files that are unreadable. By default these make Save fail.
	MayLack bool
}

// Save backs up the content of a folder, and uploads only the new chunks. Thin counts the backups of each path apart.
//
// restic keeps a backup without the unreadable files, and does not mark it. So Save makes a second one that excludes
// these files, which puts their names into the repository. If Save is interrupted between the two, Restore still
// notices the gap by the number of files.
func (r Repository) Save(ctx context.Context, dir string, o SaveOptions) (Snapshot, error) {
	if err := r.Reach(ctx); err != nil {
		return Snapshot{}, err
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return Snapshot{}, err
	}
	files, size, err := measure(ctx, dir)
	if err != nil {
		return Snapshot{}, err
	}
	s := Snapshot{
		Time:    o.Time.UTC().Truncate(time.Second),
		History: cmp.Or(o.History, FirstHistory),
		Tags:    append(slices.Clip(o.Tags), fmt.Sprint(filesTag, files), fmt.Sprint(bytesTag, size), fmt.Sprint(savedTag, time.Now().UnixMilli())),
	}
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
	s.Time = s.Time.Add(time.Millisecond) // Thin keeps the later of the two
	s.Tags = append(s.Tags, replacesTag+first.ID)
	s.Lacks = first.Lacks
	second, err := r.backUp(ctx, dir, s, first.ID)
	if second.ID == "" {
		return Snapshot{}, err
	}
	return second, nil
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
	err := r.run(ctx, dataLimit, stream, args...)
	if err != nil && strings.Contains(err.Error(), "unknown feature flag") { // a later version may drop it
		stream.Env = nil
		err = r.run(ctx, dataLimit, stream, args...)
	}
	if err == nil && s.ID == "" {
		err = errors.New("restic backup has named no snapshot")
	}
	if s.Lacks == nil {
		s.Lacks = slices.Compact(slices.Sorted(slices.Values(unreadable)))
	}
	return s, err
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

// Snapshots returns the backups of all histories that have one of some tags, or all backups without tags. The
// newest data comes first. Among backups of the same data, a whole one and then the last one comes first.
func (r Repository) Snapshots(ctx context.Context, tags ...string) ([]Snapshot, error) {
	args := []string{"snapshots", "--json", "--no-lock"}
	for _, tag := range tags {
		args = append(args, "--tag="+tag)
	}
	var out bytes.Buffer
	if err := r.run(ctx, 2*reachLimit, command.Stream{Out: &out}, args...); err != nil {
		return nil, err
	}
	var listed []struct {
		Snapshot
		Paths, Excludes []string
	}
	if err := json.Unmarshal(out.Bytes(), &listed); err != nil {
		return nil, fmt.Errorf("restic snapshots: %w", err)
	}
	var all []Snapshot
	var replaced []string // version 0.14 reports only the start of an ID
	for _, s := range listed {
		for _, pattern := range s.Excludes {
			s.Lacks = append(s.Lacks, strings.TrimPrefix(escaped.ReplaceAllString(pattern, "$1"), cmp.Or(s.Paths...)+"/"))
		}
		if id := s.value(replacesTag); id != "" {
			replaced = append(replaced, id)
		}
		s.Time = s.Time.Truncate(time.Second)
		all = append(all, s.Snapshot)
	}
	all = slices.DeleteFunc(all, func(s Snapshot) bool {
		return slices.ContainsFunc(replaced, func(id string) bool { return strings.HasPrefix(s.ID, id) })
	})
	slices.SortStableFunc(all, func(a, b Snapshot) int {
		return cmp.Or(b.Time.Compare(a.Time), len(a.Lacks)-len(b.Lacks), cmp.Compare(b.number(savedTag), a.number(savedTag)))
	})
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
