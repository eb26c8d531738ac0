// Package lazy keeps work out of the start of a program.
package lazy

import (
	"regexp"
	"sync"
)

// Regexp is [regexp.MustCompile] for a variable of a package. It compiles the pattern at its first use.
func Regexp(pattern string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(pattern) })
}
