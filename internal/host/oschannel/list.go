package oschannel

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"
)

// List maps the name of each file of a channel to its SHA-256, in lower-case hexadecimal.
type List map[string]string

var (
	listLine = lazy.Regexp(`^([0-9a-fA-F]{64}) [ *]([^./\\\x00-\x20][^/\\\x00-\x1f]*)$`)
	fileName = lazy.Regexp(`^strake_(` + versionPattern + `)(?:_[0-9a-fA-F-]+)?(\.[a-z].*)$`)
)

// Name returns the name of a version's file. The names of the partitions also contain a UUID.
func Name(version, suffix string) string { return "strake_" + version + suffix }

// Newest returns the highest version that has a file with the suffix, such as ".efi". It returns "" if there is none.
func (l List) Newest(suffix string) string {
	newest := ""
	for _, name := range slices.Sorted(maps.Keys(l)) {
		if m := fileName().FindStringSubmatch(name); m != nil && m[2] == suffix && Compare(m[1], newest) > 0 {
			newest = m[1]
		}
	}
	return newest
}

// parseList reads the output of sha256sum. An error starts with the number of the line.
func parseList(text string) (List, error) {
	list := List{}
	for i, line := range strings.Split(text, "\n") {
		if line == "" {
			continue
		}
		m := listLine().FindStringSubmatch(line)
		if m == nil {
			return nil, fmt.Errorf("%d: expected a SHA-256 and a file name", i+1)
		}
		sum, name := strings.ToLower(m[1]), m[2]
		if old, ok := list[name]; ok && old != sum {
			return nil, fmt.Errorf("%d: %s has two different hashes", i+1, name)
		}
		list[name] = sum
	}
	return list, nil
}
