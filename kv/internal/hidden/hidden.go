// Package hidden has the rule for names that begin with an underscore, see kv.Hidden.
package hidden

import "strings"

// Omits reports whether a listing or a watch of a directory leaves out a key below it. Both keys are clean. isAsked is
// the option Hidden.
func Omits(dir, key string, isAsked bool) bool {
	if isAsked {
		return dir == "/" && strings.HasPrefix(key, "/_")
	}
	return strings.Contains(strings.TrimPrefix(key, strings.TrimSuffix(dir, "/")), "/_")
}
