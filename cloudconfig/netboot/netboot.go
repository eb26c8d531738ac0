//go:build linux

package netboot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/host/oschannel"
	"github.com/strakeproject/strake/internal/net/sockets"
)

const (
	// maxBoots ends the boot loop of a machine whose live system does not start.
	maxBoots       = 3
	clusterTimeout = 20 * time.Second
	maxReport      = 4 << 10
)

// Config describes a [Server].
type Config struct {
	// Machines are the machines to install, see [ReadList].
	Machines []Machine
	// Addr is the IPv4 address and the port at which the machines reach the handler. Required.
	Addr netip.AddrPort
	// Dir has a file for each machine that is done. Delete the file to install the machine again. Required.
	Dir string

	// Server is the URL or the folder that has the channels. Default: SERVER of update.conf.
	Server string
	// Channel is the channel to install from, and to follow afterwards. Default: GROUP of update.conf, or stable.
	Channel string
	// Version is the version to install. Default: the running one if the channel has it, or else the newest.
	Version string
	// Keyring is the file with the public key that signs the channel. Default: the keyring of the image.
	Keyring string
	// Root is the folder below which update.conf and the running version are read. Default: "/".
	Root string
	// KernelArgs are further kernel parameters of the live system.
	KernelArgs string

	// Invite returns the address of a machine of the cluster and a new join token. Default: join no cluster.
	Invite func(ctx context.Context) (address, token string, err error)
	// IsMember reports whether the cluster has a machine with the name. Optional.
	IsMember func(ctx context.Context, name string) (bool, error)

	// Dnsmasq is the work of the dnsmasq that Serve runs. Default: none.
	Dnsmasq Dnsmasq
	// Timeout is the time to install, and again to join, after which Serve logs an error. Default: 30 minutes.
	Timeout time.Duration
	// Logger gets each step and failure of a machine. Default: no log.
	Logger *slog.Logger
}

// Server is the HTTP handler for iPXE and for the live system. Its paths begin with /netboot/v1/.
type Server struct {
	// These fields are immutable after Open.
	cfg          Config
	log          *slog.Logger
	mux          *http.ServeMux
	machines     map[string]*machine // by id
	channel      oschannel.Channel
	updateServer string // the server for installed machines; empty if they cannot reach ours
	running      string // the version of this machine; empty if it is not the image
	dnsmasq      string // the configuration of dnsmasq

	mu sync.Mutex
}

type machine struct {
	Machine
	id  string // the MAC address with dashes
	log *slog.Logger

	// These fields are guarded by Server.mu.
	boots    int       // boots of the live system since its last report
	reportBy time.Time // zero unless the live system runs
	joinBy   time.Time // zero unless the machine is installed, and has not joined yet
}

// Open checks the configuration and the channel, and creates Config.Dir. The Server needs no Close.
func Open(ctx context.Context, cfg Config) (*Server, error) {
	cfg.Root, cfg.Timeout = cmp.Or(cfg.Root, "/"), cmp.Or(cfg.Timeout, 30*time.Minute)
	s := &Server{cfg: cfg, log: cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)), mux: http.NewServeMux(), machines: map[string]*machine{}}
	err := errors.Join(checkAddr(cfg.Addr), checkKernelArgs(cfg.KernelArgs), s.addMachines(), s.selectChannel())
	if cfg.Dir == "" {
		err = errors.Join(err, errors.New("netboot: Config.Dir is required"))
	}
	if cfg.Version != "" {
		err = errors.Join(err, oschannel.CheckVersion(cfg.Version))
	}
	if err == nil && cfg.Dnsmasq != "" {
		s.dnsmasq, err = cfg.Dnsmasq.Config(cfg.Addr)
	}
	if err == nil && oschannel.IsImage(cfg.Root) {
		s.running, _, err = oschannel.Running(cfg.Root)
	}
	if err != nil {
		return nil, err
	}
	version, _, err := s.selectVersion(ctx)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, err
	}
	for _, listed := range cfg.Machines {
		m := s.machines[macID(listed.MAC)]
		reason, err := s.reasonToSkip(ctx, m)
		switch {
		case err != nil: // each request of the machine checks again
			m.log.Warn("cannot tell yet whether to install the machine", "err", err)
		case reason != "":
			m.log.Info("skipping the machine", "reason", reason)
		default:
			m.log.Info("waiting for the machine", "disk", m.Disk, "channel", s.cfg.Channel, "version", version)
		}
	}
	s.mux.HandleFunc("GET /netboot/v1/boot.ipxe", s.serveEntry)
	s.mux.HandleFunc("GET /netboot/v1/machines/{mac}/boot.ipxe", s.serveScript)
	s.mux.HandleFunc("GET /netboot/v1/machines/{mac}/live/{version}", s.forMachine(s.serveLiveConfig))
	s.mux.HandleFunc("POST /netboot/v1/machines/{mac}/user-data", s.forMachine(s.serveDiskConfig))
	s.mux.HandleFunc("POST /netboot/v1/machines/{mac}/result/{result}", s.forMachine(s.serveResult))
	s.mux.HandleFunc("GET /netboot/v1/release/{file}", s.serveRelease)
	return s, nil
}

func (s *Server) addMachines() error {
	for i, listed := range s.cfg.Machines {
		if err := listed.check(s.cfg.Machines[:i]); err != nil {
			return fmt.Errorf("machine %d: %w", i+1, err)
		}
		m := &machine{Machine: listed, id: macID(listed.MAC), log: s.log.With("machine", listed.Name, "mac", listed.MAC.String())}
		own, err := m.config()
		if err != nil {
			return err
		}
		if s.cfg.Invite != nil && (own.Strake.Up || len(own.Strake.Join) > 0) {
			return fmt.Errorf("%s has a section strake, but %s gets its join from this server: remove the section, or turn joining off", m.source(), m.Name)
		}
		if len(m.UserData) == 0 {
			m.log.Warn("no cloud-config: the machine gets no SSH key")
		}
		s.machines[m.id] = m
	}
	return nil
}

// ServeHTTP implements [http.Handler].
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) { s.mux.ServeHTTP(w, r) }

// Serve serves the handler on l, runs dnsmasq, and logs the machines that join or stay silent. It returns nil
// when ctx ends, and an error if dnsmasq ends.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return sockets.ServeHTTP(ctx, l, s) })
	if s.cfg.Dnsmasq != "" {
		group.Go(func() error { return s.runDnsmasq(ctx) })
	}
	s.log.Info("serving network boot", "script", baseURL(s.cfg.Addr)+"/boot.ipxe")
	for tick := time.Tick(min(max(s.cfg.Timeout/10, time.Millisecond), 5*time.Second)); ; {
		select {
		case <-ctx.Done():
			return group.Wait()
		case <-tick:
			for _, m := range s.machines {
				s.checkProgress(ctx, m)
			}
		}
	}
}

// checkProgress logs a join, and a report or a join that is overdue.
func (s *Server) checkProgress(ctx context.Context, m *machine) {
	s.mu.Lock()
	if !m.reportBy.IsZero() && time.Now().After(m.reportBy) {
		m.reportBy = time.Time{}
		m.log.Error("timeout: the machine has reported no result; see its console, and reboot it to try again")
	}
	joinBy := m.joinBy
	s.mu.Unlock()
	if joinBy.IsZero() {
		return
	}
	switch joined, err := s.isMember(ctx, m); {
	case joined:
		m.log.Info("the machine has joined the cluster")
	case time.Now().After(joinBy):
		m.log.Error("timeout: the machine is installed, but has not joined; see its console", "err", cmp.Or(err, errors.New("not in the cluster")))
	default:
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	m.joinBy = time.Time{}
}

// serveEntry makes iPXE name its card, so DHCP needs only one URL for all machines.
func (s *Server) serveEntry(w http.ResponseWriter, r *http.Request) {
	s.send(w, r, fmt.Appendf(nil, "#!ipxe\nchain --replace --autofree %s/machines/${netX/mac:hexhyp}/boot.ipxe\n", baseURL(s.cfg.Addr)))
}

func (s *Server) serveScript(w http.ResponseWriter, r *http.Request) {
	// After the status 0, many firmwares open their menu instead of the next boot device.
	exit := func(text string) { s.send(w, r, []byte("#!ipxe\necho Strake: "+text+"\nexit 1\n")) }
	m := s.find(r)
	if m == nil {
		s.log.Info("not installing a machine that is not listed", "mac", fmt.Sprintf("%.17s", strings.ReplaceAll(r.PathValue("mac"), "-", ":")))
		exit("this machine is not listed.")
		return
	}
	reason, err := s.reasonToSkip(r.Context(), m)
	if reason != "" {
		m.log.Info("skipping the machine", "reason", reason)
		exit("this machine needs no installation.")
		return
	}
	var version, args string
	if err == nil {
		version, args, err = s.selectVersion(r.Context())
	}
	if err == nil {
		err = s.countBoot(m)
	}
	if err != nil {
		m.log.Error("cannot install the machine", "err", err)
		exit("cannot install this machine. See the log of the server.")
		return
	}
	m.log.Info("booting the live system", "version", version)
	files := s.releaseURL() + "/" + oschannel.Name(version, "")
	// Older versions of iPXE hand over the initrd only through the parameter initrd=.
	s.send(w, r, fmt.Appendf(nil, "#!ipxe\nimgfree\nkernel %s initrd=initrd cloud-config-url=%s/live/%s %s\ninitrd --name initrd %s\nboot\n",
		files+kernelFile, s.machineURL(m), version, args, files+initrdFile))
}

func (s *Server) countBoot(m *machine) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if m.boots >= maxBoots {
		return fmt.Errorf("it has booted %d times without a result: see its console, and restart this server to try again", m.boots)
	}
	if m.boots > 0 {
		m.log.Warn("the last boot has ended without a result")
	}
	m.boots++
	m.reportBy = time.Now().Add(s.cfg.Timeout)
	return nil
}

// reasonToSkip returns "" if the machine may be installed.
func (s *Server) reasonToSkip(ctx context.Context, m *machine) (string, error) {
	record, err := os.ReadFile(s.recordPath(m))
	if err == nil {
		return fmt.Sprintf("%s; to install it again, wipe its disk and delete %s", cmp.Or(strings.TrimSpace(string(record)), "done"), s.recordPath(m)), nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return "", err
	}
	member, err := s.isMember(ctx, m)
	if member {
		return "the cluster has a machine with this name", nil
	}
	return "", err
}

func (s *Server) isMember(ctx context.Context, m *machine) (bool, error) {
	if s.cfg.IsMember == nil {
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, clusterTimeout)
	defer cancel()
	member, err := s.cfg.IsMember(ctx, m.Name)
	if err != nil {
		return false, fmt.Errorf("cannot list the machines of the cluster: %w", err)
	}
	return member, nil
}

// refusal is an error that a retry cannot fix.
type refusal struct {
	status int
	error
}

// forMachine serves a request of the live system.
func (s *Server) forMachine(serve func(*http.Request, *machine) ([]byte, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		m := s.find(r)
		if m == nil {
			s.log.Warn("refused a machine that is not listed", "client", r.RemoteAddr)
			http.Error(w, "this machine is not listed", http.StatusNotFound)
			return
		}
		body, err := serve(r, m)
		if err == nil {
			s.send(w, r, body)
			return
		}
		m.log.Error("request failed", "client", r.RemoteAddr, "err", err)
		refused, _ := errors.AsType[refusal](err)
		http.Error(w, err.Error(), cmp.Or(refused.status, http.StatusServiceUnavailable))
	}
}

// serveLiveConfig also serves a machine that is done. Without a config, it would stay in the live system.
func (s *Server) serveLiveConfig(r *http.Request, m *machine) ([]byte, error) {
	version := r.PathValue("version")
	if err := oschannel.CheckVersion(version); err != nil {
		return nil, refusal{http.StatusBadRequest, err}
	}
	m.log.Info("the live system has started", "client", r.RemoteAddr)
	return s.liveConfig(m, version)
}

func (s *Server) serveDiskConfig(r *http.Request, m *machine) ([]byte, error) {
	reason, err := s.reasonToSkip(r.Context(), m)
	if err != nil {
		return nil, err
	}
	if reason != "" {
		return nil, refusal{http.StatusConflict, errors.New("no user-data: " + reason)}
	}
	var address, token string
	if s.cfg.Invite != nil {
		ctx, cancel := context.WithTimeout(r.Context(), clusterTimeout)
		defer cancel()
		if address, token, err = s.cfg.Invite(ctx); err != nil {
			return nil, fmt.Errorf("cannot make a join token: %w", err)
		}
	}
	m.log.Info("installing", "disk", m.Disk, "client", r.RemoteAddr)
	return s.diskConfig(m, address, token)
}

// serveResult takes the report of install.sh. The body is the end of its output.
func (s *Server) serveResult(r *http.Request, m *machine) ([]byte, error) {
	body, err := io.ReadAll(io.LimitReader(r.Body, maxReport))
	if err != nil {
		return nil, err
	}
	output := strings.TrimSpace(string(body))
	var joinBy time.Time
	switch r.PathValue("result") {
	case "installed":
		m.log.Info("the machine is installed, and reboots")
		err = s.record(m, "installed")
		if s.cfg.Invite != nil && s.cfg.IsMember != nil {
			joinBy = time.Now().Add(s.cfg.Timeout)
		}
	case "found":
		m.log.Info("the machine was installed before, and reboots unchanged")
		err = s.record(m, "found installed")
	case "occupied":
		m.log.Warn("the disk is not empty, and the machine reboots unchanged", "disk", m.Disk, "found", output, "record", s.recordPath(m))
		err = s.record(m, "disk not empty")
	case "failed":
		m.log.Error("the installation failed; reboot the machine to try again", "output", output)
	default:
		err = refusal{http.StatusNotFound, errors.New("unknown result")}
	}
	if err != nil {
		return nil, err // without a record, maxBoots still ends a loop
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	m.boots, m.reportBy, m.joinBy = 0, time.Time{}, joinBy
	return nil, nil
}

func (s *Server) record(m *machine, result string) error {
	text := fmt.Sprintf("%s at %s\n", result, time.Now().UTC().Format(time.RFC3339))
	// The user may have deleted all records, with their directory.
	return atomicfile.Write(s.recordPath(m), strings.NewReader(text), atomicfile.Options{Mode: 0o600, DirMode: 0o700, Sync: true})
}

// find returns the machine of a request, or nil.
func (s *Server) find(r *http.Request) *machine {
	mac, _ := net.ParseMAC(r.PathValue("mac")) // no machine has an empty address
	return s.machines[macID(mac)]
}

func (s *Server) send(w http.ResponseWriter, r *http.Request, body []byte) {
	w.Header().Set("Cache-Control", "no-store")
	if err := write(w, body); err != nil {
		s.log.Warn("failed to send a response", "client", r.RemoteAddr, "err", err)
	}
}

func (s *Server) recordPath(m *machine) string { return filepath.Join(s.cfg.Dir, m.id) }
func (s *Server) machineURL(m *machine) string { return baseURL(s.cfg.Addr) + "/machines/" + m.id }
func (s *Server) releaseURL() string           { return baseURL(s.cfg.Addr) + "/release" }

func baseURL(addr netip.AddrPort) string { return "http://" + addr.String() + "/netboot/v1" }
func macID(mac net.HardwareAddr) string  { return strings.ReplaceAll(mac.String(), ":", "-") }

func checkAddr(addr netip.AddrPort) error {
	if !addr.Addr().Is4() || addr.Addr().IsUnspecified() || addr.Port() == 0 {
		return fmt.Errorf("network boot needs an IPv4 address of this machine and a port, not %s", addr)
	}
	return nil
}
