package quadlet

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/bundlefile"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// This file hides the values of a unit from the users of its machine. They can read each service with "systemctl
// show", and each command line in /proc. A password can be in any argument, so the arguments of Podman move into
// files that only root reads:
//
//	before   ExecStart=podman run --env KEY=s3cret --hostname web-%H app
//	after    EnvironmentFile=DIR/arguments
//	         ExecStart=podman run --env-file=${STRAKE_2} --hostname ${STRAKE_3}%H ${STRAKE_4}
//
// systemd still replaces each specifier and variable. Variables and labels stay off the command line, too. Podman's
// files hold neither a line break nor a reference, so env(1) puts such a variable into the environment of Podman:
//
//	ExecStart=env -SCERTIFICATE=$${STRAKE_1} podman run --env=${STRAKE_2} ...
//
// The step reads only the generated service. So it changes no hash and no container, and also suits a service that
// an earlier release has loaded.

// hiddenDir is in Config.Dir. It has a folder for each service, and in that one for each version of the service.
const hiddenDir = ".hidden"

// argumentsFile is the EnvironmentFile= in the folder of a version.
const argumentsFile = "arguments"

// fileKeeper is a unit.Runner that keeps its units when the program ends.
type fileKeeper interface {
	File(name string) *unit.File
}

func (r *Runner) hiddenDirOf(service string) string {
	return filepath.Join(r.cfg.Dir, hiddenDir, podmanhost.ShortName(service))
}

// hide returns a generated service without its values, and writes their files.
func (r *Runner) hide(s unit.Unit) (unit.Unit, error) {
	if r.hiddenVersion(s) != "" {
		return s, nil
	}
	dir := filepath.Join(r.hiddenDirOf(s.Name), podmanhost.ShortName(r.salt+s.File.String()))
	f, files, err := hideValues(s.File, dir)
	if err != nil || files == nil {
		return s, err
	}
	if _, missing := os.Lstat(dir); missing != nil { // else a start may be reading the files
		err = writeFiles(dir, files)
	}
	return unit.Unit{Name: s.Name, File: f}, err
}

// hiddenVersion returns the folder with the values of a service, or "".
func (r *Runner) hiddenVersion(s unit.Unit) string {
	for _, file := range s.File.Values("Service", "EnvironmentFile") {
		if dir := filepath.Dir(strings.ReplaceAll(file, "%%", "%")); filepath.Dir(dir) == r.hiddenDirOf(s.Name) {
			return dir
		}
	}
	return ""
}

// loadServices loads services, and then removes the values of their earlier versions.
func (r *Runner) loadServices(ctx context.Context, services []unit.Unit) error {
	if err := r.runner.Load(ctx, services...); err != nil {
		return err
	}
	for _, s := range services {
		if present := r.hiddenVersion(s); present != "" {
			removeOthers(filepath.Dir(present), filepath.Base(present))
		}
	}
	return nil
}

// hideLoaded hides the values of the services that an earlier release has loaded. They keep running.
func (r *Runner) hideLoaded(ctx context.Context) error {
	keeper, ok := r.runner.(fileKeeper)
	if !ok {
		return nil
	}
	var changed []unit.Unit
	for name := range r.users() {
		f := keeper.File(name)
		if f == nil {
			continue
		}
		s, err := r.hide(unit.Unit{Name: name, File: f})
		if err != nil {
			return err
		}
		if s.File != f {
			changed = append(changed, s)
		}
	}
	return r.loadServices(ctx, changed)
}

// removeHidden removes the values of the services that no unit has. The caller must hold r.files.
func (r *Runner) removeHidden() {
	var needed []string
	r.mu.Lock()
	for _, q := range r.units {
		for _, service := range q.services() {
			needed = append(needed, podmanhost.ShortName(service))
		}
	}
	r.mu.Unlock()
	dir := filepath.Join(r.cfg.Dir, hiddenDir)
	removeOthers(dir, needed...)
	atomicfile.RemoveEmpty(dir)
}

func removeOthers(dir string, needed ...string) {
	entries, _ := os.ReadDir(dir) // a reboot deletes what remains
	for _, e := range entries {
		if !slices.Contains(needed, e.Name()) {
			_ = os.RemoveAll(filepath.Join(dir, e.Name()))
		}
	}
}

// closeFiles takes from the other users what other programs create with an open mode. Podman's database has the
// variables of all containers, and a folder with data can have an env file. Each may not exist yet.
func (r *Runner) closeFiles() {
	_ = os.Chmod(podmanhost.StorageDir()+"/db.sql", 0o600)
	if r.cfg.DataDir == DefaultDataDir { // the start of a service creates it for givenDir
		_ = os.Chmod(DefaultDataDir, 0o700)
	}
}

// hider collects the values of one service.
type hider struct {
	dir string
	// readsFiles is false if Podman runs as a user who cannot enter dir.
	readsFiles bool

	variables   map[string]string // for argumentsFile
	environment []string          // for Environment=
	files       map[string]shipped
	count       int // of the names that it has made
}

var commandKeys = []string{"ExecCondition", "ExecStartPre", "ExecStart", "ExecStartPost", "ExecReload", "ExecStop", "ExecStopPost"}

// hideValues returns a service that finds its values in dir, and the files for dir. These are nil if the service has
// no command of Podman with values.
func hideValues(f *unit.File, dir string) (*unit.File, map[string]shipped, error) {
	h := hider{dir: dir, variables: map[string]string{}, files: map[string]shipped{}}
	h.readsFiles = f.Value("Service", "User")+f.Value("Service", "DynamicUser")+f.Value("Service", "RootDirectory") == ""
	options := f.Options()
	set := func(key string, values []string) {
		options = slices.DeleteFunc(options, func(o unit.Option) bool { return o.Section == "Service" && o.Name == key })
		for _, value := range values {
			options = append(options, unit.Option{Section: "Service", Name: key, Value: value})
		}
	}
	for _, key := range commandKeys {
		lines := f.Values("Service", key)
		for i, line := range lines {
			lines[i] = h.command(line)
		}
		set(key, lines)
	}
	if h.count == 0 {
		return f, nil, nil
	}
	h.addEnvironment(f.Values("Service", "Environment"))
	set("Environment", h.environment)
	// The files of the unit come later, so they still win over its Environment=.
	set("EnvironmentFile", slices.Insert(f.Values("Service", "EnvironmentFile"), 0, escapeSpecifiers(filepath.Join(dir, argumentsFile))))
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(h.variables)) {
		fmt.Fprintf(&text, "%s=\"%s\"\n", name, escapeInQuotes(h.variables[name]))
	}
	h.files[argumentsFile] = shipped{text: text.String(), Mode: bundlefile.Mode{Bits: 0o600}}
	hidden, err := unit.NewFile(options)
	return hidden, h.files, err
}

// escapeInQuotes is for the double quotes of a shell, and for those of an EnvironmentFile=.
var escapeInQuotes = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "$", `\$`, "`", "\\`").Replace

var (
	identifier = lazy.Regexp(`^[A-Za-z_]\w*$`)
	specifier  = lazy.Regexp(`%[0-9A-Za-z]`)
)

// addEnvironment hides the assignments of Environment= that have no specifier.
func (h *hider) addEnvironment(lines []string) {
	for _, w := range splitWords(strings.Join(lines, " ")) {
		name, value, isAssignment := strings.Cut(w.text, "=")
		if isAssignment && identifier().MatchString(name) && !specifier().MatchString(strings.ReplaceAll(value, "%%", "")) {
			h.variables[name] = strings.ReplaceAll(value, "%%", "%")
		} else {
			delete(h.variables, name)
			h.environment = append(h.environment, w.raw)
		}
	}
}

// verbs are the commands of Podman that take the values of a unit.
var verbs = []string{"run", "create", "exec", "build", "pull", "play"}

// command returns a command line without its values. Only a line that calls Podman has some.
func (h *hider) command(line string) string {
	prefix := line[:len(line)-len(strings.TrimLeft(line, "-+!"))]
	words := splitWords(line[len(prefix):])
	verb := slices.IndexFunc(words, func(w word) bool { return slices.Contains(verbs, w.text) })
	own := slices.IndexFunc(words, func(w word) bool { return strings.HasPrefix(w.text, "--label="+unitLabel+"=") })
	hasOwnRules := strings.IndexAny(line[len(prefix):], "@:") == 0 || slices.Contains(words, word{raw: ";"})
	var shown, hidden []word
	switch {
	case hasOwnRules:
		return line
	case own > 3 && words[0].text == "/bin/sh": // startScript, with Podman in its first argument
		arguments, launcher := h.moveAssignments(words[own:])
		shown = slices.Clone(words[:4])
		if launcher != "" {
			shown[3] = wordFor("env " + escapeForSystemd(launcher) + " " + words[3].text)
		}
		hidden = slices.Concat(words[4:own], arguments)
	case verb < 1 || path.Base(words[0].text) != "podman":
		return line
	case makesProcess(words[verb-1].text, words[verb].text):
		var launcher string
		if hidden, launcher = h.moveAssignments(words[verb+1:]); launcher != "" {
			shown = []word{plainWord("/usr/bin/env"), plainWord(launcher)}
		}
		shown = append(shown, words[:verb+1]...)
	default:
		shown = words[:verb+1]
		hidden = words[verb+1:]
	}
	var result []string
	for _, w := range shown {
		result = append(result, w.raw)
	}
	for _, w := range hidden {
		result = append(result, h.argument(w))
	}
	return prefix + strings.Join(result, " ")
}

// makesProcess reports whether a command of Podman has --env-file.
func makesProcess(before, verb string) bool {
	if verb == "create" {
		return !slices.Contains([]string{"pod", "volume", "network", "secret"}, before)
	}
	return verb == "run" || verb == "exec"
}

// flagName matches what stays visible of an argument.
var flagName = lazy.Regexp(`^(--[a-z][a-z-]*(=|$)|-[a-z]$)`)

// argument returns a word with variables in place of its text.
func (h *hider) argument(w word) string {
	pieces := piecesOf(w.text)
	if pieces == nil {
		return w.raw
	}
	result := ""
	if name := flagName().FindString(w.text); name != "" {
		result = name
		pieces[0].text = pieces[0].text[len(name):]
	}
	for _, p := range pieces {
		if p.isReference || p.text == "" {
			result += p.text
		} else {
			result += h.variableFor(p)
		}
	}
	return result
}

// variableFor returns a reference to a variable with the value of a piece.
func (h *hider) variableFor(p piece) string {
	if p.isReference && p.text[0] == '$' {
		return p.text
	}
	h.count++
	name := fmt.Sprint("STRAKE_", h.count)
	if p.isReference {
		h.environment = append(h.environment, name+"="+p.text)
	} else {
		h.variables[name] = p.text
	}
	return "${" + name + "}"
}

// assignment is a flag such as --env NAME=VALUE, which takes one word or two.
type assignment struct {
	flag       string // "--env" or "--label"
	name       string
	pieces     []piece // of NAME=VALUE
	first, end int     // indexes of the words
}

// moveAssignments takes the variables and the labels out of the arguments of "podman run". The launcher is the argument
// with which env(1) must start Podman, or "".
func (h *hider) moveAssignments(words []word) (_ []word, launcher string) {
	all, end := findAssignments(words)
	lines := map[string]string{} // of the file for each flag
	var added []word
	var exports []string
	moved := map[int]bool{}
	for i, a := range all {
		isOverridden := slices.ContainsFunc(all[i+1:], func(later assignment) bool { return later.flag == a.flag && later.name == a.name })
		switch {
		case isOverridden:
		case h.readsFiles && len(a.pieces) == 1 && fitsLine(a.pieces[0].text):
			lines[a.flag] += a.pieces[0].text + "\n"
		case a.flag == "--env" && (podman.MayExport(a.name) || a.isOwnValue()):
			exports = append(exports, h.export(a))
			added = append(added, plainWord("--env="+a.name))
		default:
			continue
		}
		for at := a.first; at < a.end; at++ {
			moved[at] = true
		}
	}
	for _, flag := range slices.Sorted(maps.Keys(lines)) {
		h.count++
		name := fmt.Sprint(h.count)
		h.files[name] = shipped{text: lines[flag], Mode: bundlefile.Mode{Bits: 0o600}}
		added = append(added, plainWord(flag+"-file="+filepath.Join(h.dir, name)))
	}
	var rest []word
	for i, w := range words[:end] {
		if !moved[i] {
			rest = append(rest, w)
		}
	}
	if exports != nil {
		launcher = "-S" + strings.Join(exports, `\_`)
	}
	return slices.Concat(rest, added, words[end:]), launcher
}

// isOwnValue reports whether the assignment is NAME=${NAME}.
func (a assignment) isOwnValue() bool {
	return slices.Equal(a.pieces, []piece{{text: a.name + "="}, {text: "${" + a.name + "}", isReference: true}})
}

// export returns an assignment for "env -S", which replaces the variables itself.
func (h *hider) export(a assignment) string {
	text := a.name + "="
	pieces := slices.Clone(a.pieces)
	pieces[0].text = strings.TrimPrefix(pieces[0].text, text)
	for _, p := range pieces {
		if p.text != "" {
			text += h.variableFor(p)
		}
	}
	return text
}

// switches are the flags of "podman run" and "podman exec" that take no value.
var switches = lazy.Regexp(`^-[diPqt]+$|^--(detach|disable-content-trust|env-host|http-proxy|init|interactive|no-[a-z]+|oom-kill-disable|` +
	`passwd|privileged|publish-all|quiet|read-only|read-only-tmpfs|replace|rm|rmi|rootfs|sig-proxy|tls-verify|tty|unsetenv-all)$`)

// findAssignments reads the flags before the image. A file that is named at the index end comes after all others, so
// it wins over them, as a flag does.
func findAssignments(words []word) (all []assignment, end int) {
	for first := 0; first < len(words) && strings.HasPrefix(words[first].text, "-") && words[first].text != "--"; {
		flag, value, isJoined := strings.Cut(words[first].text, "=")
		next := first + 1
		if !isJoined && !switches().MatchString(flag) && next < len(words) {
			value = words[next].text
			next++
		}
		flag = cmp.Or(map[string]string{"-e": "--env", "-l": "--label"}[flag], flag)
		if slices.Contains([]string{"--env", "--label", "--env-file", "--label-file"}, flag) {
			end = next
		}
		if pieces := piecesOf(value); pieces != nil && (flag == "--env" || flag == "--label") {
			if name, _, hasValue := strings.Cut(pieces[0].text, "="); hasValue {
				all = append(all, assignment{flag: flag, name: name, pieces: pieces, first: first, end: next})
			}
		}
		first = next
	}
	return all, end
}

var oneLine = lazy.Regexp(`^[^\s#=][^\s=]*=[^\r\n]*$`)

// fitsLine reports whether Podman reads NAME=VALUE unchanged from a line of a file.
func fitsLine(text string) bool { return len(text) < 32<<10 && oneLine().MatchString(text) }

// hideInCommand returns the flags for the variables of "podman exec", and the words that must come before Podman.
// These are a script that deletes itself.
func (r *Runner) hideInCommand(variables []string) (launcher, flags []string, err error) {
	exports := ""
	for _, text := range variables {
		if name, value, hasValue := strings.Cut(text, "="); hasValue && identifier().MatchString(name) && podman.MayExport(name) {
			exports += fmt.Sprintf("%s=\"%s\" ", name, escapeInQuotes(value))
			text = name
		}
		flags = append(flags, "--env="+text)
	}
	if exports == "" {
		return nil, flags, nil
	}
	script, err := os.CreateTemp(r.cfg.Dir, ".command-")
	if err != nil {
		return nil, nil, err
	}
	defer script.Close()
	_, err = fmt.Fprintf(script, "rm -f \"$0\"; export %s; exec \"$@\"\n", exports)
	return []string{"/bin/sh", script.Name()}, flags, err
}
