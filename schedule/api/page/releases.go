package page

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file lists the releases of an application. A reader without a login sees the names in a release, as in the
// events, but neither its diff nor its reasons.

// maxDiffLines limits the diff of one release, because each update of the page sends it again.
const maxDiffLines = 500

// releaseList is the input of the section with the releases.
type releaseList struct {
	Rows []releaseRow // newest first
	Err  error
	// Path and Seen are for the forms. Seen is the number of the present release.
	Path string
	Seen int
	Zone string
}

type releaseRow struct {
	Number                        int
	State                         record.ReleaseState
	Cause                         record.ReleaseCause
	Tone                          tone
	Time, Author, Commit, Changes string
	Reasons, Journal              []string
	Diff                          []diffLine
	MayReturn                     bool
}

func (p *Page) releasesOf(ctx context.Context, s *snapshot, application record.ApplicationName, role api.Role) releaseList {
	list := releaseList{Path: applicationPath(application), Zone: time.Now().Format("MST")}
	if s.judged.ReleaseOf(application).Number == 0 {
		return list
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	h, err := p.cfg.records().History(ctx, application)
	if err != nil {
		p.cfg.logFailedRead(err)
		list.Err = err
		return list
	}
	list.Seen = h.Present().Number
	var diffs map[diffKey][]diffLine
	if role != "" {
		diffs = p.releaseDiffs(ctx, s.diffs, h, role)
	}
	for i := len(h.Entries) - 1; i >= 0; i-- {
		e := h.Entries[i]
		row := newReleaseRow(e.Release, role != "")
		row.Diff = diffs[diffKeyOf(h, e)]
		row.MayReturn = role.Allows(api.RoleOperate) && e.State == record.ReleaseSucceeded && e.Number != list.Seen
		list.Rows = append(list.Rows, row)
	}
	return list
}

func newReleaseRow(r record.Release, loggedIn bool) releaseRow {
	tones := map[record.ReleaseState]tone{record.ReleaseSucceeded: good, record.ReleaseFailed: bad, record.ReleaseOvertaken: idle}
	row := releaseRow{
		Number:  r.Number,
		State:   r.State,
		Cause:   r.Cause,
		Tone:    tones[r.State],
		Time:    r.Time.Local().Format(time.DateTime),
		Author:  r.Author,
		Commit:  r.Commit,
		Changes: r.Describe(),
	}
	if r.IsUnderWay() {
		row.Tone = busy
	}
	if r.Waits != "" {
		row.Reasons = []string{r.Waits}
	}
	for _, f := range r.Failures {
		row.Reasons = append(row.Reasons, status.DescribeFailure(f))
		row.Journal = append(row.Journal, f.Journal...)
	}
	if !loggedIn && row.Reasons != nil {
		row.Reasons = []string{hiddenReason}
		row.Journal = nil
	}
	return row
}

// diffKey names the files of a release and of the one before it. The latter is "" if that release is not kept.
type diffKey struct {
	before, after string
	isFirst       bool
}

func diffKeyOf(h release.History, e release.Entry) diffKey {
	return diffKey{before: h.Numbered(e.Number - 1).Files, after: e.Files, isFirst: e.Number == 1}
}

// diffCache has a map[diffKey][]diffLine for each diffReader. A map is immutable, and has only kept releases. Each snapshot
// passes the cache to the next one, so it goes after the last viewer.
type diffCache struct{ sync.Map }

type diffReader struct {
	application record.ApplicationName
	role        api.Role
}

// releaseDiffs returns the diff of each release. It reads only those that the cache lacks.
func (p *Page) releaseDiffs(ctx context.Context, cache *diffCache, h release.History, role api.Role) map[diffKey][]diffLine {
	cached, _ := cache.Load(diffReader{h.Application, role})
	known, _ := cached.(map[diffKey][]diffLine) // nil at first
	all := map[diffKey][]diffLine{}
	valid := map[diffKey][]diffLine{}
	for _, e := range h.Entries {
		key := diffKeyOf(h, e)
		lines, isKnown := known[key]
		var err error
		switch {
		case isKnown:
		case key.before == "" && !key.isFirst:
			lines = []diffLine{{Text: "The release before this one is no longer kept."}}
		default:
			lines, err = p.diffOfReleases(ctx, h.Numbered(e.Number-1), e, foldedDiff(role), func(string) bool { return true })
		}
		if err != nil {
			all[key] = unavailableDiff(err)
			continue
		}
		all[key] = lines
		valid[key] = lines
	}
	cache.Store(diffReader{h.Application, role}, valid)
	return all
}

// diffOfReleases compares the selected units in two releases. The first release may be the zero value. Instances with
// the same change share one diff.
func (p *Page) diffOfReleases(ctx context.Context, from, to release.Entry, compare diffFunc, selects func(unit string) bool) (lines []diffLine, _ error) {
	before, err := p.cfg.records().Content(ctx, from)
	if err != nil {
		return nil, err
	}
	after, err := p.cfg.records().Content(ctx, to)
	if err != nil {
		return nil, err
	}
	names := after.Lacks(before)
	for _, m := range after.Units {
		names = append(names, m.Name)
	}
	isShown := map[[2]string]bool{}
	for _, name := range names {
		change := [2]string{before.Member(name).Hash, after.Member(name).Hash}
		if change[0] == change[1] || isShown[change] || !selects(name) {
			continue
		}
		isShown[change] = true
		old, _ := unit.ParseHash(change[0]) // a missing unit has the zero hash
		next, _ := unit.ParseHash(change[1])
		more, err := p.readDiff(ctx, compare, name, old, next)
		if err != nil {
			return nil, err
		}
		if lines = append(lines, more...); len(lines) > maxDiffLines {
			return append(lines[:maxDiffLines:maxDiffLines], diffLine{Text: fmt.Sprintf("The diff has more than %d lines.", maxDiffLines)}), nil
		}
	}
	return lines, nil
}
