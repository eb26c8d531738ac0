// Package infolder has the rules for reading an applied folder, which may come from a stranger.
package infolder

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
)

// maxSize is the maximum size in bytes of a unit file. It may contain its bundled files.
const maxSize = 8 << 20

// Read reads a file with settings, such as a unit file. It checks the size first.
func Read(dir fs.FS, name string) ([]byte, error) {
	info, err := fs.Stat(dir, name)
	switch {
	case err != nil:
		return nil, err
	case info.Size() > maxSize:
		return nil, fmt.Errorf("%s is larger than %d bytes", name, maxSize)
	case info.Mode().Type() != 0 && !info.IsDir() && !isNull(info):
		return nil, fmt.Errorf("%s is not a regular file", name)
	}
	return fs.ReadFile(dir, name)
}

func isNull(info fs.FileInfo) bool {
	null, err := os.Stat(os.DevNull)
	return err == nil && os.SameFile(info, null)
}

// maxLinks is the number of links that Linux follows in one path.
const maxLinks = 40

// Check returns an error if links lead a path out of the folder. It ignores other errors.
func Check(dir fs.FS, name string) error {
	at, rest, link, target := ".", strings.Split(name, "/"), "", ""
	for links := 0; len(rest) > 0 && links <= maxLinks; {
		at, rest = path.Join(at, rest[0]), rest[1:]
		if next, err := fs.ReadLink(dir, at); err == nil {
			link, target, at, links = at, next, path.Dir(at), links+1
			if filepath.IsAbs(next) {
				at, next = ".", belowRoot(dir, next)
			}
			rest = append(strings.Split(filepath.ToSlash(next), "/"), rest...)
		}
		if !fs.ValidPath(at) {
			return fmt.Errorf("%s is a link to %s, which is outside the folder", link, target)
		}
	}
	return nil
}

// belowRoot returns the part of an absolute path that follows the folder, or "..".
func belowRoot(dir fs.FS, name string) string {
	root, err := fs.Stat(dir, ".")
	for i := range len(name) + 1 {
		if err != nil || i < len(name) && !os.IsPathSeparator(name[i]) {
			continue
		}
		if info, err := os.Stat(name[:i]); err == nil && os.SameFile(root, info) {
			return name[i:]
		}
	}
	return ".."
}
