//go:build linux

package systemd

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"iter"
	"math"
	"regexp/syntax"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/unit"
)

// Journal implements [unit.Runner] with the program journalctl.
func (r *Runner) Journal(ctx context.Context, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	switch {
	case opts.Follow:
		return r.readJournal(ctx, name, opts)
	case opts.Lines >= 0:
		return r.lastLines(ctx, name, opts)
	}
	return func(yield func(unit.JournalEntry, error) bool) {
		for e, err := range r.search(ctx, name, opts) {
			if !yield(e, err) || err != nil {
				return
			}
		}
		if opts.Until.IsZero() {
			return
		}
		// The first later entry may say that journald has dropped lines of the period.
		for e, err := range r.readJournal(ctx, name, unit.JournalOptions{Lines: -1, Since: opts.Until.Add(time.Microsecond)}) {
			if err != nil || e.Dropped() > 0 {
				yield(e, err)
			}
			return
		}
	}
}

// lastLines reads ever more entries from the end, until they have enough whole lines.
func (r *Runner) lastLines(ctx context.Context, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	return func(yield func(unit.JournalEntry, error) bool) {
		opts := opts
		wanted := min(cmp.Or(opts.Lines, 10), math.MaxInt32/8)
		var lines []unit.JournalEntry
		for opts.Lines = wanted + 1; ; opts.Lines *= 4 { // the first line may lack its begin
			lines = lines[:0]
			entries := 0
			counted := func(yield func(piece, error) bool) {
				for p, err := range r.readEntries(ctx, name, opts) {
					entries++
					if !yield(p, err) {
						return
					}
				}
			}
			for line, err := range joinPieces(counted) {
				if err != nil {
					yield(line, err)
					return
				}
				lines = append(lines, line)
			}
			if len(lines) > wanted || entries < opts.Lines {
				break
			}
		}
		for _, line := range lines[max(0, len(lines)-wanted):] {
			if !yield(line, nil) {
				return
			}
		}
	}
}

// search lets journalctl skip the entries that cannot be wanted. That would tear the lines that have several entries.
func (r *Runner) search(ctx context.Context, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	var flags []string
	if pattern := prefilter(opts.Grep); pattern != "" {
		flags = []string{"--case-sensitive=true", "--grep=" + pattern + "|^Suppressed "} // see unit.JournalEntry.Dropped
	}
	switch {
	case flags == nil && opts.Last == 0, r.hasLongLine(ctx, name, opts):
		return r.readJournal(ctx, name, opts)
	case opts.Last > 0:
		return firstReversed(opts.Filter(r.readJournal(ctx, name, opts, append(flags, "--reverse")...)), opts.Last)
	}
	return r.readJournal(ctx, name, opts, flags...)
}

// hasLongLine is also true after an error, which the next read reports.
func (r *Runner) hasLongLine(ctx context.Context, name string, opts unit.JournalOptions) bool {
	for p, err := range r.readEntries(ctx, name, opts, partialField+"=true") {
		return p.isPartial || err != nil
	}
	return false
}

// firstReversed yields the first n entries, last one first.
func firstReversed(entries iter.Seq2[unit.JournalEntry, error], n int) iter.Seq2[unit.JournalEntry, error] {
	return func(yield func(unit.JournalEntry, error) bool) {
		var first []unit.JournalEntry
		for e, err := range entries {
			if err != nil {
				yield(e, err)
				return
			}
			first = append(first, e)
			if len(first) == n {
				break
			}
		}
		for _, e := range slices.Backward(first) {
			if !yield(e, nil) {
				return
			}
		}
	}
}

func (r *Runner) readJournal(ctx context.Context, name string, opts unit.JournalOptions, flags ...string) iter.Seq2[unit.JournalEntry, error] {
	return joinPieces(r.readEntries(ctx, name, opts, flags...))
}

// readEntries runs journalctl once.
func (r *Runner) readEntries(ctx context.Context, name string, opts unit.JournalOptions, flags ...string) iter.Seq2[piece, error] {
	filter := "--unit="
	if r.cfg.User {
		filter = "--user-unit="
	}
	argv := append(journalCommand(filter+name, opts), flags...)
	return func(yield func(piece, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		cmd := command.New(ctx, argv...)
		var stderr bytes.Buffer
		cmd.Stderr = &stderr
		stdout, err := cmd.StdoutPipe()
		if err == nil {
			err = cmd.Start()
		}
		if err != nil {
			yield(piece{}, fmt.Errorf("read the journal of %s: %w", name, err))
			return
		}
		for entry, failed := range readPieces(stdout, name) {
			if err = failed; err != nil {
				break
			}
			if !yield(entry, nil) {
				cancel()
				_ = cmd.Wait() // killed by cancel
				return
			}
		}
		_ = stdout.Close() // after an error, journalctl may still write
		exit := cmd.Wait()
		hasNoMatch := cmd.ProcessState.ExitCode() == 1 && stderr.Len() == 0 // as with grep
		if exit != nil && !hasNoMatch && (err == nil || stderr.Len() > 0) {
			err = fmt.Errorf("%w: %s", exit, bytes.TrimSpace(stderr.Bytes()))
		}
		if err != nil && ctx.Err() == nil {
			yield(piece{}, fmt.Errorf("read the journal of %s: %w", name, err))
		}
	}
}

// maxPrefilter is far below the limits of PCRE and of an argument.
const maxPrefilter = 4096

// prefilter returns a pattern for journalctl that each match of unit.JournalOptions.Grep fulfils, or "". It has only
// literal bytes: PCRE reads the rest differently, and may take exponential time.
func prefilter(grep string) string {
	flags := syntax.Perl
	if grep == strings.ToLower(grep) {
		flags |= syntax.FoldCase
	}
	tree, err := syntax.Parse(grep, flags)
	if err != nil { // Filter reports it
		return ""
	}
	if pattern, _ := literalsOf(tree); len(pattern) <= maxPrefilter {
		return pattern
	}
	return ""
}

// literalsOf returns alternatives of which each match contains one, and the length of the shortest one. That is 0 if
// there are none.
func literalsOf(tree *syntax.Regexp) (pattern string, length int) {
	switch tree.Op {
	case syntax.OpLiteral:
		if slices.Contains(tree.Rune, utf8.RuneError) { // it matches each invalid byte
			return "", 0
		}
		for _, r := range tree.Rune {
			pattern += spellings(r, tree.Flags&syntax.FoldCase != 0)
		}
		return pattern, len(tree.Rune)
	case syntax.OpCapture, syntax.OpPlus:
		return literalsOf(tree.Sub[0])
	case syntax.OpConcat:
		for _, part := range tree.Sub {
			if p, n := literalsOf(part); n > length {
				pattern, length = p, n
			}
		}
		return pattern, length
	case syntax.OpAlternate:
		var all []string
		var lengths []int
		for _, part := range tree.Sub {
			p, n := literalsOf(part)
			all = append(all, p)
			lengths = append(lengths, n)
		}
		if length = slices.Min(lengths); length > 0 {
			return strings.Join(all, "|"), length
		}
	default:
	}
	return "", 0
}

// spellings returns a pattern for the bytes of a letter.
func spellings(r rune, ignoresCase bool) string {
	all := []string{escapeBytes(r)}
	for other := unicode.SimpleFold(r); ignoresCase && other != r; other = unicode.SimpleFold(other) {
		all = append(all, escapeBytes(other))
	}
	if len(all) == 1 {
		return all[0]
	}
	return "(?:" + strings.Join(all, "|") + ")"
}

func escapeBytes(r rune) (pattern string) {
	for _, b := range utf8.AppendRune(nil, r) {
		pattern += fmt.Sprintf(`\x%02x`, b)
	}
	return pattern
}
