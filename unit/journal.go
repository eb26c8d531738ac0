package unit

import (
	"fmt"
	"iter"
	"regexp"
	"strings"
)

// Filter returns the entries that Since, Until and Grep select. An invalid Grep is its only error.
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
			isSelected := !e.Time.Before(o.Since) && (o.Until.IsZero() || !e.Time.After(o.Until)) && pattern.MatchString(e.Message)
			if (isSelected || err != nil) && !yield(e, err) {
				return
			}
		}
	}
}
