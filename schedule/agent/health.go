package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const (
	// A new unit is checked after minCheckDelay. The delay doubles with each failed
	// check, up to maxCheckDelay. A healthy unit is checked every healthyDelay.
	minCheckDelay = 100 * time.Millisecond
	maxCheckDelay = time.Second
	healthyDelay  = 10 * time.Second
	// servedDelay is healthyDelay for a unit with Expose= or Host=.
	servedDelay = 2 * time.Second
	// checkTimeout limits the time of one health check.
	checkTimeout = 5 * time.Second

	// Clients may be waiting for a served unit that has not passed yet. So for eagerTime, a closed port is tried again
	// after closedPortDelay, and a failed HealthCheck= after warmUpDelay.
	eagerTime       = time.Minute
	closedPortDelay = 20 * time.Millisecond
	warmUpDelay     = 200 * time.Millisecond
	// The first packet to a new container can come before its address, and TCP would repeat it only after a second.
	// So the first connections have a time limit, which doubles from minDialLimit to maxDialLimit.
	minDialLimit = 50 * time.Millisecond
	maxDialLimit = 800 * time.Millisecond
)

// cheapFailure is the error of a check that costs so little that it can soon be repeated.
type cheapFailure struct {
	error
	delay time.Duration
}

func (f cheapFailure) Unwrap() error { return f.error }

// healthChecks runs the health checks of active units. Each unit has a goroutine
// from its start until its end.
type healthChecks struct {
	ctx        context.Context // ends all checks
	runner     unit.Runner
	containers unit.Containers // may be nil
	dial       func(ctx context.Context, network, address string) (net.Conn, error)
	changed    chan struct{} // gets an element when a result has changed
	running    sync.WaitGroup
	checks     map[string]*healthCheck // by unit; owned by the reconciler
	machine    atomic.Pointer[record.Machine]
	alone      bool // the machine has no store, and so no facts
	// slice is Config.Host.CheckSlice.
	slice func() string
	// earlier has the states that the last agent of this machine has published, by unit. Their health holds
	// until the first check, so that a restart of the agent takes no unit out of service.
	earlier map[string]record.UnitState
}

// healthCheck checks one process of a unit. After a restart the unit gets a new
// healthCheck.
type healthCheck struct {
	hash    unit.Hash
	since   time.Time  // when the unit became active
	begin   time.Time  // of the checks of this process, as far as this agent knows
	private netip.Addr // see unit.State
	cancel  context.CancelFunc

	limit     time.Duration // for the first pass; 0 leaves it to the Runner
	isPatient bool          // failures before the first pass leave the unit unchecked

	mu      sync.Mutex
	result  string // see record.UnitState.Health; guarded by mu
	checked bool   // the opposite of Run.Unchecked; guarded by mu
	isTried bool   // a check of this process has ended, also without a result; guarded by mu
	isSlow  bool   // all checks since the last success have failed by isSilentSite; guarded by mu
}

// isFor reports whether the check still fits the state of its unit.
func (c *healthCheck) isFor(u record.Unit, s unit.State) bool {
	if c.private != s.Private && slices.ContainsFunc(u.Routes(), func(r unit.Route) bool { return r.Private }) {
		return false
	}
	return c.hash == s.Hash && c.since.Equal(s.Since)
}

// checkResult is what the health checks of a unit have found at one moment.
type checkResult struct {
	health      string // see record.UnitState.Health
	isUnchecked bool   // see stored.Run.Unchecked
	isSlow      bool   // the unit fails its check, but may only be slow to answer
	isUntried   bool   // the first check of the process has not ended
	begin       time.Time
}

// result returns the result of the last health check of a unit. It starts the
// checks when the unit becomes active, and ends them when it is not active.
func (h *healthChecks) result(u record.Unit, s unit.State) checkResult {
	u = h.asServed(u, s)
	c := h.checks[s.Name]
	check, firstDelay := h.checkOf(u, s.Private)
	lastDelay := healthyDelay
	if u.Routes() != nil {
		check, firstDelay, lastDelay = h.checkServed(u, s.Private, check), servedDelay, servedDelay
	}
	if check != nil && isSimulated(h.runner) {
		check = func(context.Context) error { return nil }
	}
	active := s.IsActive() && s.Hash == u.Hash && check != nil
	if c != nil && (!active || !c.isFor(u, s)) {
		c.cancel()
		delete(h.checks, s.Name)
		c = nil
	}
	if !active {
		return checkResult{}
	}
	if c == nil {
		var ctx context.Context
		c = &healthCheck{hash: s.Hash, since: s.Since, private: s.Private, limit: u.Options.HealthTimeout, isPatient: u.Profile.Compose.IsPatient(u.Options)}
		c.begin = time.Now() // a process that is older than the agent may have passed long ago
		if e := h.earlier[s.Name]; e.State.Since.Equal(s.Since) && !s.Since.IsZero() {
			c.begin = s.Since
			c.isTried = true
			c.result, c.checked = e.Health, !e.Run.Unchecked
			isFailing := e.Health != "" && e.Health != record.Healthy
			c.isSlow = isFailing && e.Run.Serving != ""
		}
		delete(h.earlier, s.Name)
		ctx, c.cancel = context.WithCancel(h.ctx)
		h.checks[s.Name] = c
		h.running.Go(func() { c.run(ctx, check, firstDelay, lastDelay, h.changed) })
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return checkResult{health: c.result, isUnchecked: !c.checked, isSlow: c.isSlow, isUntried: !c.isTried, begin: c.begin}
}

// checkOf returns HealthCheck=, or else the check of the Runner, or nil. It also returns the delay after
// the first success. The Runner's check passes before a container has had time to crash, so it is soon repeated.
func (h *healthChecks) checkOf(u record.Unit, private netip.Addr) (func(context.Context) error, time.Duration) {
	if u.Options.HealthCheck != "" {
		u.Options.HealthCheck = atPrivateAddress(u, private)
		if h.slice != nil && !isURL(u.Options.HealthCheck) {
			u.Options.HealthCheck = inSlice(h.slice(), u.Options.HealthCheck)
		}
		return func(ctx context.Context) error { return checkHealth(ctx, u, checkTimeout) }, healthyDelay
	}
	if h.containers != nil {
		return h.containers.HealthCheck(u.Name), time.Second
	}
	return nil, 0
}

// atPrivateAddress returns HealthCheck=. A URL such as http://127.0.0.1:80/ means the container if that port is
// the target of a route, and is not published.
func atPrivateAddress(u record.Unit, private netip.Addr) string {
	check, err := url.Parse(u.Options.HealthCheck)
	if err != nil || !slices.Contains([]string{"localhost", "127.0.0.1"}, check.Hostname()) {
		return u.Options.HealthCheck
	}
	port := cmp.Or(check.Port(), map[string]string{"http": "80", "https": "443"}[check.Scheme])
	for _, r := range u.Routes() {
		isPublished := slices.Contains(u.Options.Ports, unit.Port{Number: r.Target})
		if r.Private && !isPublished && fmt.Sprint(r.Target) == port {
			check.Host = netip.AddrPortFrom(private, r.Target).String()
			return check.String()
		}
	}
	return u.Options.HealthCheck
}

// checkServed adds to a check, which may be nil, that the targets take connections at the address that the
// other machines use. A costly check keeps the pace of other units while it passes.
//
// A Compose file often publishes a port that its program does not use. So one open port is enough for the Expose= of
// such a service.
func (h *healthChecks) checkServed(u record.Unit, private netip.Addr, check func(context.Context) error) func(context.Context) error {
	var passed time.Time
	routes, isCostly := u.Routes(), u.Options.HealthCheck == ""
	isProxy := layout.IsProxy(u)
	isCompose := composefile.HasService(u.File)
	dial := h.impatientDial()
	var answers []answerCheck
	for _, r := range routes {
		answers = append(answers, newAnswerCheck(r))
	}
	return func(ctx context.Context) error {
		closed := 0
		for i, r := range routes {
			backend, err := h.backendOf(r, private)
			if err != nil {
				return fmt.Errorf("health check failed: %w", err)
			}
			conn, err := dial(ctx, backend)
			if isOptional := isCompose && r.Host == "" && closed+1 < len(routes); err != nil && isOptional {
				closed++
				continue
			}
			if err != nil {
				return cheapFailure{explainClosedPort(r, err), closedPortDelay}
			}
			if isCostly && (r.Host != "" || isProxy) {
				err = answers[i].run(ctx, conn, func() (net.Conn, error) { return h.dial(ctx, "tcp", backend.String()) })
			}
			if conn.Close(); err != nil {
				return err
			}
		}
		if check == nil || isCostly && time.Since(passed) < healthyDelay {
			return nil
		}
		err := check(ctx)
		switch {
		case err == nil:
			passed = time.Now()
		case !isCostly:
			return cheapFailure{err, warmUpDelay}
		}
		return err
	}
}

func explainClosedPort(r unit.Route, err error) error {
	if r.Private {
		return fmt.Errorf("health check failed: check the port, and listen on all addresses of the container: %w", err)
	}
	return fmt.Errorf("health check failed: other machines cannot connect; check the port, and listen on all addresses: %w", err)
}

// impatientDial returns the function that connects to one run of a unit. See minDialLimit.
func (h *healthChecks) impatientDial() func(context.Context, netip.AddrPort) (net.Conn, error) {
	limit, hasConnected := minDialLimit, false
	return func(ctx context.Context, backend netip.AddrPort) (net.Conn, error) {
		for ; !hasConnected && limit <= maxDialLimit; limit *= 2 {
			begin := time.Now()
			attempt, cancel := context.WithTimeout(ctx, limit)
			conn, err := h.dial(attempt, "tcp", backend.String())
			cancel()
			hasConnected = err == nil
			if hasConnected || time.Since(begin) < limit {
				return conn, err
			}
		}
		return h.dial(ctx, "tcp", backend.String())
	}
}

// backendOf returns the address to which the other machines send the connections of a route.
func (h *healthChecks) backendOf(r unit.Route, private netip.Addr) (netip.AddrPort, error) {
	m := *h.machine.Load()
	switch {
	case !r.Private:
	case m.Facts[label.OverlayFact] == "" && !h.alone:
		return netip.AddrPort{}, fmt.Errorf("port %d is not published, and the machine has no tunnel of the overlay network", r.Target)
	case !private.IsValid():
		return netip.AddrPort{}, fmt.Errorf("port %d is not published, and the container has no private address: it needs a bridge network that is not internal, and dns.enabled", r.Target)
	default:
		return netip.AddrPortFrom(private, r.Target), nil
	}
	own := netip.AddrPortFrom(cmp.Or(m.ServiceAddr(), netip.AddrFrom4([4]byte{127, 0, 0, 1})), r.Target)
	return traffic.Of(m).Reach(record.Backend{Machine: m.ID, Addr: own}, r.Addr), nil
}

// inherit lets the last result of a run hold until its first check with another file, or under another name.
func (h *healthChecks) inherit(name, former string) {
	c := h.checks[former]
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	last := record.UnitState{State: unit.State{Since: c.since}, Health: c.result}
	last.Run.Unchecked = !c.checked
	h.earlier[name] = last
}

// endOthers ends the checks of all units that are not loaded.
func (h *healthChecks) endOthers(loaded map[string]unit.State) {
	maps.DeleteFunc(h.checks, func(name string, c *healthCheck) bool {
		_, ok := loaded[name]
		if !ok {
			c.cancel()
		}
		return !ok
	})
}

// run checks the unit until ctx ends.
func (c *healthCheck) run(ctx context.Context, check func(context.Context) error, pause, maxPause time.Duration, changed chan<- struct{}) {
	hasPassed := false
	for delay, begin := minCheckDelay, time.Now(); ; {
		result, next, err := record.Healthy, pause, check(ctx)
		cheap, isCheap := errors.AsType[cheapFailure](err)
		isEager := !hasPassed && time.Since(begin) < eagerTime
		switch {
		case isCheap && isEager:
			result, next = err.Error(), cheap.delay
		case err != nil:
			result, next = err.Error(), delay
			delay = min(2*delay, maxCheckDelay)
		default:
			hasPassed = true
			delay, pause = minCheckDelay, min(2*pause, maxPause)
		}
		if ctx.Err() != nil {
			return
		}
		if !errors.Is(err, unit.ErrStarting) || c.limit > 0 && time.Since(begin) >= c.limit { // else the last result holds
			c.set(result, isSilentSite(err), changed)
		}
		c.noteTry(changed)
		if wait.Sleep(ctx, next) != nil {
			return
		}
	}
}

func (c *healthCheck) noteTry(changed chan<- struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.isTried {
		c.isTried = true
		wait.Notify(changed)
	}
}

func (c *healthCheck) set(result string, isSilent bool, changed chan<- struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	checked := c.checked || !c.isPatient || result == record.Healthy
	hasWorked := c.isSlow || c.result == record.Healthy
	c.isSlow = isSilent && hasWorked
	if c.result != result || c.checked != checked {
		c.result = result
		c.checked = checked
		wait.Notify(changed)
	}
}

// checkHealth runs the health check of a unit once. The error is the reason why the
// unit is not healthy.
func checkHealth(ctx context.Context, u record.Unit, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	check := requestURL
	if !isURL(u.Options.HealthCheck) {
		check = runCommand
	}
	err := check(ctx, u)
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("health check timed out after %v", timeout)
	}
	return err
}

func isURL(check string) bool {
	return strings.HasPrefix(check, "http://") || strings.HasPrefix(check, "https://")
}

// inSlice makes a shell command run in a slice of systemd, unless that is "". The command is the input of its shell,
// because some versions of systemd-run replace the variables in an argument.
func inSlice(slice, command string) string {
	if slice == "" {
		return command
	}
	const script = "exec systemd-run --quiet --collect --scope --slice=%s /bin/sh <<'END OF CHECK'\n{\n%s\n} </dev/null\nEND OF CHECK\n"
	return fmt.Sprintf(script, slice, command)
}

// checkClient sends each request over a new connection, so that a check fails if the unit stops
// accepting connections. It does not verify certificates: they are seldom valid for 127.0.0.1.
var checkClient = &http.Client{
	Transport:     &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}},
	CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
}

func requestURL(ctx context.Context, u record.Unit) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.Options.HealthCheck, nil)
	if err != nil {
		return err
	}
	resp, err := checkClient.Do(req)
	if err != nil {
		if reason, ok := errors.AsType[syscall.Errno](err); ok {
			err = reason // without the local port, which is different each time
		}
		return fmt.Errorf("health check failed: %w", err)
	}
	defer resp.Body.Close()
	if resp.StatusCode < 200 || resp.StatusCode > 299 {
		return fmt.Errorf("health check failed: status %s", resp.Status)
	}
	return nil
}

// runCommand runs the command in a process group of its own, so that it can also
// kill the children of the shell.
func runCommand(ctx context.Context, u record.Unit) error {
	cmd := command.New(ctx, "/bin/sh", "-c", u.Options.HealthCheck)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")}
	for i, port := range u.Ports {
		cmd.Env = append(cmd.Env, fmt.Sprintf("PORT%d=%d", i, port))
	}
	var output tail
	cmd.Stdout, cmd.Stderr = &output, &output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second // for children that have left the group and keep the output open
	err := cmd.Run()
	if err == nil {
		return nil
	}
	lines := strings.Split(strings.TrimSpace(string(output)), "\n")
	return errors.New(strings.TrimSuffix(fmt.Sprintf("health check failed: %v: %s", err, lines[len(lines)-1]), ": "))
}

// tail keeps the last bytes of an output.
type tail []byte

func (t *tail) Write(p []byte) (int, error) {
	*t = append(*t, p...)
	*t = (*t)[max(0, len(*t)-256):]
	return len(p), nil
}
