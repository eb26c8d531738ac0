package build

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"strings"
	"testing"
)

const root = "../../../"

func TestEachBuildNamesTheReleaseAndItsCommit(t *testing.T) {
	const commit = "0663482a51b70123456789abcdef0123456789ab"
	const pseudo = "v0.0.0-20270104141700-0663482a51b7"
	checkout := func(modified string) []debug.BuildSetting {
		return []debug.BuildSetting{{Key: "vcs.revision", Value: commit}, {Key: "vcs.modified", Value: modified}}
	}
	for _, c := range []struct {
		name     string
		module   string
		settings []debug.BuildSetting
		version  string // after the number of the release
		line     string // likewise
	}{
		{"archive", "(devel)", nil, "", ""},
		{"clone", pseudo, checkout("false"), "+0663482a51b7", " (0663482a51b7)"},
		{"changed clone", pseudo + "+dirty", checkout("true"), "+0663482a51b7-dirty", " (0663482a51b7-dirty)"},
		{"clone at the tag", "v" + release, checkout("false"), "", " (0663482a51b7)"},
		{"changed clone at the tag", "v" + release + "+dirty", checkout("true"), "+0663482a51b7-dirty", " (0663482a51b7-dirty)"},
		{"go install of a commit", pseudo, nil, "+0663482a51b7", " (0663482a51b7)"},
		{"go install of the tag", "v" + release, nil, "", ""},
	} {
		s := sourceOf(&debug.BuildInfo{Main: debug.Module{Version: c.module}, Settings: c.settings})
		if got, want := s.version(), release+c.version; got != want {
			t.Errorf("%s: got the version %q, want %q", c.name, got, want)
		}
		if got, want := s.line(), "Strake: "+release+c.line; got != want {
			t.Errorf("%s: got the line %q, want %q", c.name, got, want)
		}
	}
}

func TestTheChangelogAndTheREADMENameThisRelease(t *testing.T) {
	for file, pattern := range map[string]string{
		"CHANGELOG.md": `(?m)^## \[?([^]\s]+)`,
		"README.md":    `at\s+version\s+([\d.]*\d)`,
	} {
		text, err := os.ReadFile(root + file)
		if err != nil {
			t.Fatal(err)
		}
		match := regexp.MustCompile(pattern).FindStringSubmatch(string(text))
		if match == nil || match[1] != release {
			t.Errorf("%s: the first match of %s is %q, want the number %s", file, pattern, match, release)
		}
	}
}

func TestThePackagesHaveTheNumberOfThisRelease(t *testing.T) {
	const script = "examples/systemd/package/version"
	number := regexp.QuoteMeta(release)
	for heading, want := range map[string]string{
		"## [" + release + "] - Unreleased": "^" + number + `-\d{12}$`,
		"## [" + release + "] - 2027-01-04": "^" + number + "$",
	} {
		tree := t.TempDir()
		files := map[string][]byte{"CHANGELOG.md": []byte(heading + "\n\n## [0.1.0] - 2026-12-25\n")}
		for _, name := range []string{script, "cmd/internal/build/build.go"} {
			content, err := os.ReadFile(root + name)
			if err != nil {
				t.Fatal(err)
			}
			files[name] = content
		}
		for name, content := range files {
			path := filepath.Join(tree, name)
			if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, content, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		out, err := exec.CommandContext(t.Context(), "sh", filepath.Join(tree, script)).CombinedOutput()
		if got := strings.TrimSpace(string(out)); err != nil || !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("%s: got %q and %v, want %s", heading, got, err, want)
		}
	}
}
