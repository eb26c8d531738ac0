//go:build linux

package node

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/config/jointoken"
	"github.com/strakeproject/strake/internal/host/machineid"
	"github.com/strakeproject/strake/internal/net/silence"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/access/author"
	"github.com/strakeproject/strake/schedule/internal/access/grant"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
)

// Client is the access of one machine to its cluster. It uses the identity in Config.Dir, and also works
// beside the process that runs the Node. Its methods are safe for concurrent use.
type Client struct {
	cfg       Config
	id        *trust.Identity
	cluster   *cluster.Node
	registry  *recordstore.Registry
	fleet     *api.Client
	transport *http.Transport
	grants    *grant.List
	author    string // of the changes

	hasEnabledBackups atomic.Bool // from EnableBackups to the next BackupNow

	catchUpTime time.Duration // tests shorten it
}

// ErrOtherMachine means that Config.Dir belongs to another machine than Config.Self, as on a cloned disk.
var ErrOtherMachine = errors.New("the directory belongs to another machine")

// Connect returns a client for the machine in cfg.Dir, without running it. It uses Dir, Self, Ports and
// Progress. If the directory has no machine, the error matches fs.ErrNotExist.
func Connect(cfg Config) (_ *Client, err error) {
	if err := cfg.fill(); err != nil {
		return nil, err
	}
	if cfg.has(leftFile) {
		return nil, fmt.Errorf("%w: to join again, delete %s and use a new invite", cluster.ErrRemoved, cfg.Dir)
	}
	c := &Client{cfg: cfg, catchUpTime: catchUpTime}
	if c.id, err = trust.Load(cfg.Dir); err != nil {
		return nil, err
	}
	if c.cfg.found, err = loadFound(cfg.Dir); err != nil {
		return nil, err
	}
	self, want := c.id.Self(), cfg.Self
	if want.Addr == c.cfg.found.Inner {
		want.Addr = self.Addr
	}
	if cfg.Systemd != nil && want.ID == "" {
		if want.ID, err = machineid.Read("/"); err != nil {
			return nil, fmt.Errorf("%w: %v", ErrOtherMachine, err)
		}
	}
	if cmp.Or(want.Name, self.Name) != self.Name || cmp.Or(want.ID, self.ID) != self.ID || cmp.Or(want.Addr, self.Addr) != self.Addr || want.Witness && !self.Witness {
		return nil, fmt.Errorf("%w: %s has %s at %s, with the ID %s", ErrOtherMachine, cfg.Dir, self.Name, self.Addr, self.ID)
	}
	c.cfg.Self = self
	if self.Witness {
		c.cfg.Network, c.cfg.DNS, c.cfg.Services = nil, nil, false
	}
	if c.cluster, err = cluster.New(c.cfg.cluster(), c.id); err != nil {
		return nil, err
	}
	c.registry = recordstore.New(c.Store(), recordstore.Config{SecretKey: c.id.Secret(), Level: c.id, GuardData: true, ReadClock: c.readClock, Logger: cfg.Logger})
	c.grants, c.author = grant.New(c.Store(), jointoken.Hash(c.id.CA())), author.Self()
	if cfg.isDaemon {
		c.author = "the daemon on " + self.Name
	}
	c.transport = &http.Transport{TLSClientConfig: c.id.Client(), DialContext: new(sockets.Dialer).DialContext, DisableKeepAlives: true}
	c.fleet, err = api.NewClient(api.ClientConfig{
		Endpoint: cfg.apiURL(self), TLS: c.id.Client(), Timeout: 30 * time.Second, Author: c.author,
		Dial: new(sockets.Dialer).DialContext, // never through a proxy
	})
	return c, err
}

// Close closes idle connections.
func (c *Client) Close() {
	c.cluster.Close()
	c.fleet.Close()
}

// Store returns the replicated store. All its reads are linearizable. The keys below /_cluster,
// /_coreos.com and /coreos.com belong to the nodes.
func (c *Client) Store() kv.Store { return c.cluster.Store() }

// Fleet returns a client of fleet's API on this machine. The Node must be ready.
func (c *Client) Fleet() *api.Client { return c.fleet }

// Identity returns the keys of this machine and the list of all machines. Use it for mutual TLS between
// your own services.
func (c *Client) Identity() *trust.Identity { return c.id }

// Backup writes an encrypted copy of the store, for [Restore]. It has no data of units. Keep
// [trust.Identity.Secret] outside of the cluster: it is the key. After an error, the output is unusable.
func (c *Client) Backup(ctx context.Context, w io.Writer) error {
	if err := c.refresh(ctx); err != nil {
		return err
	}
	return c.cluster.Backup(ctx, w)
}

// BackupLocal is like Backup, but copies the member on this machine. It needs no quorum, and may miss the
// latest writes.
func (c *Client) BackupLocal(ctx context.Context, w io.Writer) error {
	return c.cluster.BackupLocal(ctx, w)
}

// Login returns a link to the web page of this machine. It works once, for [page.CodeTTL].
func (c *Client) Login(ctx context.Context) (url string, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	var code string
	if err := c.call(ctx, c.id.Self(), http.MethodPost, loginPath, []byte(c.author), &code); err != nil {
		return "", err
	}
	return c.cfg.apiURL(c.id.Self()) + "/login#" + code, nil
}

// Ready waits until this machine reaches the store, has taken its place among the members, and can run
// units. If ctx ends first, the error has the reason.
func (c *Client) Ready(ctx context.Context) error {
	return wait.Until(ctx, func() error {
		_, err := c.checkReady(ctx, c.id.Self())
		return err
	})
}

// checkReady returns an error unless a machine can run units, and has taken its place in the store.
func (c *Client) checkReady(ctx context.Context, m trust.Machine) (fullReport, error) {
	r, err := c.report(ctx, m)
	if err != nil {
		return r, err
	}
	if reason := cmp.Or(r.Failures[partStore], r.Failures[PartAgent], r.Failures[partJoin]); reason != "" {
		return r, errors.New(reason)
	}
	s, err := c.cluster.Status(ctx)
	if member, isMember := s.On(m); isMember && (member.Learner || !member.Healthy) || !isMember && len(s.Members) < s.Size {
		err = errors.New("it is not a voting member of the store yet")
	}
	return r, err
}

// checkMembers returns an error unless all members of the store are healthy voters, except the given ones.
func (c *Client) checkMembers(ctx context.Context, except ...trust.Machine) error {
	s, err := c.cluster.Status(ctx)
	for _, m := range s.Members {
		if (!m.Healthy || m.Learner) && !slices.Contains(except, m.Machine) {
			return fmt.Errorf("the member on %s is not healthy, so the store could lose its quorum", m.Machine.Name)
		}
	}
	return err
}

func (c *Client) report(ctx context.Context, m trust.Machine) (fullReport, error) {
	return c.fetchReport(ctx, m, reportPath)
}

func (c *Client) fetchReport(ctx context.Context, m trust.Machine, path string) (fullReport, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, c.timers().reportTimeout(), errors.New("timeout"))
	defer cancel()
	var r fullReport
	err := c.call(ctx, m, http.MethodGet, path, nil, &r)
	return r, err
}

// call sends a request to the daemon of a machine, and decodes its response into result.
func (c *Client) call(ctx context.Context, m trust.Machine, method, path string, body []byte, result any) error {
	ctx, watchdog := silence.Watch(ctx, silence.Limit)
	defer watchdog.Stop()
	request, err := http.NewRequestWithContext(ctx, method, c.cfg.apiURL(m)+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	if len(body) > 0 {
		request.Body = io.NopCloser(watchdog.Reader(request.Body))
	}
	response, err := c.transport.RoundTrip(request)
	if err != nil {
		return errkind.MarkIfSafe(err, method == http.MethodGet)
	}
	defer response.Body.Close()
	switch text, err := io.ReadAll(response.Body); {
	case err != nil || response.StatusCode == http.StatusNoContent:
		return errkind.MarkIfSafe(err, method == http.MethodGet)
	case response.StatusCode == http.StatusForbidden:
		return cluster.ErrRemoved
	case response.StatusCode != http.StatusOK:
		return errors.New(strings.TrimSpace(string(text)))
	default:
		return json.Unmarshal(text, result)
	}
}
