package unit

import (
	"fmt"
	"iter"
	"regexp"
	"strings"
)

// Dropped returns the number of lines that journald has dropped before this entry, because the unit logged too
// fast. It is 0 unless the entry is the notice of journald about them.
func (e JournalEntry) Dropped() (lines int) {
	if e.Identifier != "systemd-journald" {
		return 0
	}
	if _, err := fmt.Sscanf(e.Message, "Suppressed %d messages from", &lines); err != nil {
		return 0
	}
	return max(lines, 0)
}

// Filter returns the entries that Since, Until and Grep select. An invalid Grep is its only error.
//
// Until and Grep let a notice about dropped lines pass, see [JournalEntry.Dropped]: those lines are older than the
// notice, and any of them may have matched.
func (o JournalOptions) Filter(entries iter.Seq2[JournalEntry, error]) iter.Seq2[JournalEntry, error] {
	return func(yield func(JournalEntry, error) bool) {
		pattern, err := regexp.Compile(o.Grep)
		if err != nil {
			yield(JournalEntry{}, fmt.Errorf("invalid pattern: %w", err))
			return
		}
		if o.Grep == strings.ToLower(o.Grep) {
			pattern = regexp.MustCompile("(?i)" + o.Grep)
		}
		for e, err := range entries {
			isLate := !o.Until.IsZero() && e.Time.After(o.Until)
			isMatch := !isLate && (o.Grep == "" || pattern.MatchString(e.Message))
			isSelected := !e.Time.Before(o.Since) && (isMatch || e.Dropped() > 0)
			if (isSelected || err != nil) && !yield(e, err) {
				return
			}
		}
	}
}
