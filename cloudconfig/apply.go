package cloudconfig

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Machine is the target of [Apply]: a root directory, and the interfaces to the system.
type Machine struct {
	// Root is the root directory: "/" for the running machine, or the directory of an image. It
	// is required.
	Root string
	// Units is the service manager of the running machine. If it is nil, steps that need it
	// fail. Plans for images have no such steps.
	Units Units
	// Programs runs useradd, hostnamectl and similar programs. If it is nil, Apply runs the
	// programs of this machine. If Root is not "/", each program gets the option --root.
	Programs Programs
	// Fetch downloads SSH keys. If it is nil, steps that import keys fail.
	Fetch func(ctx context.Context, url string) ([]byte, error)
	// Logger logs each step. If it is nil, there is no log.
	Logger *slog.Logger
	// Progress is called after each step. It can be nil.
	Progress func(Result)
}

// Units is the interface to the service manager. Package cloudconfig/systemd implements it.
type Units interface {
	// Reload reloads all unit files, like systemctl daemon-reload.
	Reload(ctx context.Context) error
	// Active reports whether a unit is active or activating. An unknown unit is inactive.
	Active(ctx context.Context, unit string) (bool, error)
	// Command runs a command such as start or restart on a unit, see [Unit]. It waits for the
	// systemd job and returns its result: done, failed, canceled, timeout, dependency, skipped or
	// invalid. Command returns an error if systemd created no job, for example because the unit
	// is unknown or masked.
	Command(ctx context.Context, command, unit string) (result string, err error)
	// Enable enables a unit, in /run if runtime is true and otherwise in /etc.
	Enable(ctx context.Context, unit string, runtime bool) error
	// Disable disables a unit, in /run if runtime is true and otherwise in /etc.
	Disable(ctx context.Context, unit string, runtime bool) error
	// Run starts a program as a transient unit. It does not wait until the program exits.
	Run(ctx context.Context, unit, description string, argv []string) error
}

// Result is the result of a step.
type Result struct {
	Step Step
	// Detail is the result of a unit command, such as "done" or "failed". For other steps it is
	// the reason why nothing changed, or empty.
	Detail string
	// Err is a [*StepError], or nil if the step succeeded. If a unit command ran and the unit
	// failed, Err is nil; see Detail.
	Err error
}

// StepError is the error of one step.
type StepError struct {
	Step Step
	Err  error
}

// Error returns the step and its error.
func (e *StepError) Error() string { return e.Step.String() + ": " + e.Err.Error() }

// Unwrap returns the cause.
func (e *StepError) Unwrap() error { return e.Err }

// ErrNoRoot means that Machine.Root is empty.
var ErrNoRoot = errors.New("cloudconfig: Machine.Root is empty")

var errAccessFailed = errors.New("skipped, because another user or key failed")

var errNoUnits = errors.New("no service manager")

// Apply executes a plan. If a step fails, Apply continues with the next step. The returned
// error joins a [*StepError] for each failed step. Apply stops early only if it cannot open the
// root directory, or if ctx is done. A step that starts a unit succeeds even if the unit then
// fails: see Result.Detail.
//
// Each file is replaced atomically and synced to disk. Symbolic links cannot lead out of the
// root directory. Do not run Apply twice at the same time for the same root.
//
// Apply can be killed at any time, for example by a power failure. The next run completes users
// that an interrupted useradd created only in part. It also removes lock files and temporary files.
func Apply(ctx context.Context, p *Plan, m Machine) error {
	if m.Root == "" {
		return ErrNoRoot
	}
	root, err := os.OpenRoot(m.Root)
	if err != nil {
		return fmt.Errorf("open the root directory: %w", err)
	}
	defer root.Close()
	a := &applier{Machine: m, fs: fsWriter{root}, state: p.state.clone()}
	a.Logger = cmp.Or(a.Logger, slog.New(slog.DiscardHandler))
	a.Programs = cmp.Or[Programs](a.Programs, systemPrograms{})
	for _, note := range p.Notes {
		a.Logger.Info(note)
	}
	return a.run(ctx, p)
}

// applier executes one plan.
type applier struct {
	Machine
	fs    fsWriter
	state *state
	users *accounts // cache; nil after a step that changes users
	// accessFailed is true if Apply failed to set a user, a password or SSH keys. Then later
	// steps that remove access are skipped, so that the machine stays reachable.
	accessFailed bool
	// missingGroups are groups that could not be created. Users are created without them.
	missingGroups []string
}

func (a *applier) run(ctx context.Context, p *Plan) error {
	var failed []error
	fail := func(err error) {
		a.Logger.Error(err.Error())
		failed = append(failed, err)
	}
	saved := (&state{Version: stateVersion}).text()
	if p.damaged {
		if err := a.fs.rename(p.stateFile, path.Base(p.stateFile)+".damaged"); err != nil {
			fail(fmt.Errorf("rename the invalid state file: %w", err))
		}
	} else if text, err := (fsView{a.fs.root.FS()}).read(p.stateFile); err == nil {
		saved = string(text)
	}
	save := func(s *state) {
		text := s.text()
		if text == saved {
			return
		}
		if err := a.fs.write(File{Path: p.stateFile, Content: text, Mode: 0o600}, -1, -1); err != nil {
			fail(fmt.Errorf("write the state file: %w", err))
			return
		}
		saved = text
	}
	intended := a.state.clone()
	for _, s := range p.Steps {
		if s.Problem == "" {
			intended.recordIntent(s)
		}
	}
	save(intended)
	a.removeTemps(intended, path.Dir(p.stateFile))
	if err := unlockAccounts(ctx, a.fs.root); err != nil {
		a.Logger.Warn("Failed to remove stale lock files in /etc: " + err.Error())
	}
	for _, s := range p.Steps {
		if err := ctx.Err(); err != nil {
			failed = append(failed, fmt.Errorf("before the step %q: %w", s.String(), err))
			break
		}
		if err := a.step(ctx, s); err != nil {
			failed = append(failed, err)
		}
	}
	save(a.state)
	return errors.Join(failed...)
}

// removeTemps removes temporary files that killed runs left behind. It searches the given
// directory, and each directory that contains a file or link listed in s.
func (a *applier) removeTemps(s *state, other string) {
	dirs := map[string]bool{other: true}
	for name := range s.Files {
		dirs[path.Dir(name)] = true
	}
	for name := range s.Links {
		dirs[path.Dir(name)] = true
	}
	for _, dir := range slices.Sorted(maps.Keys(dirs)) {
		if err := a.fs.removeTemps(dir); err != nil {
			a.Logger.Warn("Failed to remove temporary files in " + dir + ": " + err.Error())
		}
	}
}

// step executes one step, logs it and records it in the state.
func (a *applier) step(ctx context.Context, s Step) error {
	a.Logger.Info(s.String())
	r := Result{Step: s}
	var err error
	switch {
	case s.Problem != "":
		err = errors.New(s.Problem)
	case s.revokes() && a.accessFailed:
		err = errAccessFailed
	default:
		r.Detail, err = a.do(ctx, s)
	}
	if err != nil {
		err = &StepError{Step: s, Err: err}
		r.Err = err
		switch {
		case s.Op == OpUser && s.made:
			a.recordUnfinished(s)
		case s.Op == OpHome:
			a.state.markUnfinished(s.Target)
		case s.Op == OpGroup:
			a.missingGroups = append(a.missingGroups, s.Target)
		}
		a.accessFailed = a.accessFailed || s.Op == OpUser || s.Op == OpPassword || s.Op == OpKeys
		a.Logger.Error(err.Error())
	} else if s.Op != OpCommand || strings.HasPrefix(r.Detail, "done") {
		a.state.record(s)
	}
	if r.Detail != "" {
		a.Logger.Info(s.outcome(r.Detail))
	}
	if a.Progress != nil {
		a.Progress(r)
	}
	return err
}

// recordUnfinished marks a user as unfinished if a failed useradd still created the account, so
// that the next run completes it. This happens if useradd cannot create the home directory.
func (a *applier) recordUnfinished(s Step) {
	if len(s.argv) == 0 || s.argv[0] != "useradd" {
		return
	}
	if users, err := a.accounts(); err == nil && users.users[s.Target] != nil {
		a.state.Users[s.Target] = userState{Unfinished: true}
	}
}

// revokes reports whether a step removes the access of a user.
func (s Step) revokes() bool {
	return s.Op == OpUser && !s.made || s.Op == OpKeys && len(s.keys) == 0 && s.keysFrom == ""
}

// do executes a step. It returns the text for Result.Detail.
func (a *applier) do(ctx context.Context, s Step) (string, error) {
	switch s.Op {
	case OpHostname, OpGroup, OpUser, OpPassword:
		a.users = nil
		argv := s.argv
		if s.Op == OpUser {
			argv = withoutGroups(argv, a.missingGroups)
		}
		if root, err := filepath.Abs(a.Root); err != nil {
			return "", err
		} else if root != "/" {
			argv = slices.Insert(slices.Clone(argv), 1, "--root", root)
		}
		return "", a.Programs.Run(ctx, s.stdin, argv...)
	case OpHome:
		return "", a.home(s.Target)
	case OpKeys:
		return a.keys(ctx, s)
	case OpWrite:
		return "", a.write(s)
	case OpLink:
		return "", a.fs.link(s.Target, s.link)
	case OpRemove:
		return "", a.fs.remove(s.Target)
	}
	if a.Units == nil {
		return "", errNoUnits
	}
	switch s.Op {
	case OpEnable:
		return "", a.Units.Enable(ctx, s.Target, s.runtime)
	case OpDisable:
		return "", a.Units.Disable(ctx, s.Target, s.runtime)
	case OpReload:
		return "", a.Units.Reload(ctx)
	case OpCommand:
		return a.command(ctx, s)
	case OpScript:
		return "", a.script(ctx, s)
	}
	return "", fmt.Errorf("unknown type of step %q", s.Op)
}

// withoutGroups removes groups from the arguments of useradd or usermod, because both programs
// fail if a group does not exist.
func withoutGroups(argv, groups []string) []string {
	if len(groups) == 0 {
		return argv
	}
	missing := func(name string) bool { return slices.Contains(groups, name) }
	var kept []string
	for i := 0; i < len(argv); i++ {
		if flag := argv[i]; i+1 < len(argv) && (flag == "--groups" || flag == "--gid") {
			i++
			value := strings.Join(slices.DeleteFunc(strings.Split(argv[i], ","), missing), ",")
			if value != "" || argv[i] == "" {
				kept = append(kept, flag, value)
			}
			continue
		}
		kept = append(kept, argv[i])
	}
	return kept
}

// write writes a file and sets its owner.
func (a *applier) write(s Step) error {
	uid, gid := -1, -1
	if s.file.Owner != "" {
		users, err := a.accounts()
		if err != nil {
			return err
		}
		if uid, gid, err = users.owner(s.file.Owner); err != nil {
			return err
		}
	}
	return a.fs.write(*s.file, uid, gid)
}

// accounts returns the current users, including changes by earlier steps.
func (a *applier) accounts() (*accounts, error) {
	if a.users == nil {
		users, err := fsView{a.fs.root.FS()}.accounts()
		if err != nil {
			return nil, err
		}
		a.users = &users
	}
	return a.users, nil
}

// command runs a unit command. If the files of a running unit changed, it restarts the unit
// instead of starting it.
func (a *applier) command(ctx context.Context, s Step) (string, error) {
	command := s.command
	switch command {
	case "start", "stop":
		active, err := a.Units.Active(ctx, s.Target)
		switch {
		case err != nil:
			return "", err
		case command == "start" && active && s.changed:
			command = "restart"
		case command == "start" && active:
			return "already active", nil
		}
	}
	result, err := a.Units.Command(ctx, command, s.Target)
	if command != s.command && err == nil {
		result += ", by a restart"
	}
	return result, err
}

// script starts a script as a transient unit. It writes the name of this unit to the file
// "unit-name" in the directory of the script.
func (a *applier) script(ctx context.Context, s Step) error {
	name := File{Path: path.Join(path.Dir(s.Target), "unit-name"), Content: s.unit, Mode: defaultMode}
	if err := a.fs.write(name, -1, -1); err != nil {
		return err
	}
	const description = "Unit generated and executed by coreos-cloudinit on behalf of user"
	return a.Units.Run(ctx, s.unit, description, []string{"/bin/bash", s.Target})
}

// recordIntent records a step before it is executed. If this run is killed, the next run can
// clean up.
func (s *state) recordIntent(step Step) {
	switch step.Op {
	case OpRemove, OpDisable, OpCommand, OpPassword:
	case OpHome:
		s.markUnfinished(step.Target)
	case OpKeys:
		if !step.revokes() {
			s.record(step)
		}
	case OpUser: // keep the record of an existing user until usermod succeeds
		if step.argv[0] == "useradd" {
			s.Users[step.Target] = userState{Unfinished: true}
		}
	default:
		s.record(step)
	}
}

// markUnfinished lets the next run complete a user.
func (s *state) markUnfinished(name string) {
	user := s.Users[name]
	user.Unfinished = true
	s.Users[name] = user
}

// record records an executed step.
func (s *state) record(step Step) {
	switch step.Op {
	case OpWrite:
		if step.owned {
			s.Files[step.Target] = fileState{SHA256: hashOf(step.file.Content), Made: step.made, Owner: step.file.Owner}
		}
		delete(s.Links, step.Target)
	case OpLink:
		s.Links[step.Target] = step.link
		delete(s.Files, step.Target)
	case OpRemove:
		delete(s.Files, step.Target)
		delete(s.Links, step.Target)
	case OpUser:
		was := s.Users[step.Target]
		s.Users[step.Target] = userState{Disabled: !step.made, Unfinished: was.Unfinished && step.argv[0] == "usermod"}
	case OpHome:
		s.Users[step.Target] = userState{}
	case OpKeys:
		if len(step.keys) > 0 || step.keysFrom != "" {
			s.addKeys(step.Target, step.keySet)
		} else {
			s.removeKeys(step.Target, step.keySet)
		}
	case OpEnable:
		s.Enabled[step.Target] = "/etc"
		if step.runtime {
			s.Enabled[step.Target] = "/run"
		}
	case OpDisable:
		delete(s.Enabled, step.Target)
	case OpCommand, OpPassword:
		if step.done != "" {
			s.Done[step.done] = step.boot
		}
	}
}

// Programs runs programs such as useradd.
type Programs interface {
	// Run runs a program and waits until it exits. The error contains the output of the program.
	Run(ctx context.Context, stdin string, argv ...string) error
}

// systemPrograms runs the programs of this machine.
type systemPrograms struct{}

func (systemPrograms) Run(ctx context.Context, stdin string, argv ...string) error {
	name := argv[0]
	if _, err := exec.LookPath(name); err != nil { // PATH can be incomplete during boot
		name = "/usr/sbin/" + name
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, argv[1:]...)
	cmd.Stdin = strings.NewReader(stdin)
	out, err := cmd.CombinedOutput()
	if err == nil {
		return nil
	}
	if _, ok := errors.AsType[*exec.ExitError](err); ok {
		return &ProgramError{Program: argv[0], Output: string(bytes.TrimSpace(out)), Err: err}
	}
	return err
}

// ProgramError is the error of a program with a non-zero exit status.
type ProgramError struct {
	Program string
	Output  string // stdout and stderr
	Err     error  // exit status
}

// Error returns the program, its exit status and its output.
func (e *ProgramError) Error() string {
	text := e.Program + ": " + e.Err.Error()
	if e.Output != "" {
		text += ": " + strings.ReplaceAll(e.Output, "\n", "; ")
	}
	return text
}

// Unwrap returns the exit status.
func (e *ProgramError) Unwrap() error { return e.Err }
