// Package datamark has the rules for the [record.Mark] of data. It does no I/O.
//
//	source   ── Next ──> the live data ──> each snapshot, copy and backup
//	target   ── reads the mark of the data that it has chosen ──> record.GroupMove.Marks
//	registry ── Runs ──> the runs of the jobs, before the units start
package datamark

import (
	"encoding/base64"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
)

// maxFormerRuns bounds the runs in a mark that the cluster no longer knows, such as those of destroyed jobs.
const maxFormerRuns = 50

// Next returns the mark of live data with some volumes. That data loses no work, so the runs of its last mark stay.
func Next(last record.Mark, data record.VolumeGroup, units []record.Unit, histories []release.History) record.Mark {
	all := NewUnits(units)
	writers := all.writersOf(data)
	next := record.Mark{Releases: maps.Clone(last.Releases)}
	for _, h := range histories {
		isWriter := slices.ContainsFunc(writers, func(u record.Unit) bool { return u.Application == h.Application })
		isChanging := h.Present().IsUnderWay() && last.Releases[h.Application] != 0 // see Began
		if number := h.LastOrigin(); isWriter && !isChanging && number > last.Releases[h.Application] {
			next = Began(next, h.Application, number)
		}
	}
	for _, job := range units {
		if len(job.Runs) == 0 || !IsJob(job) || !all.isNear(job, data, writers) {
			continue
		}
		for _, run := range job.Runs {
			earlier, _ := find(last, job.Name, run.Hash)
			hasSucceeded := run.Result == record.JobSucceeded || earlier.Succeeded
			if hasSucceeded || hasBegun(job, run) {
				next.Runs = append(next.Runs, record.MarkedRun{Unit: job.Name, Hash: run.Hash, Succeeded: hasSucceeded})
			}
		}
	}
	former := slices.DeleteFunc(slices.Clone(last.Runs), func(run record.MarkedRun) bool {
		_, isKnown := find(next, run.Unit, run.Hash)
		return isKnown
	})
	next.Runs = append(next.Runs, former[:min(len(former), maxFormerRuns)]...)
	return next
}

// hasBegun reports whether a run may have changed the data. A Compose service is released only after a success.
func hasBegun(job record.Unit, run record.JobRun) bool {
	if job.Options.Once {
		return run.Result != record.JobClaimed && run.Result != record.JobReleased
	}
	return run.Result != record.JobWorked
}

// Began returns the mark of data on which a release is about to run with a new file.
func Began(m record.Mark, application record.ApplicationName, number int) record.Mark {
	m.Releases = maps.Collect(maps.All(m.Releases))
	m.Releases[application] = number
	return m
}

// Equal also compares the order of the runs, because it tells which file is the later one.
func Equal(a, b record.Mark) bool {
	return maps.Equal(a.Releases, b.Releases) && slices.Equal(a.Runs, b.Runs)
}

func find(m record.Mark, name, hash string) (record.MarkedRun, bool) {
	if i := slices.IndexFunc(m.Runs, func(run record.MarkedRun) bool { return run.Unit == name && run.Hash == hash }); i >= 0 {
		return m.Runs[i], true
	}
	return record.MarkedRun{}, false
}

const (
	tagPrefix = "mark:"
	// maxTag leaves room in one argument of restic, which Linux limits to 128 KiB.
	maxTag = 64 << 10
)

// Tag returns the tag for a backup. If that would be too long, it omits the oldest runs of each job. It returns "" if
// not even the last runs fit.
func Tag(m record.Mark) string {
	for limit := len(m.Runs); ; limit /= 2 {
		count := map[string]int{}
		m.Runs = slices.DeleteFunc(slices.Clone(m.Runs), func(run record.MarkedRun) bool {
			count[run.Unit]++
			return count[run.Unit] > limit
		})
		text, _ := json.Marshal(m) // cannot fail
		tag := tagPrefix + base64.RawURLEncoding.EncodeToString(text)
		switch {
		case len(tag) <= maxTag:
			return tag
		case limit <= 1:
			return ""
		}
	}
}

// FromTags returns the mark of a backup. It reports false if the backup has no valid one.
func FromTags(tags []string) (m record.Mark, ok bool) {
	for _, tag := range tags {
		if encoded, isMark := strings.CutPrefix(tag, tagPrefix); isMark {
			text, err := base64.RawURLEncoding.DecodeString(encoded)
			if err == nil && json.Unmarshal(text, &m) == nil {
				return m, true
			}
		}
	}
	return record.Mark{}, false
}
