// Package sweep sizes the tests that repeat one scenario for many seeds, faults or points in time.
// "go test" runs a sample of each. With STRAKE_SWEEP=all, as in ".ci/run full", it runs the whole sweeps.
package sweep

import (
	"iter"
	"maps"
	"os"
	"slices"
)

// Pick returns the setting for the sample, or the one for the whole sweep.
func Pick[T any](sample, whole T) T {
	if os.Getenv("STRAKE_SWEEP") == "all" {
		return whole
	}
	return sample
}

// Pairs returns each row with each column. The sample is a diagonal, in which each row and each column occurs.
func Pairs[R, C any](rows []R, columns []C) iter.Seq2[R, C] {
	return func(yield func(R, C) bool) {
		shorter := min(len(rows), len(columns))
		for r, row := range rows {
			for c, column := range columns {
				isWanted := Pick(r%shorter == c%shorter, true)
				if isWanted && !yield(row, column) {
					return
				}
			}
		}
	}
}

// Names returns the keys of a table in a fixed order.
func Names[V any](table map[string]V) []string { return slices.Sorted(maps.Keys(table)) }
