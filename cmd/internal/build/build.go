// Package build reports the version and the commit that a program was built from.
package build

import (
	"regexp"
	"runtime/debug"
)

// release is the number of the release that this source is, or leads to. The build of the packages reads this
// line. A test compares the changelog and the README with it.
const release = "0.6.0"

// Version returns the version in one word, for logs and the status. It is "0.4.0" for a build from the release's
// tag, and if the Go tool recorded no commit. Each other build has its commit, as in "0.4.0+0663482a51b7".
func Version() string { return current().version() }

// Commit returns the hash of the Git commit. It is empty if the Go tool recorded none.
func Commit() string { return current().commit }

// Line returns the line that every program prints for --version: "Strake: 0.4.0 (COMMIT)".
func Line() string { return current().line() }

// A source is what the Go tool has recorded about the source of a program.
type source struct {
	commit     string
	isModified bool // the checkout had changes
	isTagged   bool // the commit has the tag of the release, and the checkout had no changes
}

func current() source {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return source{}
	}
	return sourceOf(info)
}

func sourceOf(info *debug.BuildInfo) source {
	s := source{isTagged: info.Main.Version == "v"+release}
	// "go install" of a commit has no checkout. It names the commit only at the end of a pseudo-version.
	if match := regexp.MustCompile(`\d{14}-([0-9a-f]{12})$`).FindStringSubmatch(info.Main.Version); match != nil {
		s.commit = match[1]
	}
	for _, setting := range info.Settings {
		switch setting.Key {
		case "vcs.revision":
			s.commit = setting.Value
		case "vcs.modified":
			s.isModified = setting.Value == "true"
		}
	}
	return s
}

func (s source) version() string {
	if s.isTagged || s.commit == "" {
		return release
	}
	return release + "+" + s.revision()
}

func (s source) line() string {
	if s.commit == "" {
		return "Strake: " + release
	}
	return "Strake: " + release + " (" + s.revision() + ")"
}

// revision returns the short hash of the commit, with a mark if the checkout had changes.
func (s source) revision() string {
	short := s.commit[:min(len(s.commit), 12)]
	if s.isModified {
		return short + "-dirty"
	}
	return short
}
