// Package gitcommit finds the Git commit of a folder, and runs no program that its repository names.
//
// "git status" runs the monitor, the filters and the hooks of a repository, and no flag turns off all filters. Git's
// check of the owner does not hold under sudo, or for an archive that root has unpacked. So Git never sees the
// configuration of the repository: it gets a common directory of ours, with only the settings that describe the format.
package gitcommit

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/host/command"
)

const (
	timeLimit = 5 * time.Second
	maxFile   = 1 << 20
)

// Of returns a short commit such as "3f9a1c2", or "3f9a1c2-dirty" if the folder has changed or new files. It returns ""
// if the folder is in no repository or is ignored there, and if Git is missing, fails or is slow.
func Of(ctx context.Context, dir string) string {
	dir, err := filepath.Abs(dir)
	if err == nil {
		dir, err = filepath.EvalSymlinks(dir)
	}
	if err != nil {
		return ""
	}
	r, exists := find(dir)
	if !exists {
		return ""
	}
	status, err := r.status(ctx, dir)
	if err != nil {
		return ""
	}
	return describe(status)
}

// repository has the paths of a checkout. In a linked worktree, common differs from git.
type repository struct{ top, git, common string }

func find(dir string) (_ repository, exists bool) {
	git := filepath.Join(dir, ".git")
	if _, err := os.Stat(git); err != nil {
		if parent := filepath.Dir(dir); parent != dir {
			return find(parent)
		}
		return repository{}, false
	}
	if target, isLink := strings.CutPrefix(read(git), "gitdir:"); isLink {
		git = resolve(dir, target)
	}
	return repository{top: dir, git: git, common: resolve(git, read(filepath.Join(git, "commondir")))}, true
}

func resolve(base, path string) string {
	if path = strings.TrimSpace(path); filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(base, path)
}

// read returns "" for all but a readable, regular file. A pipe would block.
func read(path string) string {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return ""
	}
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer f.Close()
	text, _ := io.ReadAll(io.LimitReader(f, maxFile)) // a part gives at worst a wrong mark
	return string(text)
}

func (r repository) status(ctx context.Context, dir string) (string, error) {
	common, err := os.MkdirTemp("", "strake-git-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(common)
	if err := r.fill(common); err != nil {
		return "", err
	}
	var out strings.Builder
	git := command.Stream{Out: &out, Dir: dir, Env: []string{
		"GIT_WORK_TREE=" + r.top,
		"GIT_DIR=" + r.git,
		"GIT_COMMON_DIR=" + common,
		"GIT_INDEX_FILE=" + filepath.Join(r.git, "index"),
		"GIT_OBJECT_DIRECTORY=" + filepath.Join(r.common, "objects"),
	}}
	// The status of a submodule would read its configuration, so only its commit counts.
	const line = `git --no-optional-locks -c core.fsmonitor= -c status.relativePaths=true status --porcelain=v2 --branch
		--no-renames --untracked-files=normal --ignored=matching --ignore-submodules=dirty -- .`
	err = git.Run(ctx, timeLimit, strings.Fields(line)...)
	return out.String(), err
}

var (
	coreSetting   = regexp.MustCompile(`(?im)^\s*(repositoryFormatVersion|fileMode|symlinks|ignoreCase|precomposeUnicode|autocrlf|eol) *= *\w+\s*$`)
	formatSetting = regexp.MustCompile(`(?im)^\s*(objectFormat|refStorage) *= *\w+\s*$`)
)

// fill makes an empty folder the common directory of the repository.
func (r repository) fill(common string) error {
	for _, name := range []string{"refs", "packed-refs"} {
		_ = os.Symlink(filepath.Join(r.common, name), filepath.Join(common, name)) // Windows may refuse; Git also finds them by GIT_DIR
	}
	if _, err := os.Lstat(filepath.Join(common, "refs")); err != nil {
		_ = os.Mkdir(filepath.Join(common, "refs"), 0o700) // Git fails without it
	}
	original := read(filepath.Join(r.common, "config"))
	settings := func(pattern *regexp.Regexp) string { return strings.Join(pattern.FindAllString(original, -1), "\n") }
	config := "[core]\n" + settings(coreSetting) + "\n[extensions]\n" + settings(formatSetting) + "\n"
	return errors.Join(
		os.WriteFile(filepath.Join(common, "config"), []byte(config), 0o600),
		os.Mkdir(filepath.Join(common, "info"), 0o700),
		os.WriteFile(filepath.Join(common, "info", "exclude"), []byte(read(filepath.Join(r.common, "info", "exclude"))), 0o600),
	)
}

var (
	commitLine    = regexp.MustCompile(`(?m)^# branch\.oid ([0-9a-f]{7})[0-9a-f]+$`)
	changeLine    = regexp.MustCompile(`(?m)^[12u?] `)
	ignoredFolder = regexp.MustCompile(`(?m)^! (\.\.?/)+$`)
)

// describe reads the format "porcelain=v2".
func describe(status string) string {
	commit := commitLine.FindStringSubmatch(status)
	switch {
	case commit == nil || ignoredFolder.MatchString(status):
		return ""
	case changeLine.MatchString(status):
		return commit[1] + "-dirty"
	}
	return commit[1]
}
