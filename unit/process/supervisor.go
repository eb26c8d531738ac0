//go:build linux

package process

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/unit"
)

// supervisor runs one unit: it handles the calls of Start, Stop, Unload and
// Load for this unit. Only its goroutine starts and stops the unit's processes,
// and changes State.Active and State.Sub. The goroutine ends after Unload, or
// when the Runner is killed.
//
// These are the states, written as Active/Sub. If a unit has no command for a
// state, it skips the state.
//
//	              ┌──────────────────────────────────────────────────────────────┐
//	              ▼                                                              │
//	inactive/dead ─start─▶ activating/start-pre ─▶ activating/start (oneshot)    │
//	failed/failed            │ fails                 │ fails      │              │
//	   ▲   ▲                 │           ┌───────────┘            ▼              │
//	   │   │                 │           │       fails  activating/start-post    │
//	   │   │ start limit     │           │    ┌──────────────┘    │              │
//	   │   └──────────┐      │           │    │                   ▼              │
//	   │              │      │           │    │  main    active/running ──main──▶ active/exited
//	   │              │      │           │    │  fails     │         (RemainAfterExit)│
//	   │              │      │           │    │ ┌──────────┤ main ends, stop          │ stop
//	   │              │      ▼           ▼    ▼ ▼          ▼                          ▼
//	   │              │    deactivating/stop-sigterm ◀─── deactivating/stop (ExecStop)
//	   │              │      │ timeout: stop-sigkill
//	   │              │      ▼
//	   │              │    deactivating/stop-post
//	   │              │      ▼
//	   │              │    deactivating/final-sigterm, final-sigkill: remaining processes
//	   │   no restart │      │ Restart=
//	   ├──────────────│──────┤
//	   │ stop         │      ▼
//	   └────────────── activating/auto-restart ── RestartSec ──▶ (activating again)
//
// A stop request in any activating state leads to stop-sigterm. If there are
// several failures, State.Result is the first one.
type supervisor struct {
	r    *Runner
	name string
	log  *journal
	wake chan struct{} // capacity 1; has an element if there are new requests

	// Guarded by Runner.mu.
	requests requests
	service  *service // settings for the next start; nil if the file could not be parsed
	invalid  error    // error in the unit file; nil if the file is valid

	// Owned by the goroutine of loop.
	stopping   bool // a stop was requested during this activation
	startAgain bool // start again after the stop
	reset      bool // clear the last result: the unit was unloaded and loaded again
	limit      startLimit
}

// requests are calls of Start, Stop, Unload and Load that the supervisor has not
// handled yet.
type requests struct {
	action action
	unload bool // remove the unit after it has stopped
	reset  bool // the unit was loaded again after Unload
}

type action int

const (
	actionNone action = iota
	actionStart
	actionStop
	actionRestart // a stop, then a start
)

func (q *requests) start() {
	if q.action == actionStop || q.action == actionRestart {
		q.action = actionRestart
		return
	}
	q.action = actionStart
}

func (q *requests) stop() { q.action = actionStop }

// Values of unit.State.Result.
const (
	resultSuccess    = "success"
	resultExitCode   = "exit-code"
	resultSignal     = "signal"
	resultCoreDump   = "core-dump"
	resultTimeout    = "timeout"
	resultResources  = "resources"
	resultStartLimit = "start-limit-hit"
)

// takeRequests returns the requested action and sets it to actionNone.
func (s *supervisor) takeRequests() action {
	s.r.mu.Lock()
	defer s.r.mu.Unlock()
	a := s.requests.action
	s.requests.action = actionNone
	s.reset = s.reset || s.requests.reset
	s.requests.reset = false
	return a
}

// handleRequests handles new requests while the unit is not stopped.
func (s *supervisor) handleRequests() {
	switch s.takeRequests() {
	case actionStart:
		s.startAgain = s.stopping
	case actionStop:
		s.stopping, s.startAgain = true, false
	case actionRestart:
		s.stopping, s.startAgain = true, true
	}
}

// loop is the supervisor's goroutine. While the unit is stopped, it waits for
// requests.
func (s *supervisor) loop() {
	for {
		select {
		case <-s.wake:
		case <-s.r.killed:
			return
		}
		a := s.takeRequests()
		s.resetFailed()
		if a == actionStart || a == actionRestart {
			s.run()
		}
		if s.r.remove(s) {
			return
		}
	}
}

// resetFailed clears the last result and the start limit if the unit was
// unloaded and loaded again.
func (s *supervisor) resetFailed() {
	if s.reset {
		s.reset, s.limit = false, startLimit{}
		s.setState("inactive", "dead", func(st *unit.State) { st.Result, st.ExitCode = resultSuccess, 0 })
	}
}

// run starts the unit, and restarts it as Restart= says. It returns when the
// unit has stopped and no restart follows.
func (s *supervisor) run() {
	for restarts := 1; ; {
		s.stopping, s.startAgain = false, false
		s.r.mu.Lock()
		svc := s.service
		s.r.mu.Unlock()
		if svc == nil {
			s.stopped(resultResources)
			return
		}
		if !s.limit.allow(time.Now(), svc.limitInterval, svc.limitBurst) {
			s.logf("Start limit reached: %d starts in %s.", svc.limitBurst, svc.limitInterval)
			s.stopped(resultStartLimit)
			return
		}
		a := &activation{s: s, svc: svc, result: resultSuccess}
		if !a.run() {
			return // the Runner was killed
		}
		if !s.startAgain && a.shouldRestart() {
			s.setState("activating", "auto-restart", func(st *unit.State) { st.Result = a.result })
			s.logf("Restart number %d in %s.", restarts, svc.restartDelay)
			switch a.wait(nil, svc.restartDelay, true) {
			case waitTimeout:
				restarts++
				s.updateState(func(st *unit.State) { st.Restarts++ })
				continue
			case waitKilled:
				return
			}
			a.result = resultSuccess // a stop during the delay is not a failure
		}
		if s.stopped(a.result); !s.startAgain {
			return
		}
		s.resetFailed()
	}
}

// stopped sets the final state after a run.
func (s *supervisor) stopped(result string) {
	active, sub := "inactive", "dead"
	if result != resultSuccess {
		active, sub = "failed", "failed"
		s.logf("Failed with result %q.", result)
	}
	s.setState(active, sub, func(st *unit.State) {
		st.Result, st.MainPID = result, 0
		st.Pending = s.startAgain || s.requests.action == actionStart || s.requests.action == actionRestart
	})
}

// setState sets Active and Sub in the state of the unit. The callback can set other fields.
func (s *supervisor) setState(active, sub string, change func(*unit.State)) {
	s.updateState(func(st *unit.State) {
		if st.Active != active {
			st.Active, st.Since = active, time.Now()
		}
		if st.Pending && (active == "activating" || active == "active") {
			st.Pending, st.Restarts = false, 0
		}
		st.Sub = sub
		change(st)
	})
}

func (s *supervisor) updateState(change func(*unit.State)) {
	s.r.mu.Lock()
	defer s.r.mu.Unlock()
	state := s.r.states.Get(s.name)
	change(&state)
	s.r.states.Set(state)
}

// logf writes a message of the Runner to the unit's journal.
func (s *supervisor) logf(format string, args ...any) {
	s.log.add("strake", 0, fmt.Sprintf(format, args...))
}

// startLimit enforces StartLimitBurst= by counting starts in fixed time windows. A start opens a
// new window if none is open.
type startLimit struct {
	begin  time.Time
	starts int
}

func (l *startLimit) allow(now time.Time, interval time.Duration, burst int) bool {
	if interval == 0 || burst == 0 {
		return true
	}
	if l.starts == 0 || now.Sub(l.begin) > interval {
		*l = startLimit{begin: now}
	}
	l.starts++
	return l.starts <= burst
}

// activation is one run of a unit, from the first to the last process:
//
//  1. Look up the user and build the environment.
//  2. Run ExecStartPre, ExecStart and ExecStartPost.
//  3. Wait until the main process exits or a stop is requested.
//  4. Run ExecStop if nothing has failed.
//  5. Terminate the processes: SIGTERM, then SIGKILL after TimeoutStopSec.
//  6. Run ExecStopPost.
//  7. Terminate the remaining processes in the same way.
//
// After a failure or a stop request in step 2, continue with step 5.
//
// An activation is owned by the supervisor's goroutine.
type activation struct {
	s   *supervisor
	svc *service

	as           identity
	env          map[string]string
	invocationID string // in the environment of all processes

	main     *child  // running main process; nil if there is none
	mainCmd  command // command of main
	mainExit *exit   // exit of the last main process
	control  *child  // running command of ExecStartPre, ExecStop or similar; nil if there is none

	// orphans are background processes whose group leader has exited.
	orphans []*process
	// noOthers saves repeated scans of /proc. It is true if the last scan found no background
	// processes of the unit. Starting a process resets it.
	noOthers bool

	result string
}

// phase is a state of the unit in which commands run.
type phase struct {
	active, sub string
	timeout     time.Duration // per command
	stoppable   bool          // a stop request ends the phase
}

// run executes the steps that are listed at activation. It returns false if the
// Runner was killed.
func (a *activation) run() bool {
	defer a.release()
	if !a.prepare() {
		return true // no command can run, not even ExecStopPost
	}
	starting := phase{"activating", "start-pre", a.svc.startTimeout, true}
	up := a.runCommands(starting, a.svc.startPre) && a.start()
	if starting.sub = "start-post"; up {
		up = a.runCommands(starting, a.svc.startPost)
	}
	stopping := phase{"deactivating", "stop", a.svc.stopTimeout, false}
	if up {
		a.waitWhileActive()
		if a.s.stopping {
			a.s.logf("Stopping.")
		}
		if a.result == resultSuccess {
			a.runCommands(stopping, a.svc.stop)
		}
	}
	a.terminate("stop")
	stopping.sub = "stop-post"
	a.runCommands(stopping, a.svc.stopPost)
	a.terminate("final")
	if a.s.r.isKilled() {
		return false
	}
	if a.s.stopping {
		a.s.logf("Stopped.")
	}
	return true
}

// release closes the orphans, which are open files (pidfds).
func (a *activation) release() {
	closeAll(a.orphans)
	a.orphans, a.main, a.control = nil, nil, nil
}

// shouldRestart applies Restart= and the related settings.
func (a *activation) shouldRestart() bool {
	if a.s.stopping {
		return false
	}
	if a.mainExit != nil && a.svc.noRestart.has(*a.mainExit) {
		return false
	}
	if a.mainExit != nil && a.svc.forceRestart.has(*a.mainExit) {
		return true
	}
	switch a.svc.restart {
	case "always":
		return true
	case "on-success":
		return a.result == resultSuccess
	case "on-failure":
		return a.result != resultSuccess
	case "on-abnormal":
		return a.result != resultSuccess && a.result != resultExitCode
	case "on-abort":
		return a.result == resultSignal || a.result == resultCoreDump
	}
	return false
}

// prepare looks up the user and builds the environment of the processes. It
// returns false if this fails.
func (a *activation) prepare() bool {
	a.invocationID = newID()
	var err error
	if a.as, err = lookupIdentity(a.svc.user, a.svc.group); err != nil {
		a.s.logf("Not started: %v.", err)
		a.fail(resultExitCode)
		return false
	}
	a.env = maps.Clone(a.s.r.env)
	assign(a.env, a.as.env)
	for _, bad := range assign(a.env, a.svc.env) {
		a.s.logf("Environment: %q is not NAME=value and is ignored.", bad)
	}
	for _, f := range a.svc.envFiles {
		text, err := os.ReadFile(f.path)
		if err != nil && !f.optional {
			a.s.logf("EnvironmentFile: %v.", err)
			a.fail(resultResources)
			return false
		}
		assign(a.env, parseEnvFile(string(text)))
	}
	a.env["INVOCATION_ID"] = a.invocationID
	a.env[runnerVariable] = a.s.r.id
	return true
}

// start starts the main process. For a oneshot unit it runs all ExecStart
// commands, one after the other. It returns false if the unit did not start.
func (a *activation) start() bool {
	for _, c := range a.svc.start {
		if a.s.stopping || a.s.r.isKilled() {
			return false
		}
		p, err := a.spawn(c)
		if err != nil {
			if failed, ok := errors.AsType[*spawnError](err); ok {
				a.s.updateState(func(st *unit.State) { st.ExitCode = failed.code })
			}
			if !a.spawnFailed(c, err) {
				return false
			}
			continue
		}
		a.main, a.mainCmd = p, c
		if !a.svc.oneshot {
			break
		}
		a.setState("activating", "start")
		if a.wait(p.done, a.svc.startTimeout, true) == waitTimeout {
			a.s.logf("Start took longer than %s.", a.svc.startTimeout)
			a.fail(resultTimeout)
		}
		if a.main != nil || a.result != resultSuccess {
			return false
		}
	}
	return true
}

// waitWhileActive waits until a stop is requested or the main process has
// exited. With RemainAfterExit=yes it does not return after a successful exit.
func (a *activation) waitWhileActive() {
	if !a.svc.oneshot {
		a.s.logf("Started.")
	} else {
		a.s.logf("Finished.")
	}
	if p := a.main; p != nil {
		a.setState("active", "running")
		a.wait(p.done, infinite, true)
	}
	if a.main == nil && a.result == resultSuccess && a.svc.remainAfterExit && !a.s.stopping {
		a.setState("active", "exited")
		a.wait(nil, infinite, true)
	}
}

// runCommands runs control commands one after the other. It returns false after a
// failure, and after a stop request in a stoppable phase.
func (a *activation) runCommands(ph phase, list []command) bool {
	for _, c := range list {
		if ph.stoppable && a.s.stopping || a.s.r.isKilled() {
			return false
		}
		p, err := a.spawn(c)
		if err != nil {
			if !a.spawnFailed(c, err) {
				return false
			}
			continue
		}
		a.control = p
		a.setState(ph.active, ph.sub)
		switch a.wait(p.done, ph.timeout, ph.stoppable) {
		case waitTimeout:
			a.s.logf("%s took longer than %s.", c.name(), ph.timeout)
			a.fail(resultTimeout)
			return false
		case waitStopped, waitKilled:
			return false
		}
		a.control = nil
		a.orphans = append(a.orphans, p.rest...)
		if e := p.exit; (e.code != 0 || e.signal != 0) && !c.ignoreFailure {
			a.s.logf("Process %d (%s) exited, %s.", p.pid, c.name(), e)
			a.fail(e.result())
			return false
		}
	}
	return !(ph.stoppable && a.s.stopping)
}

// waitResult is the reason why wait returned.
type waitResult int

const (
	waitDone waitResult = iota
	waitTimeout
	waitStopped
	waitKilled
)

// wait waits until done is closed. Meanwhile it handles requests and the exit
// of the main process. It returns early after the timeout, or when the Runner
// is killed. If stoppable is set, it also returns when a stop is requested.
func (a *activation) wait(done <-chan struct{}, timeout time.Duration, stoppable bool) waitResult {
	var expired <-chan time.Time
	if timeout != infinite {
		timer := time.NewTimer(timeout)
		defer timer.Stop()
		expired = timer.C
	}
	for {
		a.handleMainExit()
		var main <-chan struct{}
		if a.main != nil {
			main = a.main.done
		}
		switch {
		case a.s.r.isKilled():
			return waitKilled
		case isClosed(done):
			return waitDone
		case stoppable && a.s.stopping:
			return waitStopped
		}
		select {
		case <-main:
		case <-done:
		case <-a.s.wake:
			a.s.handleRequests()
		case <-expired:
			return waitTimeout
		case <-a.s.r.killed:
		}
	}
}

// handleMainExit records the exit of the main process.
func (a *activation) handleMainExit() {
	p := a.main
	if p == nil || !isClosed(p.done) {
		return
	}
	a.main, a.mainExit = nil, &p.exit
	a.orphans = append(a.orphans, p.rest...)
	if !a.isClean(p.exit) && !a.mainCmd.ignoreFailure {
		a.s.logf("Main process %d exited, %s.", p.pid, p.exit)
		a.fail(p.exit.result())
	}
	a.s.updateState(func(st *unit.State) { st.MainPID, st.ExitCode = 0, p.exit.shellCode() })
}

func (a *activation) setState(active, sub string) {
	a.s.setState(active, sub, func(st *unit.State) {
		st.Result, st.MainPID = a.result, 0
		if a.main != nil {
			st.MainPID, st.ExitCode = a.main.pid, 0
		}
	})
}

// isClean reports whether an exit of the main process is a success. Unless the
// unit is oneshot, SIGHUP, SIGINT, SIGTERM and SIGPIPE also count as a success.
func (a *activation) isClean(e exit) bool {
	if e.signal == 0 && e.code == 0 || a.svc.success.has(e) {
		return true
	}
	return !a.svc.oneshot && slices.Contains([]syscall.Signal{unix.SIGHUP, unix.SIGINT, unix.SIGTERM, unix.SIGPIPE}, e.signal)
}

// fail sets the result of the activation, unless there was an earlier failure.
func (a *activation) fail(result string) {
	if a.result == resultSuccess {
		a.result = result
	}
}

// spawnError means that a program could not be started. code is the exit code
// that systemd uses for this error.
type spawnError struct {
	code int
	err  error
}

func (e *spawnError) Error() string { return e.err.Error() + ", " + exit{code: e.code}.String() }
func (e *spawnError) Unwrap() error { return e.err }

// spawnFailed records that a command could not be started. It returns true if
// the unit file says to ignore failures of the command.
func (a *activation) spawnFailed(c command, err error) (ignored bool) {
	a.s.logf("%s could not be run: %v.", c.path, err)
	if c.ignoreFailure {
		return true
	}
	if _, ok := errors.AsType[*spawnError](err); ok {
		a.fail(resultExitCode)
	} else {
		a.fail(resultResources)
	}
	return false
}

// spawn starts a command.
func (a *activation) spawn(c command) (*child, error) {
	env := maps.Clone(a.env)
	if a.main != nil {
		env["MAINPID"] = strconv.Itoa(a.main.pid)
	}
	if a.mainExit != nil {
		env["EXIT_CODE"], env["EXIT_STATUS"] = a.mainExit.reason(), a.mainExit.status()
	}
	env["SERVICE_RESULT"] = a.result
	path, err := lookPath(c.path, env["PATH"])
	if err != nil {
		return nil, &spawnError{exitExec, err}
	}
	dir, err := a.workingDirectory()
	if err != nil {
		return nil, &spawnError{exitChdir, err}
	}
	argv := c.argv
	if !c.verbatim {
		argv = expandArgs(argv, env)
	}
	identifier := cmp.Or(a.svc.identifier, c.name())
	p, err := a.s.r.children.start(program{
		path: path, argv: argv, env: entries(env), dir: dir, credential: a.as.credential,
		log: func(pid int, lines []string) { a.s.log.add(identifier, pid, lines...) },
	})
	switch {
	case err == nil:
		a.noOthers = false
		return p, nil
	case errors.Is(err, ErrClosed), errors.Is(err, syscall.EAGAIN), errors.Is(err, syscall.ENOMEM), errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE):
		return nil, err
	}
	return nil, &spawnError{exitExec, err}
}

// lookPath returns the file of a program. If name is not absolute, lookPath
// searches the directories in path.
func lookPath(name, path string) (string, error) {
	if filepath.IsAbs(name) {
		return name, nil
	}
	for _, dir := range filepath.SplitList(path) {
		file := filepath.Join(dir, name)
		if info, err := os.Stat(file); err == nil && info.Mode().IsRegular() && info.Mode()&0o111 != 0 {
			return file, nil
		}
	}
	return "", fmt.Errorf("no program %q in %s", name, path)
}

func (a *activation) workingDirectory() (string, error) {
	dir := a.svc.dir
	if dir.path == "~" {
		if dir.path = a.as.home; dir.path == "" {
			dir.path = a.s.r.host.home
		}
	}
	info, err := os.Stat(dir.path)
	if err == nil && !info.IsDir() {
		err = &os.PathError{Op: "chdir", Path: dir.path, Err: syscall.ENOTDIR}
	}
	if err != nil && dir.optional {
		return "/", nil
	}
	return dir.path, err
}

// killStep is one of the two steps of terminate.
type killStep struct {
	sub    string // unit.State.Sub during the step
	signal syscall.Signal
	force  bool
}

// terminate ends the processes that KillMode= selects: first with KillSignal=,
// and after TimeoutStopSec= with SIGKILL. stage is "stop" before ExecStopPost and
// "final" after it.
func (a *activation) terminate(stage string) {
	steps := []killStep{{stage + "-sigterm", a.svc.killSignal, false}, {stage + "-sigkill", unix.SIGKILL, true}}
	if !a.svc.sendKill {
		steps = steps[:1]
	}
	for _, step := range steps {
		if a.kill(step) {
			return
		}
	}
}

// kill sends the signal of one step, such as SIGTERM, to the unit's processes and waits for them to
// exit. It returns true if there is no need to escalate to the next step.
func (a *activation) kill(step killStep) (done bool) {
	// KillMode= decides whether to kill all processes of the unit, or only the
	// processes that the Runner has started.
	all := a.svc.killMode == "control-group" || a.svc.killMode == "mixed" && step.force
	for begin := time.Now(); ; {
		a.handleMainExit()
		if exits := a.signalChildren(step, all); len(exits) > 0 {
			return a.awaitExits(step, begin, exits)
		}
		if a.noOthers || !all {
			return a.noOthers
		}
		others := a.findOthers()
		if len(others) == 0 {
			a.noOthers = true
			return true
		}
		for _, p := range others {
			for _, sig := range a.signals(step) {
				p.signal(sig)
			}
		}
		exited, stop := awaitAll(others)
		done := a.awaitExits(step, begin, []<-chan struct{}{exited})
		if stop(); !done || a.s.r.isKilled() {
			return done
		}
		// Search again: a process may have forked before it exited.
	}
}

// signalChildren sends the signals of a step to a.main and a.control, or to their process groups if
// group is true. For each signaled child it returns a channel that is closed when it exits.
func (a *activation) signalChildren(step killStep, group bool) []<-chan struct{} {
	if a.svc.killMode == "none" {
		return nil
	}
	var exits []<-chan struct{}
	for _, p := range []*child{a.main, a.control} {
		if p == nil || isClosed(p.done) {
			continue
		}
		for _, sig := range a.signals(step) {
			a.s.r.children.signal(p, sig, group)
		}
		exits = append(exits, p.done)
	}
	return exits
}

// signals returns the signals of a step. SIGCONT continues a suspended process,
// which otherwise would not handle the first signal.
func (a *activation) signals(step killStep) []syscall.Signal {
	if step.force {
		return []syscall.Signal{step.signal}
	}
	sigs := []syscall.Signal{step.signal, unix.SIGCONT}
	if a.svc.sendHUP {
		sigs = append(sigs, unix.SIGHUP)
	}
	return sigs
}

// awaitExits waits for signaled processes to exit. It returns false only if TimeoutStopSec=
// expires. If the Runner is killed, it stops waiting and returns true.
func (a *activation) awaitExits(step killStep, begin time.Time, exits []<-chan struct{}) bool {
	a.setState("deactivating", step.sub)
	for _, c := range exits {
		timeout := infinite
		if a.svc.stopTimeout != infinite {
			timeout = a.svc.stopTimeout - time.Since(begin)
		}
		switch a.wait(c, timeout, false) {
		case waitTimeout:
			a.s.logf("Still running %s after %s.", a.svc.stopTimeout, unix.SignalName(step.signal))
			a.fail(resultTimeout)
			return false
		case waitKilled:
			return true
		}
	}
	if p := a.control; p != nil && isClosed(p.done) {
		a.orphans = append(a.orphans, p.rest...)
		a.control = nil
	}
	return true
}

// findOthers returns the processes of the unit that the Runner did not start. The
// caller must close them.
func (a *activation) findOthers() []*process {
	hasID := hasVariable("INVOCATION_ID=" + a.invocationID)
	return findProcesses(func(pid int) bool {
		isOrphan := slices.ContainsFunc(a.orphans, func(p *process) bool { return p.pid == pid && !p.exited() })
		return isOrphan || hasID(pid)
	})
}

// identity is the user and group of a unit's processes.
type identity struct {
	credential *syscall.Credential // nil: the user and group of this program
	env        []string            // HOME, USER and LOGNAME
	home       string              // empty: the home directory of this program's user
}

// lookupIdentity looks up a user and a group, by name or number. If both are
// empty, the processes run as the user of this program.
func lookupIdentity(userName, groupName string) (identity, error) {
	var id identity
	if userName == "" && groupName == "" {
		return id, nil
	}
	uid, gid := strconv.Itoa(os.Getuid()), strconv.Itoa(os.Getgid())
	var groups []string
	if userName != "" {
		u, err := user.Lookup(userName)
		if err != nil {
			if u, err = user.LookupId(userName); err != nil {
				return id, &spawnError{exitUser, fmt.Errorf("no user %q", userName)}
			}
		}
		uid, gid, id.home = u.Uid, u.Gid, u.HomeDir
		id.env = []string{"HOME=" + u.HomeDir, "USER=" + u.Username, "LOGNAME=" + u.Username}
		groups, _ = u.GroupIds() // on an error, use no supplementary groups
	}
	if groupName != "" {
		g, err := user.LookupGroup(groupName)
		if err != nil {
			if g, err = user.LookupGroupId(groupName); err != nil {
				return id, &spawnError{exitGroup, fmt.Errorf("no group %q", groupName)}
			}
		}
		gid = g.Gid
	}
	if uid == strconv.Itoa(os.Getuid()) && gid == strconv.Itoa(os.Getgid()) {
		return id, nil
	}
	id.credential = &syscall.Credential{Uid: parseID(uid), Gid: parseID(gid)}
	for _, g := range groups {
		id.credential.Groups = append(id.credential.Groups, parseID(g))
	}
	return id, nil
}

// parseID parses a uid or gid of package os/user. On Linux it is always a number.
func parseID(id string) uint32 {
	n, _ := strconv.ParseUint(id, 10, 32)
	return uint32(n)
}

// checkIdentity returns an error if this program may not start processes as the
// given user and group. It ignores unknown names: the user may exist when the
// unit starts.
func checkIdentity(userName, groupName string) error {
	if os.Getuid() == 0 {
		return nil
	}
	if id, err := lookupIdentity(userName, groupName); err == nil && id.credential != nil {
		return fmt.Errorf("[Service] User=%s Group=%s: only root can switch, and the runner has uid %d", userName, groupName, os.Getuid())
	}
	return nil
}
