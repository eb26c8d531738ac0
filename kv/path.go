package kv

import (
	"path"
	"strings"
)

// Clean returns the canonical form of a key: absolute, without empty, "." or ".."
// segments and without a trailing slash. The root is "/". A segment may contain any
// byte except a slash.
func Clean(key string) string { return path.Clean("/" + key) }

// Join joins parts with slashes and cleans the result.
func Join(parts ...string) string { return Clean(strings.Join(parts, "/")) }

// Parent returns the directory of a clean key. The root is its own parent.
func Parent(key string) string {
	if i := strings.LastIndexByte(key, '/'); i > 0 {
		return key[:i]
	}
	return "/"
}

// Base returns the last segment of a clean key, "" for the root.
func Base(key string) string { return key[strings.LastIndexByte(key, '/')+1:] }

// Hidden reports whether the last segment of the key begins with an underscore.
// Listings and watches of its directory omit such a key, unless they have the option Hidden. The root omits
// it in any case, because servers and daemons keep their own keys there. etcd 3.4 ignores the option.
func Hidden(key string) bool { return strings.HasPrefix(Base(key), "_") }

// Below reports whether key is equal to dir or below dir. Both keys must be clean.
func Below(key, dir string) bool {
	if dir == "/" {
		return true
	}
	return strings.HasPrefix(key, dir) && (len(key) == len(dir) || key[len(dir)] == '/')
}
