package recordstore

import (
	"slices"

	"github.com/strakeproject/strake/unit"
)

// withoutServices returns a file without AtMostOnce=, Expose=, Host=, DrainTimeout= and AllowFrom=. If it has
// none of them, the result is f itself.
func withoutServices(f *unit.File) *unit.File {
	keys := []string{"AtMostOnce", "Expose", "Host", "DrainTimeout", "AllowFrom"}
	return withoutOptions(f, func(key string) bool { return slices.Contains(keys, key) })
}

// withoutCopies returns a file without Copies= and Failover=. If it has neither, the result is f itself.
func withoutCopies(f *unit.File) *unit.File {
	return withoutOptions(f, func(key string) bool { return key == "Copies" || key == "Failover" })
}

// withoutOptions returns a file without some options of [X-Fleet], or f itself if it has none of them.
func withoutOptions(f *unit.File, match func(key string) bool) *unit.File {
	isMatch := func(o unit.Option) bool { return o.Section == "X-Fleet" && match(o.Name) }
	if f == nil || !slices.ContainsFunc(f.Options(), isMatch) {
		return f
	}
	rest, _ := unit.NewFile(slices.DeleteFunc(f.Options(), isMatch)) // the options are from a valid file
	return rest
}
