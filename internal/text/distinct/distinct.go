// Package distinct builds short lists that have each element once, in the order of arrival.
package distinct

import "slices"

// Append adds the elements that a list lacks.
func Append[T comparable](list []T, more ...T) []T {
	for _, v := range more {
		if !slices.Contains(list, v) {
			list = append(list, v)
		}
	}
	return list
}
