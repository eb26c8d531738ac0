//go:build linux

package process

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"os/user"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/host/machineid"
	"github.com/strakeproject/strake/unit"
)

// service contains the settings of a .service file. It is immutable.
type service struct {
	oneshot         bool // Type=oneshot; otherwise simple
	remainAfterExit bool

	startPre, start, startPost, stop, stopPost []command

	restart       string // Restart=
	restartDelay  time.Duration
	success       exitSet // SuccessExitStatus=
	noRestart     exitSet // RestartPreventExitStatus=
	forceRestart  exitSet // RestartForceExitStatus=
	limitInterval time.Duration
	limitBurst    int // maximum starts per limitInterval; 0: no limit

	startTimeout, stopTimeout time.Duration // infinite: no timeout
	killMode                  string
	killSignal                syscall.Signal
	sendKill, sendHUP         bool

	env        []string // Environment=
	envFiles   []optionalPath
	dir        optionalPath // WorkingDirectory=; "~" is the home directory
	user       string       // User=
	group      string       // Group=
	identifier string       // SyslogIdentifier=

	ignored []string // names of settings that have no effect
}

// optionalPath is a path in a setting. optional is true if the path begins with
// "-". Then the file may be missing.
type optionalPath struct {
	path     string
	optional bool
}

// Values of Restart= and KillMode=. The first one is the default.
var (
	restarts  = []string{"no", "on-success", "on-failure", "on-abnormal", "on-abort", "on-watchdog", "always"}
	killModes = []string{"control-group", "process", "mixed", "none"}
)

// harmless are settings of [Service] that the Runner ignores without a warning,
// because units work without them.
var harmless = []string{"ExecReload", "StandardOutput", "StandardError", "SyslogFacility", "SyslogLevel", "GuessMainPID", "NotifyAccess"}

// parseService parses a .service file. It rejects a file that would behave
// differently than under systemd. The error names the setting.
func parseService(name string, f *unit.File, h host) (*service, error) {
	n := unit.Name(name)
	if n.Suffix() != ".service" {
		return nil, fmt.Errorf("units of type %q need systemd", strings.TrimPrefix(n.Suffix(), "."))
	}
	if n.IsTemplate() {
		return nil, errors.New("a template cannot run, only its instances")
	}
	r := settings{file: f, section: "Service", expand: func(s string) string { return h.expand(n, s) }, read: map[string]bool{}}
	s := r.service()
	if r.err != nil {
		return nil, r.err
	}
	if err := s.check(); err != nil {
		return nil, err
	}
	s.ignored = r.ignored()
	return s, nil
}

func (r *settings) service() *service {
	s := &service{
		remainAfterExit: r.boolean("RemainAfterExit", false),
		startPre:        r.commands("ExecStartPre"),
		start:           r.commands("ExecStart"),
		startPost:       r.commands("ExecStartPost"),
		stop:            r.commands("ExecStop"),
		stopPost:        r.commands("ExecStopPost"),
		restart:         r.choice("Restart", restarts...),
		restartDelay:    r.duration("RestartSec", 100*time.Millisecond),
		success:         r.exits("SuccessExitStatus"),
		noRestart:       r.exits("RestartPreventExitStatus"),
		forceRestart:    r.exits("RestartForceExitStatus"),
		limitInterval:   10 * time.Second,
		limitBurst:      5,
		killMode:        r.choice("KillMode", killModes...),
		killSignal:      r.signal("KillSignal", syscall.SIGTERM),
		sendKill:        r.boolean("SendSIGKILL", true),
		sendHUP:         r.boolean("SendSIGHUP", false),
		env:             r.words("Environment"),
		envFiles:        r.paths("EnvironmentFile"),
		user:            r.text("User"),
		group:           r.text("Group"),
		identifier:      r.text("SyslogIdentifier"),
	}
	switch r.choice("Type", "simple", "exec", "idle", "oneshot", "forking", "notify", "notify-reload", "dbus") {
	case "oneshot":
		s.oneshot = true
	case "forking", "notify", "notify-reload", "dbus":
		r.fail("Type", errors.New("only simple, exec, idle and oneshot run without systemd"))
	}
	r.startLimit(s)
	r.timeouts(s)
	s.dir = optionalPath{path: "/"}
	if dirs := r.paths("WorkingDirectory"); len(dirs) > 0 {
		s.dir = dirs[len(dirs)-1]
	}
	return s
}

// startLimit reads the start limit. Depending on the version of systemd, it is
// in [Service] or in [Unit], and its interval has one of two names.
func (r *settings) startLimit(s *service) {
	for _, section := range []string{"Service", "Unit"} {
		r.section = section
		for _, name := range []string{"StartLimitInterval", "StartLimitIntervalSec"} {
			s.limitInterval = r.duration(name, s.limitInterval)
		}
		s.limitBurst = r.number("StartLimitBurst", s.limitBurst)
	}
	r.section = "Service"
}

// timeouts reads the timeouts. The value 0 means no timeout.
func (r *settings) timeouts(s *service) {
	start, stop := 90*time.Second, 90*time.Second
	if s.oneshot {
		start = infinite
	}
	start, stop = r.duration("TimeoutSec", start), r.duration("TimeoutSec", stop)
	s.startTimeout = cmp.Or(r.duration("TimeoutStartSec", start), infinite)
	s.stopTimeout = cmp.Or(r.duration("TimeoutStopSec", stop), infinite)
}

// check returns an error if settings exclude each other, or if this program may
// not switch to the user of the unit.
func (s *service) check() error {
	switch {
	case len(s.start) == 0 && !(s.oneshot && s.remainAfterExit && len(s.stop) > 0):
		return errors.New("[Service] ExecStart: missing; only Type=oneshot with RemainAfterExit=yes and ExecStop can do without")
	case len(s.start) > 1 && !s.oneshot:
		return errors.New("[Service] ExecStart: more than one; only Type=oneshot can have that")
	case s.oneshot && (s.restart == "always" || s.restart == "on-success"):
		return fmt.Errorf("[Service] Restart: %q would run a Type=oneshot unit for ever", s.restart)
	}
	return checkIdentity(s.user, s.group)
}

// settings reads the settings of one section. It keeps the first error.
type settings struct {
	file    *unit.File
	section string
	expand  func(string) string // expands specifiers
	read    map[string]bool     // names of the settings that were read
	err     error
}

func (r *settings) fail(name string, err error) {
	if r.err == nil {
		r.err = fmt.Errorf("[%s] %s: %w", r.section, name, err)
	}
}

func (r *settings) value(name string) string {
	r.read[name] = true
	return r.file.Value(r.section, name)
}

func (r *settings) values(name string) []string {
	r.read[name] = true
	return r.file.Values(r.section, name)
}

func (r *settings) text(name string) string { return r.expand(r.value(name)) }

func (r *settings) commands(name string) []command {
	var list []command
	for _, v := range r.values(name) {
		c, err := parseCommands(v, r.expand)
		if err != nil {
			r.fail(name, err)
		}
		list = append(list, c...)
	}
	return list
}

func (r *settings) words(name string) []string {
	var list []string
	for _, v := range r.values(name) {
		w, err := splitWords(v)
		if err != nil {
			r.fail(name, err)
		}
		for _, word := range w {
			list = append(list, r.expand(word))
		}
	}
	return list
}

func (r *settings) paths(name string) []optionalPath {
	var list []optionalPath
	for _, v := range r.values(name) {
		path, optional := strings.CutPrefix(v, "-")
		path = r.expand(path)
		if !filepath.IsAbs(path) && !(name == "WorkingDirectory" && path == "~") {
			r.fail(name, fmt.Errorf("%q is not an absolute path", path))
		}
		list = append(list, optionalPath{path, optional})
	}
	return list
}

func (r *settings) exits(name string) exitSet {
	var set exitSet
	for _, v := range r.values(name) {
		if err := set.add(v); err != nil {
			r.fail(name, err)
		}
	}
	return set
}

// choice reads a setting that must be one of options. The first option is the
// default.
func (r *settings) choice(name string, options ...string) string {
	v := r.value(name)
	if v == "" {
		return options[0]
	}
	if !slices.Contains(options, v) {
		r.fail(name, fmt.Errorf("%q is not one of %s", v, strings.Join(options, ", ")))
	}
	return v
}

func (r *settings) boolean(name string, fallback bool) bool {
	switch v := strings.ToLower(r.value(name)); v {
	case "":
		return fallback
	case "1", "yes", "y", "true", "t", "on":
		return true
	case "0", "no", "n", "false", "f", "off":
		return false
	default:
		r.fail(name, fmt.Errorf("%q is neither yes nor no", v))
		return fallback
	}
}

func (r *settings) number(name string, fallback int) int {
	v := r.value(name)
	if v == "" {
		return fallback
	}
	n, err := strconv.ParseUint(v, 10, 31)
	if err != nil {
		r.fail(name, fmt.Errorf("%q is not a number", v))
	}
	return int(n)
}

func (r *settings) duration(name string, fallback time.Duration) time.Duration {
	v := r.value(name)
	if v == "" {
		return fallback
	}
	d, err := unit.ParseDuration(v)
	if err != nil {
		r.fail(name, err)
	}
	return d
}

func (r *settings) signal(name string, fallback syscall.Signal) syscall.Signal {
	v := r.value(name)
	if v == "" {
		return fallback
	}
	sig, ok := parseSignal(v)
	if !ok {
		r.fail(name, fmt.Errorf("%q is not a signal", v))
	}
	return sig
}

// ignored returns the names of settings that have no effect, although a user
// may rely on them. These are the settings of [Service] that were not read, and
// the conditions in [Unit].
func (r *settings) ignored() []string {
	var list []string
	for _, o := range r.file.Options() {
		unread := o.Section == "Service" && !r.read[o.Name] && !slices.Contains(harmless, o.Name)
		condition := o.Section == "Unit" && (strings.HasPrefix(o.Name, "Condition") || strings.HasPrefix(o.Name, "Assert"))
		if (unread || condition) && !slices.Contains(list, o.Name) {
			list = append(list, o.Name)
		}
	}
	return list
}

// infinite is the duration "infinity".
const infinite = time.Duration(math.MaxInt64)

// prefixOf returns the longest prefix of s that consists of chars.
func prefixOf(s, chars string) string { return s[:len(s)-len(strings.TrimLeft(s, chars))] }

// Exit codes that systemd uses if a program could not be started.
const (
	exitChdir = 200
	exitExec  = 203
	exitGroup = 216
	exitUser  = 217
)

// exitNames are the names of exit codes in settings and logs.
var exitNames = map[int]string{
	0: "SUCCESS", 1: "FAILURE",
	2: "INVALIDARGUMENT", 3: "NOTIMPLEMENTED", 4: "NOPERMISSION", 5: "NOTINSTALLED", 6: "NOTCONFIGURED", 7: "NOTRUNNING",
	64: "USAGE", 65: "DATAERR", 66: "NOINPUT", 67: "NOUSER", 68: "NOHOST", 69: "UNAVAILABLE", 70: "SOFTWARE", 71: "OSERR",
	72: "OSFILE", 73: "CANTCREAT", 74: "IOERR", 75: "TEMPFAIL", 76: "PROTOCOL", 77: "NOPERM", 78: "CONFIG",
	exitChdir: "CHDIR", exitExec: "EXEC", exitGroup: "GROUP", exitUser: "USER",
}

// exit describes how a process ended.
type exit struct {
	code   int            // exit code; 0 if a signal killed the process
	signal syscall.Signal // signal that killed the process; 0 if there was none
	core   bool           // the process left a core dump
}

func exitOf(s syscall.WaitStatus) exit {
	if s.Signaled() {
		return exit{signal: s.Signal(), core: s.CoreDump()}
	}
	return exit{code: s.ExitStatus()}
}

// reason returns the value of the variable EXIT_CODE.
func (e exit) reason() string {
	switch {
	case e.core:
		return "dumped"
	case e.signal != 0:
		return "killed"
	}
	return "exited"
}

// status returns the value of the variable EXIT_STATUS.
func (e exit) status() string {
	if e.signal != 0 {
		return strings.TrimPrefix(unix.SignalName(e.signal), "SIG")
	}
	return strconv.Itoa(e.code)
}

// shellCode returns the value of $? in a shell.
func (e exit) shellCode() int {
	if e.signal != 0 {
		return 128 + int(e.signal)
	}
	return e.code
}

// String returns code and status in the format of systemd's log.
func (e exit) String() string {
	number, name := e.code, exitNames[e.code]
	if e.signal != 0 {
		number, name = int(e.signal), e.status()
	}
	name = cmp.Or(name, "n/a")
	return fmt.Sprintf("code=%s, status=%d/%s", e.reason(), number, name)
}

// result returns the value of unit.State.Result for a unit that failed because
// of this exit.
func (e exit) result() string {
	switch {
	case e.core:
		return resultCoreDump
	case e.signal != 0:
		return resultSignal
	}
	return resultExitCode
}

// exitSet is a set of exit codes and signals, as in SuccessExitStatus=.
type exitSet struct {
	codes   []int
	signals []syscall.Signal
}

func (s exitSet) has(e exit) bool {
	if e.signal != 0 {
		return slices.Contains(s.signals, e.signal)
	}
	return slices.Contains(s.codes, e.code)
}

// add parses a list of codes, names of codes and names of signals.
func (s *exitSet) add(list string) error {
	for _, word := range strings.Fields(list) {
		if n, err := strconv.ParseUint(word, 10, 8); err == nil {
			s.codes = append(s.codes, int(n))
		} else if sig, ok := parseSignal(word); ok {
			s.signals = append(s.signals, sig)
		} else if code, ok := parseExitName(word); ok {
			s.codes = append(s.codes, code)
		} else {
			return fmt.Errorf("%q is neither an exit status nor a signal", word)
		}
	}
	return nil
}

func parseExitName(name string) (int, bool) {
	for code, n := range exitNames {
		if n == name {
			return code, true
		}
	}
	return 0, false
}

// parseSignal parses a signal number or a signal name, with or without SIG.
func parseSignal(s string) (syscall.Signal, bool) {
	if n, err := strconv.Atoi(s); err == nil {
		return syscall.Signal(n), 0 < n && n <= 64
	}
	sig := unix.SignalNum("SIG" + strings.TrimPrefix(s, "SIG"))
	return sig, sig != 0
}

// host contains the values of specifiers that depend on the machine and on the
// user of this program.
type host struct {
	machineID, bootID, hostname     string
	user, uid, group, gid, home     string
	run, state, cache, logs, config string // base directories
}

func newHost(machineID, hostname string) host {
	h := host{machineID: machineID, hostname: hostname, uid: strconv.Itoa(os.Getuid()), gid: strconv.Itoa(os.Getgid())}
	if h.machineID == "" {
		h.machineID, _ = machineid.Read("/")
	}
	if h.hostname == "" {
		h.hostname, _ = os.Hostname()
	}
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	h.bootID = strings.ReplaceAll(strings.TrimSpace(string(boot)), "-", "")
	h.user, h.group, h.home = h.uid, h.gid, "/"
	if u, err := user.LookupId(h.uid); err == nil {
		h.user, h.home = u.Username, u.HomeDir
	}
	if g, err := user.LookupGroupId(h.gid); err == nil {
		h.group = g.Name
	}
	h.run, h.state, h.cache, h.logs, h.config = "/run", "/var/lib", "/var/cache", "/var/log", "/etc"
	if h.uid != "0" {
		h.run = "/run/user/" + h.uid
		h.state, h.cache, h.config = filepath.Join(h.home, ".local/state"), filepath.Join(h.home, ".cache"), filepath.Join(h.home, ".config")
		h.logs = filepath.Join(h.state, "log")
	}
	return h
}

// expand replaces systemd's specifiers in s. It leaves unknown ones unchanged.
func (h host) expand(n unit.Name, s string) string {
	var b strings.Builder
	for {
		before, after, found := strings.Cut(s, "%")
		b.WriteString(before)
		if !found {
			return b.String()
		}
		if after == "" {
			return b.String() + "%"
		}
		text, known := h.specifier(n, after[0])
		if !known {
			text = "%" + after[:1]
		}
		b.WriteString(text)
		s = after[1:]
	}
}

func (h host) specifier(n unit.Name, letter byte) (text string, known bool) {
	switch letter {
	case '%':
		text = "%"
	case 'n':
		text = string(n)
	case 'N':
		text = n.Stem()
	case 'p':
		text = n.Prefix()
	case 'P':
		text = unescapeName(n.Prefix())
	case 'i':
		text = n.Instance()
	case 'I':
		text = unescapeName(n.Instance())
	case 'j':
		text = afterLastDash(n.Prefix())
	case 'J':
		text = unescapeName(afterLastDash(n.Prefix()))
	case 'f':
		text = path.Join("/", unescapeName(n.Instance()))
		if n.Instance() == "" {
			text = path.Join("/", unescapeName(n.Prefix()))
		}
	case 'H':
		text = h.hostname
	case 'l':
		text, _, _ = strings.Cut(h.hostname, ".")
	case 'm':
		text = h.machineID
	case 'b':
		text = h.bootID
	case 'u':
		text = h.user
	case 'U':
		text = h.uid
	case 'g':
		text = h.group
	case 'G':
		text = h.gid
	case 'h':
		text = h.home
	case 't':
		text = h.run
	case 'S':
		text = h.state
	case 'C':
		text = h.cache
	case 'L':
		text = h.logs
	case 'E':
		text = h.config
	case 'T':
		text = "/tmp"
	case 'V':
		text = "/var/tmp"
	default:
		return "", false
	}
	return text, true
}

func afterLastDash(s string) string { return s[strings.LastIndexByte(s, '-')+1:] }

// unescapeName reverses systemd's escaping of unit names: "-" becomes a slash,
// and \xHH becomes a byte.
func unescapeName(s string) string {
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		switch {
		case s[i] == '-':
			b.WriteByte('/')
		case s[i] == '\\' && i+3 < len(s) && s[i+1] == 'x':
			n, err := strconv.ParseUint(s[i+2:i+4], 16, 8)
			if err != nil {
				b.WriteByte(s[i])
				continue
			}
			b.WriteByte(byte(n))
			i += 3
		default:
			b.WriteByte(s[i])
		}
	}
	return b.String()
}
