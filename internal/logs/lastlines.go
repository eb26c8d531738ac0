package logs

import (
	"iter"
	"regexp"
	"slices"
	"strings"
)

// This file selects the log lines that explain the failure of a unit.

// SearchedLines is the number of lines to read for LastLines.
const SearchedLines = 100

const shown = 10

// killedHelper matches systemd's line for each process that is left after the main one. They would push the reason out.
var killedHelper = regexp.MustCompile(`^\S+\.service: Killing process \d+ `)

// LastLines returns the last ten lines. Podman's last error comes first if the lines of systemd have pushed it out.
func LastLines[Entry any](journal iter.Seq2[Entry, error], message func(Entry) string) (lines []string, err error) {
	for e, failed := range journal {
		if err = failed; err != nil {
			break
		}
		line := strings.TrimSuffix(message(e), "\n") // the journal keeps the end of a container's line
		if !killedHelper.MatchString(line) {
			lines = append(lines, line)
		}
	}
	first := max(0, len(lines)-shown)
	for i, line := range slices.Backward(lines) {
		if strings.HasPrefix(line, "Error: ") {
			return slices.Concat(lines[min(i, first):min(i+1, first)], lines[first:]), err
		}
	}
	return lines[first:], err
}
