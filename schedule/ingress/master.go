package ingress

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/sites/hostcert"
)

// master is a client of the socket of HAProxy's master process.
type master struct {
	dir   string
	meter *meter
	// lock is a mutex that a context can interrupt. A reload closes all connections to the socket, so no
	// question may overlap with it.
	lock       chan struct{}
	lastReload time.Time // guarded by lock
}

const (
	reloadInterval = time.Second
	reloadTimeout  = time.Minute
	socketTimeout  = 20 * time.Second
	hangTimeout    = 5 * time.Second // for a worker that has nothing to load
)

var (
	errNotRunning = errors.New("HAProxy is not running")
	errReload     = errors.New("HAProxy has failed to reload")
)

func newMaster(dir string) *master {
	return &master{dir: dir, meter: newMeter(dir), lock: make(chan struct{}, 1)}
}

// worker is the state of the current worker.
type worker struct {
	description string // from its configuration
	// up has each site with backends: true if one is up. unchecked has the sites with a backend that waits
	// for its first check. HAProxy uses such a backend, but up does not count it.
	up, unchecked map[string]bool
}

// worker asks the current worker for its state. The timeout starts after the reloads of this process.
func (m *master) worker(ctx context.Context, timeout time.Duration) (w worker, err error) {
	var answer []byte
	err = m.locked(ctx, func() error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		answer, err = m.query(ctx, "@1 show info; @1 show servers state")
		return err
	})
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return w, fmt.Errorf("HAProxy hangs: it has not answered for %v", timeout)
	case err != nil:
		return w, err
	case setting(answer, "Pid:") == "":
		return w, fmt.Errorf("HAProxy has no worker that answers: %q", hostcert.OneLine(string(answer)))
	}
	w = worker{setting(answer, "description:"), map[string]bool{}, map[string]bool{}}
	for line := range strings.Lines(string(answer)) {
		const backend, server, state, lastCheck = 1, 3, 5, 10 // columns of "show servers state"
		f := strings.Fields(line)
		if len(f) <= lastCheck || f[server] == "relay" || strings.HasPrefix(f[server], "unchecked:") {
			continue
		}
		isChecking := strings.HasPrefix(f[backend], backendPrefix) // the other sections follow this one
		if site, ok := siteOfBackend(f[backend]); ok && isChecking {
			running, checked := f[state] == "2", f[lastCheck] != "1"
			w.up[site] = w.up[site] || running && checked
			w.unchecked[site] = w.unchecked[site] || !checked
		}
	}
	return w, nil
}

// unreachable returns the sites whose backends are all down. A reload forgets the checks, so a site keeps
// its last result until the new ones are done.
func (w worker) unreachable(last []string) (sites []string) {
	for site, up := range w.up {
		if !up && (!w.unchecked[site] || slices.Contains(last, site)) {
			sites = append(sites, site)
		}
	}
	slices.Sort(sites)
	return sites
}

// reload returns when a new worker has replaced the current one. Only HAProxy 2.7 and later answer the
// command with a result, so reload watches the list of processes.
func (m *master) reload(ctx context.Context) error {
	return m.whenReloadable(ctx, func() (err error) {
		defer func() { m.lastReload = time.Now() }()
		afterReload := m.meter.beforeReload(ctx)
		defer func() { afterReload(err == nil) }()
		ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
		defer cancel()
		before, err := m.processes(ctx)
		if err != nil {
			return err
		}
		answer, _ := m.ask(ctx, "reload") // the master may reset the connection, also after a success
		var after processes
		err = wait.Until(ctx, func() (err error) {
			if after, err = m.processes(ctx); err == nil && after.master == before.master && after.reloads == before.reloads {
				return errors.New("timeout")
			}
			return err
		})
		switch {
		case err != nil:
			return fmt.Errorf("%w: %v", errReload, err)
		case after.worker == "" || after.worker == before.worker:
			return fmt.Errorf("%w: %s", errReload, cmp.Or(firstAlert(string(answer)), "its log has the reason"))
		}
		return nil
	})
}

// whenReloadable is like locked, but first waits until the last reload is reloadInterval ago.
func (m *master) whenReloadable(ctx context.Context, f func() error) error {
	return m.locked(ctx, func() error {
		if err := wait.Sleep(ctx, time.Until(m.lastReload.Add(reloadInterval))); err != nil {
			return err
		}
		return f()
	})
}

// drain reloads, and waits for all workers from before that.
func (m *master) drain(ctx context.Context) error {
	list := func() (p processes, err error) {
		err = m.locked(ctx, func() error { p, err = m.processes(ctx); return err })
		return p, err
	}
	if err := m.reload(ctx); err != nil {
		return err
	}
	first, err := list()
	if err != nil {
		return err
	}
	return wait.Until(ctx, func() error {
		now, err := list()
		switch {
		case errors.Is(err, errNotRunning):
			return nil
		case err == nil && slices.ContainsFunc(now.old, func(pid string) bool { return slices.Contains(first.old, pid) }):
			return errors.New("connections are still open")
		}
		return err
	})
}

// processes holds process IDs, and the master's count of reloads, which includes the failed ones.
type processes struct {
	master, reloads, worker string
	old                     []string
}

// processes parses a table of this form:
//
//	#<PID>  <type>  <reloads>      <uptime>     <version>
//	1162    master  5 [failed: 0]  0d00h02m07s  2.6.12
//	# workers
//	1271    worker  0              0d00h00m00s  2.6.12
//	# old workers
//	1233    worker  3              0d00h00m43s  2.6.12
func (m *master) processes(ctx context.Context) (processes, error) {
	var p processes
	table, err := m.query(ctx, "show proc")
	if err != nil {
		return p, err
	}
	old := false
	for line := range strings.Lines(string(table)) {
		switch f := strings.Fields(line); {
		case strings.HasPrefix(line, "#"):
			old = strings.HasPrefix(line, "# old workers")
		case len(f) < 3:
		case f[1] == "master":
			p.master, p.reloads = f[0], f[2]
		case f[1] == "worker" && old:
			p.old = append(p.old, f[0])
		case f[1] == "worker":
			p.worker = f[0]
		}
	}
	if p.master == "" {
		return p, fmt.Errorf("HAProxy has not listed its processes: %q", hostcert.OneLine(string(table)))
	}
	return p, nil
}

// query is like ask, for a command that is safe to repeat. It retries while the master starts or reloads.
func (m *master) query(ctx context.Context, command string) (answer []byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, socketTimeout)
	defer cancel()
	last := wait.Until(ctx, func() error {
		if answer, err = m.ask(ctx, command); errors.Is(err, errNotRunning) {
			return nil
		}
		return err
	})
	return answer, cmp.Or(last, err)
}

// ask sends one command, and returns the answer.
func (m *master) ask(ctx context.Context, command string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, socketTimeout)
	defer cancel()
	conn, err := m.dial(ctx)
	if errors.Is(err, errNotRunning) {
		return nil, err
	}
	var answer []byte
	if err == nil {
		defer conn.Close()
		defer context.AfterFunc(ctx, func() { conn.Close() })()
		if _, err = io.WriteString(conn, command+"; quit\n"); err == nil {
			answer, err = io.ReadAll(io.LimitReader(conn, 16<<20))
		}
	}
	if err == nil && len(answer) == 0 {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return answer, fmt.Errorf("HAProxy has not answered %q: %w", command, cmp.Or(ctx.Err(), err))
	}
	return answer, nil
}

// dial connects to the master. Its socket is closed during a reload, but the workers keep the relay socket
// open. So HAProxy is not running only if both are closed.
func (m *master) dial(ctx context.Context) (net.Conn, error) {
	var dialer net.Dialer
	closed := func(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED) }
	conn, err := dialer.DialContext(ctx, "unix", filepath.Join(m.dir, masterSocket))
	if closed(err) {
		if relay, err := dialer.DialContext(ctx, "unix", filepath.Join(m.dir, chrootDir, relaySocket)); err == nil {
			relay.Close()
		} else if closed(err) {
			return nil, errNotRunning
		}
	}
	return conn, err
}

func (m *master) locked(ctx context.Context, f func() error) error {
	select {
	case m.lock <- struct{}{}:
		defer func() { <-m.lock }()
		return f()
	case <-ctx.Done():
		return ctx.Err()
	}
}
