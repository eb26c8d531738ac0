package raftserver

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/httppeer"
	"github.com/strakeproject/strake/raftstore/seglog"
)

// Config configures a member. Dir and StateMachine are required. A new member also needs URL, and Initial or Join.
type Config struct {
	// Dir is the data directory. If it has a member, Open restarts that member. Initial and Join then only
	// tell where the others may be.
	Dir string
	// URL is where the other members reach this one, such as "https://10.0.0.1:2380". The host and port of the first
	// one are the member's name. A restart may have a new URL. Default: the URL that the cluster knows.
	URL string
	// StateMachine is the state, such as one from [raftstore.InMemory]. The node closes it, also if Open fails.
	StateMachine raftstore.StateMachine

	// Initial has the URLs of all members of a new cluster, this one included. Give each the same list.
	// The others then refuse a founder that has lost its directory. A single founder has no such guard, and would found
	// a second cluster: when others have joined it, replace its Initial with Join.
	Initial []string
	// Join has the URLs of some members of a running cluster, which this member joins.
	Join []string

	// CertFile and KeyFile are this member's certificate and key in PEM, for use as a server and as a client. CAFile has the
	// authority of all members. Changed files count from the next connection on. Default: no TLS, and URLs with http.
	CertFile, KeyFile, CAFile string
	// Listener accepts the connections to URL, without TLS. The node closes it, also if Open fails.
	// Default: Open listens at the host and the port of URL.
	Listener net.Listener

	// Logger gets a line for each event that an operator acts on. Default: none.
	Logger *slog.Logger
	// Raft has all further settings, such as timeouts and limits. Open refuses the fields that it sets itself: Dir, Name,
	// URLs, Initial, Join, StateMachine, Log, Transport and Logger.
	Raft raftstore.Config
}

// Open starts a member, and the caller must close it. ctx applies only to Open.
//
// A founding member opens at once, and its commands wait for a majority. With Config.Join, Open waits until the member
// has its vote. If that fails, call Open again with the same directory.
func Open(ctx context.Context, cfg Config) (*raftstore.Node, error) {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	s := &server{cfg: cfg, opened: make(chan struct{}), process: rand.Text()}
	raft, err := s.prepare(ctx)
	if err != nil {
		s.stopServing()
		if cfg.StateMachine != nil {
			err = errors.Join(err, cfg.StateMachine.Close())
		}
		return nil, fmt.Errorf("raftserver: %w", err)
	}
	if s.node, err = raftstore.Open(ctx, raft); err != nil {
		s.stopServing()
		return nil, err
	}
	close(s.opened)
	go s.keepInTouch()
	if len(cfg.Join) == 0 {
		return s.node, nil
	}
	if err := friend.Of(s.node).WaitVoter(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("raftserver: join: %w", err), s.node.Close(context.WithoutCancel(ctx)))
	}
	return s.node, nil
}

// server is the Transport of a node, with its HTTP server.
type server struct {
	*httppeer.Transport
	cfg     Config
	tls     *httppeer.TLS // may be nil
	http    *http.Server  // nil before listen
	serving sync.WaitGroup
	process string // tells this server from one on a copy of its directory
	book    addressBook

	// self and handler are set by Start.
	self    raftstore.Member
	handler raftstore.Handler

	opened chan struct{} // closed when node is set
	node   *raftstore.Node
}

// prepare makes all parts of the node. After an error, the log is not open.
func (s *server) prepare(ctx context.Context) (raft raftstore.Config, err error) {
	cfg := s.cfg
	isOld, err := raftstore.HasMember(cfg.Dir)
	if err == nil && !isOld {
		err = cfg.checkNewMember()
	}
	if err != nil {
		return raft, err
	}
	if raft, err = cfg.raft(); err != nil {
		return raft, err
	}
	if cfg.hasTLS() {
		s.tls, err = httppeer.LoadTLS(httppeer.TLSConfig{CertFile: cfg.CertFile, KeyFile: cfg.KeyFile, CAFile: cfg.CAFile, Logger: cfg.Logger})
		if err != nil {
			return raft, err
		}
	}
	s.Transport = httppeer.New(httppeer.Config{Logger: cfg.Logger, TLS: s.tls, Seeds: slices.Concat(cfg.Initial, cfg.Join)})
	s.book.transport = s.Transport
	if cfg.URL != "" { // or Start listens
		err = s.listen(ctx)
	}
	if err == nil && !isOld && len(cfg.Join) > 0 {
		raft.Join, err = s.join(ctx)
	}
	if err != nil {
		return raft, err
	}
	raft.Transport = s
	raft.Lead = s.lead
	raft.Log, err = cfg.openLog(ctx)
	return raft, err
}

func (c Config) openLog(ctx context.Context) (raftstore.LogStore, error) {
	log, err := seglog.Open(ctx, seglog.Config{Dir: filepath.Join(c.Dir, "log"), Logger: c.Logger})
	if err != nil {
		return nil, err
	}
	return log, nil
}

// Start implements [raftstore.Transport].
func (s *server) Start(self raftstore.Member, clusterID uint64, h raftstore.Handler) error {
	s.self = self
	s.handler = h
	var err error
	switch known := self.PeerURLs[0]; s.cfg.URL {
	case known:
	case "":
		s.cfg.URL = known
		err = s.listen(context.Background())
	default:
		err = s.checkGone(clusterID, known)
	}
	if err != nil {
		return err
	}
	return s.Transport.Start(self, clusterID, h)
}

func (c Config) checkNewMember() error {
	switch {
	case c.Dir == "" || c.URL == "" || c.StateMachine == nil:
		return errors.New("Config.Dir, URL and StateMachine are required for a new member")
	case (len(c.Initial) > 0) == (len(c.Join) > 0):
		return errors.New("Config.Initial is for a new cluster, and Config.Join for a running one: set exactly one")
	case slices.Equal(c.Join, []string{c.URL}):
		return errors.New("Config.Join has only this member's URL")
	case len(c.Initial) > 0 && !slices.Contains(c.Initial, c.URL):
		return fmt.Errorf("Config.Initial lacks this member's URL %s", c.URL)
	}
	return nil
}

func (c Config) hasTLS() bool { return c.CertFile != "" || c.KeyFile != "" || c.CAFile != "" }

// raft checks the settings, and returns those of the node.
func (c Config) raft() (r raftstore.Config, _ error) {
	r = c.Raft
	hasPlace := r.Dir != "" || r.Name != "" || r.URLs != nil || r.Initial != nil || r.Join != nil
	hasPart := r.StateMachine != nil || r.Log != nil || r.Transport != nil || r.Logger != nil
	switch {
	case hasPlace || hasPart:
		return r, errors.New("Config.Raft has a field that Open sets itself")
	case r.FS != nil:
		return r, errors.New("Config.Raft.FS needs a log on the same file system: use raftstore.Open")
	case c.Dir == "" || c.StateMachine == nil:
		return r, errors.New("Config.Dir and StateMachine are required")
	}
	if c.URL != "" {
		r.URLs = []string{c.URL}
	}
	names := map[string]string{}
	for _, u := range slices.Concat(r.URLs, c.Initial, c.Join) {
		parsed, err := c.parse(u)
		if err != nil {
			return r, err
		}
		names[u] = parsed.Host
	}
	for _, u := range c.Initial {
		r.Initial = append(r.Initial, raftstore.InitialMember{Name: names[u], URLs: []string{u}})
	}
	r.Dir = c.Dir
	r.Name = names[c.URL]
	r.StateMachine = c.StateMachine
	r.Logger = c.Logger
	return r, nil
}

// parse checks the URL of a member.
func (c Config) parse(text string) (*url.URL, error) {
	scheme, reason := "http", "without Config.CertFile"
	if c.hasTLS() {
		scheme, reason = "https", "with Config.CertFile"
	}
	u, err := url.Parse(text)
	if err != nil || text != scheme+"://"+u.Host || u.Hostname() == "" || cmp.Or(u.Port(), "0") == "0" {
		return nil, fmt.Errorf("the URL %q must be like %s://10.0.0.1:2380: a port, no path, and this scheme %s", text, scheme, reason)
	}
	if addr, err := netip.ParseAddr(u.Hostname()); err == nil && addr.IsUnspecified() {
		return nil, fmt.Errorf("no other member can reach the URL %q: to listen on all addresses, set Config.Listener", text)
	}
	return u, nil
}

func (s *server) listen(ctx context.Context) error {
	own, err := s.cfg.parse(s.cfg.URL)
	if err != nil {
		return err
	}
	l := s.cfg.Listener
	if l == nil {
		if l, err = new(net.ListenConfig).Listen(ctx, "tcp", own.Host); err != nil {
			return err
		}
	}
	if s.tls != nil {
		l = tls.NewListener(l, s.tls.Server())
	}
	routes := http.NewServeMux()
	routes.Handle("/", s.Transport)
	routes.HandleFunc("POST "+joinPath, s.serveJoin)
	routes.HandleFunc("POST "+greetPath, s.serveGreeting)
	s.http = &http.Server{
		Handler:           routes,
		ReadHeaderTimeout: 10 * time.Second,
		IdleTimeout:       2 * time.Minute,
		ErrorLog:          slog.NewLogLogger(s.cfg.Logger.Handler(), slog.LevelDebug),
	}
	s.serving.Go(func() {
		if err := s.http.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			s.cfg.Logger.Error("raftserver: listener failed", "err", err)
		}
	})
	return nil
}

// lead is raftstore.Config.Lead.
func (s *server) lead(ctx context.Context, term uint64) {
	var own sync.WaitGroup
	defer own.Wait()
	if lead := s.cfg.Raft.Lead; lead != nil {
		own.Go(func() { lead(ctx, term) })
	}
	select {
	case <-ctx.Done():
	case <-s.opened:
		friend.Of(s.node).PromoteLearners(ctx)
	}
}

// Close implements [raftstore.Transport].
func (s *server) Close() {
	s.book.close()
	s.Transport.Close()
	s.stopServing()
}

// stopServing closes the listener. It may run twice.
func (s *server) stopServing() {
	switch {
	case s.http != nil:
		_ = s.http.Close() // it fails only for a closed listener
	case s.cfg.Listener != nil:
		_ = s.cfg.Listener.Close() // likewise
	}
	s.serving.Wait()
}
