package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/internal/container/infolder"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/internal/text/usertext"
	"github.com/strakeproject/strake/schedule/deploy/internal/gitcommit"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
)

// This file keeps the meaning of files that were written for a user's rootless Podman.

// ReadDir is like [Read] for a directory of this computer, states Folder.Name, and sets Folder.Commit. In a
// user's own Quadlet folder, it also sets Folder.Owner, and reads that user's environment.d.
func ReadDir(dir string) (Folder, error) {
	abs, err := filepath.Abs(dir)
	if err != nil {
		return Folder{}, err
	}
	f, err := Read(os.DirFS(abs))
	d := describeDir(abs)
	f.SetName(d.name)
	if err != nil {
		return f, err
	}
	f.Commit = gitcommit.Of(context.Background(), abs)
	if d.owner == "" {
		return f, nil
	}
	f.Owner = d.owner
	err = f.readEnvironment(os.DirFS(d.home+"/.config"), d.home)
	return f, err
}

// directory has the facts that follow from the path of a folder.
type directory struct {
	name        string // of the application
	owner, home string // empty outside a user's own Quadlet folder
}

func describeDir(abs string) directory {
	d := directory{name: filepath.Base(abs)}
	passwd, _ := os.ReadFile("/etc/passwd") // without the file, the computer has no such folders
	for line := range strings.Lines(string(passwd)) {
		user := strings.Split(line, ":")
		if len(user) < 6 || user[2] == "0" {
			continue
		}
		name := user[0]
		home := path.Clean(user[5])
		for _, own := range []string{home + "/.config/containers/systemd", "/etc/containers/systemd/users/" + user[2]} {
			if !within(abs, own) {
				continue
			}
			d.home = home
			d.owner = strings.TrimSuffix(name+":"+home, ":/home/"+name)
			if abs == own {
				d.name = name
			}
			return d
		}
	}
	return d
}

// readEnvironment adds the variables of environment.d(5). The files may be in a copy of ~/.config, or beside the units.
func (f *Folder) readEnvironment(dir fs.FS, home string) error {
	for _, parent := range []string{".", ".config", "*/.config"} {
		names, _ := fs.Glob(dir, path.Join(parent, "environment.d/*.conf")) // fails only for a bad pattern
		for _, name := range names {
			text, err := infolder.Read(dir, name)
			if home == "" { // a user may link the files in ~/.config anywhere
				err = cmp.Or(infolder.Check(dir, name), err)
			}
			if err != nil {
				return err
			}
			if f.environment == nil {
				f.environment = map[string]string{}
			}
			for _, line := range parseEnvironment(string(text), f.environment) {
				f.Warnings = append(f.Warnings, Warning{name, line, "skipped: the line is not NAME=VALUE"})
			}
		}
	}
	return nil
}

var (
	assignment = lazy.Regexp(`^([A-Za-z_]\w*)\s*=\s*(.*)$`)
	// reference matches an escaped character, $NAME, ${NAME}, ${NAME:-DEFAULT} and ${NAME:+OTHER}.
	reference = lazy.Regexp(`\\(.)|\$(\w+)|\$\{(\w+)(?::([-+])((?:[^{}]|\{\w+\})*))?\}|%`)
	// userVariables have the specifiers that stand for the variables of a user's manager.
	userVariables = map[string]string{"HOME": "%h", "USER": "%u", "XDG_RUNTIME_DIR": "%t"}
)

// parseEnvironment adds the variables of a file, with values in the syntax of specifiers. It returns the
// numbers of the invalid lines.
func parseEnvironment(text string, variables map[string]string) (invalid []int) {
	var expand func(string) string
	expand = func(value string) string {
		return reference().ReplaceAllStringFunc(value, func(match string) string {
			m := reference().FindStringSubmatch(match)
			known := cmp.Or(variables[m[2]+m[3]], userVariables[m[2]+m[3]])
			switch {
			case m[2]+m[3] == "":
				return strings.ReplaceAll(cmp.Or(m[1], match), "%", "%%")
			case m[4] == "-" && known == "", m[4] == "+" && known != "":
				return expand(m[5])
			}
			return known
		})
	}
	for i, line := range strings.Split(usertext.TrimBOM(text), "\n") {
		line = strings.TrimSpace(line)
		m := assignment().FindStringSubmatch(line)
		if m == nil || strings.ContainsAny(line, "\r\x00") {
			if line != "" && line[0] != '#' && line[0] != ';' {
				invalid = append(invalid, i+1)
			}
			continue
		}
		value := m[2]
		if n := len(value); n >= 2 && value[0] == value[n-1] && strings.Contains(`"'`, value[:1]) {
			value = value[1 : n-1]
		}
		variables[m[1]] = expand(value)
	}
	return invalid
}

func ownerOf(f *unit.File) string { return f.Value("X-Fleet", "Owner") }

// giveOwners adds Owner= to the Quadlet units that do not have it. They get the first of these:
//
//  1. the owner in the options
//  2. the owner that they have in the cluster, which may be none
//  3. the owner of the folder, or the one that an earlier plan has given its other units
func (c cluster) giveOwners(units []Unit, f Folder, asked string) (warnings []Warning, err error) {
	usual := f.Owner
	for _, u := range units {
		if ownerOf(u.File) == "" {
			usual = cmp.Or(usual, ownerOf(c.units[u.Name].File))
		}
	}
	for i, u := range units {
		old := cmp.Or(c.units[u.Name].File, c.units[unit.Name(u.Name).Template()].File)
		owner := cmp.Or(ownerOf(u.File), asked, usual)
		if name, _, _ := strings.Cut(ownerOf(old), ":"); old != nil && ownerOf(u.File) == "" && (asked == "" || asked == cmp.Or(name, "root")) {
			owner = ownerOf(old)
		} else if owner == "root" && ownerOf(u.File) == "" && old == nil {
			owner = ""
		}
		isRoot := owner == "" || owner == "root"
		if !unit.Name(u.Name).IsQuadlet() {
			if !isRoot && unit.Name(u.Name).Suffix() == ".service" && u.File.Value("Service", "User") == "" {
				warnings = append(warnings, u.warn("ExecStart", "", "the service runs as root, because only Quadlet files have an owner: see User= in [Service]"))
			}
			continue
		}
		if units[i].File, err = withOwner(u, owner, old, f.environment); err != nil {
			return nil, fmt.Errorf("%s: %w", u.Name, err)
		}
		if old != nil && old.Hash() == units[i].File.Hash() {
			continue
		}
		warnings = distinct.Append(warnings, units[i].warnAboutOwner(cmp.Or(owner, asked))...)
		if before := unit.ProfileOf(u.Name, old); old != nil && len(before.Volumes) > 0 && before.Owner != unit.ProfileOf(u.Name, units[i].File).Owner {
			warnings = append(warnings, u.warn("Volume", "", "the unit gets another owner, but its data keeps its IDs, and stays at its old paths"))
		}
	}
	return warnings, nil
}

// environmentDropIn has the variables of environment.d that a unit mentions.
const environmentDropIn = ".d/00-environment.d.conf"

// withOwner returns the file of a unit with Owner= and the owner's variables. It keeps those of the old file
// that the folder lacks, so that a checkout without them empties no password.
func withOwner(u Unit, owner string, old *unit.File, variables map[string]string) (*unit.File, error) {
	if owner == "" {
		return u.File, nil
	}
	main, files := u.File.SplitFiles()
	options := main.Options()
	if ownerOf(main) == "" {
		options = append(options, unit.Option{Section: "X-Fleet", Name: "Owner", Value: owner})
	}
	main, err := unit.NewFile(options)
	if err != nil {
		return nil, err
	}
	if _, warnings, _ := unit.ParseOptions(u.Name, main); slices.ContainsFunc(warnings, isOwnerWarning) {
		return nil, errors.New(warnings[slices.IndexFunc(warnings, isOwnerWarning)].Text)
	}
	lines := map[string]string{}
	_, before := old.SplitFiles()
	for line := range strings.Lines(before[unit.Name(u.Name).Suffix()[1:]+environmentDropIn]) {
		name, _, _ := strings.Cut(strings.TrimPrefix(line, `Environment="`), "=")
		lines[name] = line
	}
	for name, value := range variables {
		lines[name] = `Environment="` + name + "=" + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(value) + "\"\n"
	}
	text := ""
	for _, name := range slices.Sorted(maps.Keys(lines)) {
		// Root's Podman inherits these variables. The owner's PATH or HOME would change its programs and files.
		if owner != "root" && name != "PATH" && userVariables[name] == "" && u.mentions(name) && !u.sets(name) {
			text += lines[name]
		}
	}
	for _, s := range u.Sources {
		if text != "" && unit.Name(s.Type()).IsQuadlet() {
			files[s.Type()[1:]+environmentDropIn] = "[Service]\n" + text
		}
	}
	return main.WithFiles(files)
}

var adaptingOption = lazy.Regexp(`[:,](U|idmap|chown)\b`)

// adaptsOwners reports whether a line mounts files with the IDs of the container.
func adaptsOwners(o unit.Option) bool {
	return (o.Name == "Volume" || o.Name == "Mount") && adaptingOption().MatchString(o.Value)
}

func isOwnerWarning(w unit.Warning) bool { return w.Key == "Owner" }

// hasOption reports whether a callback accepts a line in the files of a unit.
func (u Unit) hasOption(accepts func(unit.Option) bool) bool {
	return slices.ContainsFunc(u.Sources, func(s bundle.Source) bool { return slices.ContainsFunc(s.File.Options(), accepts) })
}

func (u Unit) mentions(variable string) bool {
	word := regexp.MustCompile(`\b` + regexp.QuoteMeta(variable) + `\b`)
	return variable != "" && variable[0] != '[' && u.hasOption(func(o unit.Option) bool { return o.Name == "EnvironmentHost" || word.MatchString(o.Value) })
}

func (u Unit) sets(variable string) bool {
	word := regexp.MustCompile(`(^|[\s"'])` + regexp.QuoteMeta(variable) + `=`)
	return u.hasOption(func(o unit.Option) bool {
		return o.Section == "Service" && o.Name == "Environment" && word.MatchString(o.Value)
	})
}

var (
	// ofUser matches what differs between root and a user, after %% and $$.
	ofUser = lazy.Regexp(`%%|\$\$|%t/podman|%[hUG]|keep-id|\$\{\w+\}`)
	// bySystemd matches the variables that systemd or the agent may set.
	bySystemd = lazy.Regexp(`^(\w+_DIRECTORY|PATH|LANG|INVOCATION_ID|MAINPID|PODMAN_SYSTEMD_UNIT)$`)
)

// warnAboutOwner names the lines that mean something else than on a rootless host.
func (u Unit) warnAboutOwner(owner string) (warnings []Warning) {
	const advice = ": if the file is for rootless Podman, apply it with --owner USER; else add Owner=root to [X-Fleet]"
	_, files := u.File.SplitFiles()
	given, isUser := files[unit.Name(u.Name).Suffix()[1:]+environmentDropIn], owner != "" && owner != "root"
	readsFile := u.hasOption(func(o unit.Option) bool { return o.Section == "Service" && o.Name == "EnvironmentFile" })
	if owner == "" && slices.Contains(strings.Split(u.Sources[0].Path, "/"), ".config") {
		warnings = append(warnings, Warning{File: u.Sources[0].Path, Text: "the unit runs as root, although it lies in .config" + advice})
	}
	for _, s := range u.Sources {
		for i, o := range s.File.Options() {
			warn := func(text string) { warnings = distinct.Append(warnings, Warning{s.Path, s.File.Line(i), text}) }
			switch {
			case o.Name != "UserNS" || !strings.HasPrefix(o.Value, "auto"):
			case isUser:
				warn("with an owner, all containers with UserNS=auto get the same IDs, as with UserNS=nomap")
			case len(unit.ProfileOf(u.Name, u.File).Volumes) > 0 && !u.hasOption(adaptsOwners):
				warn("UserNS=auto may give the container other IDs than its data has: add the option idmap or U to its volumes")
			}
			for _, word := range ofUser().FindAllString(o.Value, -1) {
				switch name := strings.Trim(word, "${}"); {
				case word == "%%" || word == "$$" || o.Section == "X-Fleet" || o.Name == "Description":
				case word[0] == '$':
					if !readsFile && !bySystemd().MatchString(name) && !u.sets(name) && !strings.Contains(given, `"`+name+"=") && (!isUser || userVariables[name] == "") {
						warn(word + " is empty, because nothing sets it: set it in [Service], or write $" + word + " for a variable of the container; environment.d counts only with --owner")
					}
				case word == "%t/podman" && isUser:
					warn("the socket of the owner's Podman does not show the containers of the cluster")
				case owner == "":
					warn(map[string]string{
						"%h": "%h is /root", "%U": "%U is 0", "%G": "%G is 0", "keep-id": "keep-id makes the container root on the host",
						"%t/podman": "%t/podman is root's socket, which controls the whole cluster",
					}[word] + advice)
				}
			}
		}
	}
	return warnings
}
