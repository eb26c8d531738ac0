package ingress

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/sites/hostcert"
)

// Proxy configures the HAProxy of one machine. It does not start or stop HAProxy. After each change, Run
//
//  1. drops the invalid names, addresses and certificates, and the public ports that are in use,
//  2. writes a candidate of the configuration, and tests it with haproxy -c,
//  3. renames the candidate, so that HAProxy only ever finds a tested file,
//  4. asks the worker which configuration it has, and reloads if that is another one.
//
// Step 4 also repeats without a change, because HAProxy may start at any time. A hold begins before these steps,
// and ends after them.
type Proxy struct {
	door

	cfg     ProxyConfig // immutable
	master  *master
	selinux string // the mount point of selinuxfs
	changed chan struct{}
	holds   holds // owned by Run

	mu     sync.Mutex
	routes *Routes     // guarded by mu; nil before the first Set; the value is immutable
	status ProxyStatus // guarded by mu
}

type door = friend.Door[plumbing]

// plumbing has the methods that only package node calls.
type plumbing struct{ *Proxy }

// ProxyConfig configures a [Proxy].
type ProxyConfig struct {
	// Dir is an absolute path for the configuration, the keys and the sockets. It should be below /run,
	// and must outlive this process. It has at most 70 letters, digits and characters of "/._-".
	Dir string
	// Program is HAProxy. Default: haproxy from PATH, or else from /usr/sbin.
	Program string
	// Address is the address to listen on. Default: all addresses, of IPv4 and IPv6.
	Address netip.Addr
	// HTTPPort and HTTPSPort are the ports to listen on. Default: 10080 and 10443. Redirects assume
	// that clients reach HTTPSPort as port 443.
	HTTPPort, HTTPSPort uint16
	// User is the user and the group of the workers. Default: haproxy if this process runs as root;
	// otherwise the workers keep the user of HAProxy.
	User string
	// HoldTime is the longest wait of a request for a Site with Hold. HoldRequests is the number of requests that
	// can wait for it. A request beyond these limits gets the status 503. Default: one minute, 1000.
	HoldTime     time.Duration
	HoldRequests int
	// Logger receives reloads and problems. Default: no log.
	Logger *slog.Logger
}

// ProxyStatus is the state of a [Proxy].
type ProxyStatus struct {
	// Running is true if HAProxy has a worker that answers. The worker may have an older configuration.
	Running bool `json:"running"`
	// Current is true if the worker serves the routes of the last Set, without their invalid parts.
	Current bool `json:"current"`
	// Problem concerns all sites: HAProxy is not installed, is not running, hangs, has refused the
	// configuration, or has failed to reload; or SELinux is in its way.
	Problem string `json:"problem,omitempty"`
	// Sites has a text for each name with a bad name, backend or certificate.
	Sites map[string]string `json:"sites,omitempty"`
	// Unreachable has the sorted names of the sites that have backends, but none that passes the check of
	// HAProxy. A name is followed by the path of the site. It is empty if Running is false.
	Unreachable []string `json:"unreachable,omitempty"`
	// Public has the addresses of the public ports on which the worker listens. It is empty if Current is false.
	Public []netip.AddrPort `json:"public,omitempty"`
	// Taken has the addresses of the public ports that another program has.
	Taken []netip.AddrPort `json:"taken,omitempty"`
	// Held has the sites whose new requests wait, each with the number of its requests that are still open at a
	// backend. WebSockets and server-sent events do not count, nor do downloads and long polls after a moment. A name is followed by the path of the site.
	// It is empty if HAProxy is built without Lua.
	Held map[string]int `json:"held,omitempty"`
}

// The names in ProxyConfig.Dir.
const (
	configFile    = "haproxy.cfg"
	candidateFile = "candidate.cfg"
	masterSocket  = "master.sock"
	workerSocket  = "worker.sock"
	readyFile     = "ready.map"
	holdFile      = "hold.map"
	certDirPrefix = "certs-"
	chrootDir     = "chroot"

	selfSignedFile = "self-signed.pem" // in a directory of certificates
	listFile       = "crt-list"        // in a directory of certificates
	sitesFile      = "sites.map"       // in a directory of certificates
	behindFile     = "behind.acl"      // in a directory of certificates
	scriptFile     = "hold.lua"        // in a directory of certificates
	relaySocket    = "relay.sock"      // in chrootDir
)

const (
	pollInterval = 5 * time.Second
	checkTimeout = time.Minute
)

// NewProxy returns a proxy. It changes nothing before the first Set, so an HAProxy from an earlier process
// keeps its routes.
func NewProxy(cfg ProxyConfig) *Proxy {
	cfg.HTTPPort, cfg.HTTPSPort = cmp.Or(cfg.HTTPPort, 10080), cmp.Or(cfg.HTTPSPort, 10443)
	cfg.HoldTime = cmp.Or(cfg.HoldTime, time.Minute)
	cfg.HoldRequests = cmp.Or(cfg.HoldRequests, 1000)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.User == "" && os.Geteuid() == 0 {
		cfg.User = "haproxy"
	}
	p := &Proxy{cfg: cfg, master: newMaster(cfg.Dir), selinux: "/sys/fs/selinux", changed: make(chan struct{}, 1)}
	p.door = friend.NewDoor(plumbing{p})
	return p
}

// Command returns the command line of HAProxy, for a service with Type=notify. It fails until a [Proxy]
// has written the first configuration, so the service needs Restart=always. SIGUSR1 stops HAProxy after
// the open requests, and SIGTERM at once.
func Command(cfg ProxyConfig) []string {
	return []string{cfg.program(), "-Ws", "-f", filepath.Join(cfg.Dir, configFile), "-S", filepath.Join(cfg.Dir, masterSocket) + ",mode,600"}
}

// Set replaces the routes. It copies them and never blocks.
func (p *Proxy) Set(r Routes) {
	r = r.clone()
	p.mu.Lock()
	defer p.mu.Unlock()
	if !reflect.DeepEqual(p.routes, &r) {
		p.routes, p.status.Current = &r, false
		wait.Notify(p.changed)
	}
}

// Status returns the result of the last iteration of Run.
func (p *Proxy) Status() ProxyStatus {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.status
	s.Sites, s.Unreachable = maps.Clone(s.Sites), slices.Clone(s.Unreachable)
	s.Taken = slices.Clone(s.Taken)
	s.Held = maps.Clone(s.Held)
	s.Public = slices.Clone(s.Public)
	if !s.Current {
		s.Public = nil
	}
	return s
}

// Run keeps HAProxy in line with the routes until ctx ends, and then returns nil. It fails only for an
// invalid ProxyConfig. It retries all other failures, and Status reports them.
func (p *Proxy) Run(ctx context.Context) error {
	if err := p.cfg.check(); err != nil {
		return err
	}
	p.inheritHolds()
	var last installation
	for {
		routes, needsReload, err := p.nextRoutes(ctx, last)
		if err != nil {
			return nil // ctx has ended
		}
		if routes != nil {
			p.beginHolds(ctx, routes)
		}
		last.routes = routes
		if needsReload {
			last = p.install(ctx, routes)
		}
		status := p.activate(ctx, last)
		if routes != nil {
			p.settleHolds(ctx, last, &status)
		}
		if ctx.Err() != nil {
			return nil
		}
		p.setStatus(status, routes)

		interval := pollInterval
		switch {
		case status.awaitsRequests():
			interval = holdInterval
		case last.text != nil && !status.Running: // HAProxy is probably starting
			interval = time.Second
		case len(status.Unreachable) > 0: // the next check may find a server that has just started
			interval = time.Second
		}
		select {
		case <-ctx.Done():
			return nil
		case <-p.changed:
		case <-wait.Beat(interval):
		}
	}
}

// nextRoutes returns the routes for a turn of Run. If they need a reload, it reads them after the pause between reloads:
// earlier ones could lack a backend that has returned. Holds do not wait for that pause, because visitors would.
func (p *Proxy) nextRoutes(ctx context.Context, last installation) (routes *Routes, needsReload bool, err error) {
	routes = p.latestRoutes()
	if routes == nil || p.isGoodFor(last, routes) {
		return routes, false, ctx.Err()
	}
	err = p.master.whenReloadable(ctx, func() error {
		routes = p.latestRoutes()
		return nil
	})
	return routes, !p.isGoodFor(last, routes), err
}

func (p *Proxy) latestRoutes() *Routes {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.routes
}

// Drain ends the connections that are open now, without losing a request. It reloads HAProxy and waits for
// the old workers to exit. HAProxy still accepts new connections, so direct them elsewhere first. An idle
// connection delays Drain by up to 20 seconds. A WebSocket, or an idle connection with Routes.Behind, can delay it
// until ctx ends. If HAProxy is not running, Drain returns nil. It does not need Run.
func (p *Proxy) Drain(ctx context.Context) error {
	err := p.master.drain(ctx)
	switch {
	case err == nil || errors.Is(err, errNotRunning):
		return nil
	case ctx.Err() != nil && !errors.Is(err, ctx.Err()):
		return fmt.Errorf("drain HAProxy: %w: %w", err, ctx.Err())
	}
	return fmt.Errorf("drain HAProxy: %w", err)
}

// installation is the result of an attempt to write the configuration for some routes.
type installation struct {
	routes *Routes
	text   []byte // nil if the attempt has failed
	hasLua bool
	ports  publicPorts
	sites  siteProblems
	err    error
}

// isGoodFor reports whether the last installation can serve the routes without a reload.
func (p *Proxy) isGoodFor(last installation, routes *Routes) bool {
	installed := p.installedText()
	isIntact := last.err == nil && bytes.Equal(last.text, installed)
	if !isIntact || !routes.differOnlyInHolds(last.routes) {
		return false
	}
	return slices.Equal(findPublicPorts(p.cfg, *routes, installed).free, last.ports.free)
}

// install does the steps 1 to 3. If it fails, the last good configuration stays.
func (p *Proxy) install(ctx context.Context, routes *Routes) installation {
	defer p.removeUnused()
	old := p.installedText()
	ports := findPublicPorts(p.cfg, *routes, old)
	previous := func(file string) []byte {
		dir := setting(old, "crt-base")
		if dir == "" {
			return nil
		}
		bundle, _ := os.ReadFile(filepath.Join(dir, file)) // nil if there is none
		return bundle
	}
	previousCert := func(name string) []byte { return previous(certFile(name)) }

	c, problems := newConfig(p.cfg, *routes, ports.free, previousCert)
	in := installation{routes: routes, ports: ports, sites: problems, err: routes.checkSettings()}
	if in.err != nil {
		return in
	}
	c.HasLua = hasLua(ctx, p.cfg.program())
	in.hasLua = c.HasLua
	c.selfSigned = previous(selfSignedFile)
	if c.selfSigned == nil {
		if c.selfSigned, in.err = selfSigned(); in.err != nil {
			return in
		}
	}

	in.err = p.test(ctx, c)
	if errors.Is(in.err, errRefused) {
		// OpenSSL refuses some certificates that Go accepts, such as those with a short key. If HAProxy
		// accepts the rest, test each new certificate alone.
		single := c
		single.certs = nil
		if in.err = p.test(ctx, single); in.err != nil {
			return in
		}
		for name, bundle := range c.certs {
			if bytes.Equal(bundle, previousCert(name)) {
				continue
			}
			single.certs = map[string][]byte{name: bundle}
			if err := p.test(ctx, single); errors.Is(err, errRefused) {
				in.sites.add(name, fmt.Errorf("bad certificate: its key or signature may be too weak: %w", err))
				c.setCert(name, previousCert(name))
			}
		}
		in.err = p.test(ctx, c)
	}
	if in.err == nil {
		in.err = os.Rename(filepath.Join(p.cfg.Dir, candidateFile), filepath.Join(p.cfg.Dir, configFile))
	}
	if in.err == nil {
		in.text = c.text()
	}
	return in
}

var errRefused = errors.New("HAProxy has refused the configuration")

// test writes a configuration as the candidate, and lets HAProxy check it.
func (p *Proxy) test(ctx context.Context, c config) error {
	program, err := exec.LookPath(p.cfg.program())
	if err != nil {
		return fmt.Errorf("HAProxy is not installed: install the package haproxy (%w)", err)
	}
	certDir, files := c.files()
	candidate, chroot := filepath.Join(p.cfg.Dir, candidateFile), filepath.Join(p.cfg.Dir, chrootDir)
	// The workers must reach the relay socket, whatever the umask is.
	err = cmp.Or(os.MkdirAll(certDir, 0o700), os.MkdirAll(chroot, 0o711), os.Chmod(chroot, 0o711), writePrivate(candidate, c.text()))
	for name, content := range files {
		err = cmp.Or(err, writePrivate(filepath.Join(certDir, name), content))
	}
	if err = cmp.Or(err, p.ensureReadyFile(ctx), p.ensureHoldFile()); err != nil {
		return fmt.Errorf("write the configuration of HAProxy: %w", err)
	}
	if p.selinuxValue(connectAny) != "" { // also if it is permissive, which can end at any time
		_, err = command.Output(ctx, checkTimeout, "chcon", "-R", "system_u:object_r:haproxy_var_lib_t:s0", p.cfg.Dir)
		if err != nil && p.selinuxValue("enforce") == "1" {
			return fmt.Errorf("label the files of HAProxy for SELinux: %w", err)
		}
	}
	_, err = command.Output(ctx, checkTimeout, program, "-c", "-f", candidate)
	if _, exited := errors.AsType[*exec.ExitError](err); exited {
		// HAProxy 2.4 lacks a keyword. It would also close its ports in a reload, and lose connections.
		version, _ := command.Output(ctx, checkTimeout, program, "-v") // without it, the alert must do
		if old := regexp.MustCompile(`^HA-?Proxy version (1\.\d+|2\.[0-5])\b`).FindSubmatch(version); old != nil {
			return fmt.Errorf("HAProxy %s is too old: install version 2.6 or later", old[1])
		}
		return fmt.Errorf("%w: %s", errRefused, firstAlert(err.Error()))
	}
	if err != nil {
		return fmt.Errorf("test the configuration of HAProxy: %w", err)
	}
	return nil
}

// activate does step 4.
func (p *Proxy) activate(ctx context.Context, in installation) ProxyStatus {
	running, err := p.master.worker(ctx, hangTimeout)
	status := ProxyStatus{Running: err == nil, Sites: in.sites, Public: in.ports.free, Taken: in.ports.taken}
	if want := setting(in.text, "description"); err == nil && in.text != nil && running.description != want {
		if err = p.master.reload(ctx); err == nil {
			running, err = p.master.worker(ctx, socketTimeout)
		}
		if err == nil && running.description != want {
			err = fmt.Errorf("%w: it does not read %s", errReload, filepath.Join(p.cfg.Dir, configFile))
		}
		if err == nil {
			p.cfg.Logger.Info("reloaded HAProxy", "sites", len(in.routes.Sites))
		}
	}
	if err = cmp.Or(in.err, err); err != nil && in.routes != nil {
		status.Problem = err.Error()
	}
	if in.text != nil && p.selinuxValue("enforce") == "1" && p.selinuxValue(connectAny) == "0" {
		status.Problem = "SELinux keeps HAProxy from its ports; run: setsebool -P haproxy_connect_any on"
	}
	status.Unreachable = running.unreachable(p.Status().Unreachable)
	status.Current = err == nil && in.text != nil
	return status
}

// connectAny exists if the policy of SELinux confines HAProxy, as on Fedora and RHEL.
const connectAny = "booleans/haproxy_connect_any"

// selinuxValue returns "0" or "1" for a file of selinuxfs, or "" if there is no such file.
func (p *Proxy) selinuxValue(name string) string {
	text, _ := os.ReadFile(filepath.Join(p.selinux, name))
	return string(text[:min(len(text), 1)]) // the pending value of a boolean follows
}

// setStatus stores the status for some routes, and logs the new problems.
func (p *Proxy) setStatus(status ProxyStatus, routes *Routes) {
	p.mu.Lock()
	old := p.status
	status.Current = status.Current && routes == p.routes
	p.status = status
	p.mu.Unlock()
	if status.Problem != "" && status.Problem != old.Problem {
		p.cfg.Logger.Warn("the HTTPS proxy has a problem", "error", status.Problem)
	}
	for name, problem := range status.Sites {
		if problem != old.Sites[name] {
			p.cfg.Logger.Warn("a site has a problem", "host", name, "error", problem)
		}
	}
}

// installedText returns the configuration file, or nil if it is not readable.
func (p *Proxy) installedText() []byte {
	text, _ := os.ReadFile(filepath.Join(p.cfg.Dir, configFile))
	return text
}

// removeUnused removes the keys that the configuration file does not refer to. Workers have theirs in
// memory. The next change retries a removal that fails.
func (p *Proxy) removeUnused() {
	used := setting(p.installedText(), "crt-base")
	dirs, _ := filepath.Glob(filepath.Join(p.cfg.Dir, certDirPrefix+"*")) // the pattern is valid
	for _, dir := range dirs {
		if dir == used {
			continue
		}
		if err := os.RemoveAll(dir); err != nil {
			p.cfg.Logger.Warn("failed to remove old certificates", "error", err)
		}
	}
}

func (c ProxyConfig) check() error {
	switch {
	case !filepath.IsAbs(c.Dir) || len(c.Dir) > 70 || !consistsOf(c.Dir, alphanumeric+"/._-"): // the path of a socket is short
		return fmt.Errorf("directory %q of the proxy: use an absolute path of up to 70 letters, digits and /._-", c.Dir)
	case !consistsOf(c.User, alphanumeric+"._-"):
		return fmt.Errorf("user %q of the proxy: use letters, digits and ._-", c.User)
	case c.Address.Zone() != "":
		return fmt.Errorf("address %q of the proxy: a zone is not supported", c.Address)
	case c.HoldTime < time.Millisecond || c.HoldRequests < 1:
		return fmt.Errorf("the proxy cannot hold %d requests for %v: use positive limits", c.HoldRequests, c.HoldTime)
	case c.HTTPPort == c.HTTPSPort:
		return fmt.Errorf("port %d of the proxy cannot serve both HTTP and HTTPS", c.HTTPPort)
	}
	return nil
}

func (c ProxyConfig) program() string {
	if c.Program != "" {
		return c.Program
	}
	if path, err := exec.LookPath("haproxy"); err == nil {
		return path
	}
	return "/usr/sbin/haproxy"
}

func (c ProxyConfig) addresses() []netip.Addr {
	if c.Address.IsValid() {
		return []netip.Addr{c.Address.Unmap()}
	}
	if _, err := os.Stat("/proc/net/if_inet6"); err != nil { // the kernel has no IPv6
		return []netip.Addr{netip.IPv4Unspecified()}
	}
	return []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()}
}

// firstAlert returns the first error in the output of HAProxy, without the process ID before it.
func firstAlert(output string) string {
	_, alert, found := strings.Cut(output, "[ALERT]")
	if found {
		_, alert, found = strings.Cut(alert, ") : ")
	}
	if !found {
		return hostcert.OneLine(output)
	}
	alert, _, _ = strings.Cut(alert, "\n[")
	return hostcert.OneLine(alert)
}

func writePrivate(path string, content []byte) error {
	return atomicfile.Write(path, bytes.NewReader(content), atomicfile.Options{Mode: 0o600})
}
