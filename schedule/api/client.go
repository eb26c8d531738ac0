package api

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/config/jointoken"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/access/author"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// DefaultEndpoint is the Unix socket on which fleetd listens.
const DefaultEndpoint = "unix:///var/run/fleet.sock"

// socketBase is the base URL of requests to a Unix socket. The host in it is ignored.
const socketBase = "http://domain-sock/fleet/v1/"

// ClientConfig configures a Client.
type ClientConfig struct {
	// Endpoint is the URL of the server: unix:///path, file:///path, http://host:port or
	// https://host:port. It can also be several machines of a cluster, separated by commas. The client then
	// uses the first one that works, and changes to another one if that fails. Default DefaultEndpoint.
	Endpoint string
	// TLS is the configuration of https connections. Default: the system's certificate
	// authorities and no client certificate.
	TLS *tls.Config
	// Token is sent with each request. See ServerConfig.Token. The token of a grant also identifies its
	// cluster, so the client needs no TLS configuration.
	Token string
	// Author is the name in the history for the changes of a client on TCP without a grant. Default: the user of
	// this process.
	Author string
	// IsRelay marks such a client as one that passes on requests which another server has recorded.
	// It keeps an unused connection for only a second, because the machine at the other end may be gone after that.
	IsRelay bool
	// Dial opens connections, for example through an SSH tunnel. The network is "unix" or
	// "tcp". Default: net.Dialer.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// Timeout is the time limit for each request, except requests for journals and
	// other streams. Default: no limit.
	Timeout time.Duration
	// Debugf logs each request and the status of the response. Default: no logging.
	Debugf func(format string, args ...any)
}

// Client is a client of the API. It is safe for concurrent use. If the server responds with
// an error, errors.As finds an [*Error]. See also [ErrNotFound] and [ErrConflict]. After any other error of a write,
// the server may or may not have changed the cluster. A retry is safe if the error matches [ErrUnavailable].
type Client struct {
	servers endpoints
	http    *http.Client
	header  http.Header // of each request; immutable
	author  func() string
	timeout time.Duration
	debugf  func(format string, args ...any)

	status     feed[Status]
	outage     atomic.Bool // see SawOutage
	stopServer func()      // set by Server.Client
}

var _ JournalSource = (*Client)(nil)

// NewClient returns a client. It does no I/O.
func NewClient(cfg ClientConfig) (*Client, error) {
	if cfg.Endpoint == "" {
		cfg.Endpoint = DefaultEndpoint
	}
	if cfg.Debugf == nil {
		cfg.Debugf = func(string, ...any) {}
	}
	first := cfg.Endpoint
	if strings.HasPrefix(first, "http") { // the path of a socket may have a comma
		first, _, _ = strings.Cut(first, ",")
	}
	u, err := url.Parse(first)
	if err != nil {
		return nil, err
	}
	header := http.Header{}
	if cfg.Token != "" {
		header.Set("Authorization", "Bearer "+cfg.Token)
	}
	if cfg.IsRelay {
		header.Set(relayHeader, "true")
	}
	switch grant, err := jointoken.ParseGrant(cfg.Token); {
	case !jointoken.IsGrant(cfg.Token):
	case err != nil:
		return nil, err
	case u.Scheme != "https":
		return nil, fmt.Errorf("a grant needs an endpoint such as https://10.0.0.1:49153, not %s", cfg.Endpoint)
	case cfg.TLS == nil:
		cfg.TLS = trustCluster(grant)
	}
	transport := &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: cfg.TLS, ForceAttemptHTTP2: true, MaxIdleConnsPerHost: 16}
	if cfg.IsRelay {
		transport.IdleConnTimeout = time.Second
	}
	// A quiet stream, such as a journal, notices a dead machine after 25 seconds.
	dial := (&sockets.Dialer{Timeout: 10 * time.Second, KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 10 * time.Second, Interval: 5 * time.Second, Count: 3}}).DialContext
	if cfg.Dial != nil {
		transport.Proxy, dial = nil, cfg.Dial
	}
	transport.DialContext = dial
	c := &Client{http: &http.Client{Transport: transport}, header: header, timeout: cfg.Timeout, debugf: cfg.Debugf}
	c.status.source = c.receiveStatus
	c.author = sync.OnceValue(func() string { return url.PathEscape(cmp.Or(cfg.Author, author.Self())) })
	switch {
	case u.Scheme == "":
		return nil, errors.New("URL scheme undefined")
	case (u.Scheme == "unix" || u.Scheme == "file") && u.Host != "":
		return nil, fmt.Errorf("unable to connect to host %q with scheme %q", u.Host, u.Scheme)
	case u.Scheme == "unix" || u.Scheme == "file":
		transport.Proxy = nil
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return dial(ctx, "unix", u.Path)
		}
		c.servers.bases = []string{socketBase}
	case (u.Scheme == "http" || u.Scheme == "https") && u.Host != "":
		if c.servers.bases, err = parseEndpoints(cfg.Endpoint, u.Scheme); err != nil {
			return nil, err
		}
	default:
		return nil, fmt.Errorf("unsupported endpoint %q", cfg.Endpoint)
	}
	return c, nil
}

// Close closes the idle connections.
func (c *Client) Close() {
	c.http.CloseIdleConnections()
	if c.stopServer != nil {
		c.stopServer()
	}
}

// Machines returns the registered machines, sorted by ID.
func (c *Client) Machines(ctx context.Context) ([]Machine, error) {
	return all(ctx, c, "machines", url.Values{"detail": {"true"}}, func(p machinePage) ([]Machine, string) { return p.Machines, p.NextPageToken })
}

// Units returns all units, sorted by name.
func (c *Client) Units(ctx context.Context) ([]Unit, error) {
	units, err := all(ctx, c, "units", nil, func(p unitPage) ([]Unit, string) { return p.Units, p.NextPageToken })
	own := map[string]record.ApplicationName{}
	for _, u := range units {
		own[u.Name] = u.OwnApplication
	}
	for i, u := range units {
		units[i].Application = record.ApplicationOf(u.Name, func(name string) record.ApplicationName { return own[name] })
	}
	return units, err
}

// States returns the states of a unit, or of all units if the name is empty, sorted by unit
// and machine.
func (c *Client) States(ctx context.Context, name string) ([]UnitState, error) {
	query := url.Values{"detail": {"true"}}
	if name != "" {
		query.Set("unitName", name)
	}
	return all(ctx, c, "state", query, func(p statePage) ([]UnitState, string) { return p.States, p.NextPageToken })
}

// all fetches all pages of a list.
func all[P, T any](ctx context.Context, c *Client, path string, query url.Values, entries func(P) (page []T, nextToken string)) ([]T, error) {
	var list []T
	if query == nil {
		query = make(url.Values)
	}
	for {
		var page P
		if err := c.do(ctx, http.MethodGet, path, query, nil, &page); err != nil {
			return nil, err
		}
		some, next := entries(page)
		list = append(list, some...)
		if next == "" {
			return list, nil
		}
		query.Set("nextPageToken", next)
	}
}

// Unit returns one unit. If it does not exist, the error matches registry.ErrUnitNotFound.
func (c *Client) Unit(ctx context.Context, name string) (Unit, error) {
	u, err := get[Unit](ctx, c, unitPath(name), nil)
	if err != nil {
		return u, err
	}
	u.Application = record.ApplicationOf(name, func(other string) record.ApplicationName {
		if other == name {
			return u.OwnApplication
		}
		var template Unit
		template, err = get[Unit](ctx, c, unitPath(other), nil)
		return template.OwnApplication
	})
	// An instance needs no template. Units, too, leaves out one that the server cannot read.
	refusal, _ := errors.AsType[*Error](err)
	isUnreadable := refusal != nil && refusal.Code == http.StatusInternalServerError
	if isUnreadable || errors.Is(err, recordstore.ErrUnitNotFound) {
		return u, nil
	}
	return u, err
}

// PutUnit creates a unit, replaces its file, or changes its desired state. If u has no
// desired state, a new unit is inactive, and a replaced unit keeps its state. If both u and the
// unit are launched, PutUnit does not wait until its file is replaced: see Rollout.
func (c *Client) PutUnit(ctx context.Context, u Unit) error {
	return c.do(ctx, http.MethodPut, unitPath(u.Name), nil, u, nil)
}

// SetDesiredState changes the desired state of a unit.
func (c *Client) SetDesiredState(ctx context.Context, name string, desired record.State) error {
	return c.PutUnit(ctx, Unit{Name: name, DesiredState: desired})
}

// DestroyUnit removes a unit. If it does not exist, the error matches
// registry.ErrUnitNotFound.
func (c *Client) DestroyUnit(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodDelete, unitPath(name), nil, nil, nil)
}

// Rollout returns the last rollout of a unit. If there is none, the error matches
// registry.ErrUnitNotFound.
func (c *Client) Rollout(ctx context.Context, name string) (Rollout, error) {
	return get[Rollout](ctx, c, unitPath(name)+"/rollout", nil)
}

// Rollouts returns the last rollout of each unit, sorted by unit.
func (c *Client) Rollouts(ctx context.Context) ([]Rollout, error) {
	return get[[]Rollout](ctx, c, "rollouts", nil)
}

// Undo takes back the last rollout of a unit. The application of the unit goes back as a whole, and the result says
// what else changes. A retry is safe. An error with the code 400 or 409 has changed nothing, and may match
// record.ErrDowngrade.
func (c *Client) Undo(ctx context.Context, name string, q record.UndoRequest) (result record.UndoResult, err error) {
	err = c.postSlowly(ctx, unitPath(name)+"/rollout", q, &result)
	return result, err
}

// Explain explains why a unit is on its machine, or why it has none. With assumptions it
// predicts what the engine would do if they were true. The forms of an assumption:
//
//	MACHINE open            the machine is open; also: cordoned, draining, lost
//	MACHINE KEY=VALUE       the machine has this metadata
//	MACHINE like MACHINE    a new machine equal to an existing one
//	UNIT active             the unit is started; also: inactive
//
// A MACHINE that exists is given as for [record.Names.Find].
func (c *Client) Explain(ctx context.Context, name string, assumptions ...string) (Explanation, error) {
	assumptions, err := c.resolveMachines(ctx, assumptions)
	if err != nil {
		return Explanation{}, err
	}
	return get[Explanation](ctx, c, unitPath(name)+"/explain", url.Values{"if": assumptions})
}

// MachineStatus returns the state of a machine and its units. If the machine is not
// registered, the error matches record.ErrMachineNotFound.
func (c *Client) MachineStatus(ctx context.Context, id string) (MachineStatus, error) {
	return get[MachineStatus](ctx, c, machinePath(id), nil)
}

// SetMachineState opens, cordons or drains a machine, which may be down. If the cluster has never had a
// machine with this ID, the error matches record.ErrMachineNotFound. For the ID of a name, see Names.
func (c *Client) SetMachineState(ctx context.Context, id string, state schedule.MachineState) error {
	return c.do(ctx, http.MethodPut, machinePath(id), nil, MachineStatus{State: record.FormatMachineState(state)}, nil)
}

func machinePath(id string) string { return "machines/" + url.PathEscape(id) + "/state" }

// Rebalance asks the engine to move units for a better use of machines, and returns the
// expected moves. While another request is pending, it fails with an [*Error] with code 409.
func (c *Client) Rebalance(ctx context.Context, req schedule.Rebalance) ([]Step, error) {
	return c.rebalance(ctx, req, nil)
}

// PlanRebalance returns the moves that Rebalance would request, but does not request them.
func (c *Client) PlanRebalance(ctx context.Context, req schedule.Rebalance) ([]Step, error) {
	return c.rebalance(ctx, req, url.Values{"dryRun": {"true"}})
}

func (c *Client) rebalance(ctx context.Context, req schedule.Rebalance, query url.Values) ([]Step, error) {
	body := rebalanceRequest{Goal: record.FormatGoal(req.Goal), Budget: req.Budget, MinGain: req.MinGain}
	var status rebalanceStatus
	err := c.do(ctx, http.MethodPost, "rebalance", query, body, &status)
	return status.Steps, err
}

// RebalancePending reports whether a rebalance request waits for the engine.
func (c *Client) RebalancePending(ctx context.Context) (bool, error) {
	status, err := get[rebalanceStatus](ctx, c, "rebalance", nil)
	return status.Pending, err
}

// Journal returns the log lines of a unit on a machine. If machineID is empty, the server
// uses the machine that the unit is scheduled to.
func (c *Client) Journal(ctx context.Context, machineID, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	query := sinceQuery(opts.Since)
	query["lines"], query["follow"] = []string{strconv.Itoa(opts.Lines)}, []string{strconv.FormatBool(opts.Follow)}
	for key, value := range map[string]string{"machineID": machineID, "grep": opts.Grep, "until": sinceQuery(opts.Until).Get("since")} {
		if value != "" {
			query.Set(key, value)
		}
	}
	if opts.Last > 0 {
		query.Set("last", strconv.Itoa(opts.Last))
	}
	return func(yield func(unit.JournalEntry, error) bool) {
		resp, err := c.request(ctx, http.MethodGet, unitPath(name)+"/journal", query, nil)
		if err != nil {
			yield(unit.JournalEntry{}, err)
			return
		}
		defer resp.Body.Close()
		dec := json.NewDecoder(resp.Body)
		for {
			var e journalLine
			err := dec.Decode(&e)
			if errors.Is(err, io.EOF) {
				return
			}
			if err == nil && e.Error != "" {
				err = fmt.Errorf("journal of %s: %s", name, e.Error)
			}
			if e.NotLoaded {
				err = fmt.Errorf("journal of %s: %w", name, unit.ErrNotLoaded)
			}
			entry := unit.JournalEntry{Time: e.Time, Unit: e.Unit, Identifier: e.Identifier, PID: e.PID, Message: e.Message}
			if !yield(entry, err) || err != nil {
				return
			}
		}
	}
}

func unitPath(name string) string { return "units/" + url.PathEscape(name) }

// get fetches one object.
func get[T any](ctx context.Context, c *Client, path string, query url.Values) (T, error) {
	var out T
	err := c.do(ctx, http.MethodGet, path, query, nil, &out)
	return out, err
}

// do sends a request and decodes the response into out, unless out is nil.
func (c *Client) do(ctx context.Context, method, path string, query url.Values, in, out any) error {
	if c.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.timeout)
		defer cancel()
	}
	resp, err := c.request(ctx, method, path, query, in)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if out == nil {
		return nil
	}
	if err := json.NewDecoder(resp.Body).Decode(out); err != nil {
		return markUnavailable(method, path, fmt.Errorf("%s %s: invalid response: %w", method, path, err))
	}
	return nil
}

// requestAt is request for the server with a base URL.
func (c *Client) requestAt(ctx context.Context, base, method, path string, query url.Values, in any) (*http.Response, error) {
	var body io.Reader
	contentType := "application/json"
	if archive, ok := in.(tarBody); ok {
		body, contentType = archive, "application/x-tar"
	} else if stream, ok := in.(duplexBody); ok {
		body = stream
	} else if in != nil {
		data, err := json.Marshal(in)
		if err != nil {
			return nil, err
		}
		body = bytes.NewReader(data)
	}
	target := base + path
	if len(query) > 0 {
		target += "?" + query.Encode()
	}
	req, err := http.NewRequestWithContext(ctx, method, target, body)
	if err != nil {
		return nil, err
	}
	req.Header = c.header.Clone()
	_, req.Close = in.(duplexBody) // else a server that refuses it waits for the end of the body
	if in != nil {
		req.Header.Set("Content-Type", contentType)
	}
	if method != http.MethodGet || path == archivePath {
		req.Header.Set(authorHeader, c.author())
	}
	c.debugf("HTTP %s %s", method, target)
	resp, err := c.http.Do(req)
	if err != nil {
		c.debugf("HTTP %s %s failed: %v", method, target, err)
		if e, ok := errors.AsType[*url.Error](err); ok && base == socketBase {
			return nil, fmt.Errorf("%s %s: %w", method, path, e.Err) // without the URL, which has no real host
		}
		return nil, err
	}
	c.debugf("HTTP %s %s %s", method, target, resp.Status)
	if resp.StatusCode < 300 {
		c.outage.Store(false)
		return resp, nil
	}
	defer resp.Body.Close()
	e := decodeError(resp)
	c.outage.Store(strings.HasPrefix(e.Message, storeUnavailable))
	if isUnknownRoute(e) && !routesOfFleet.MatchString(path) {
		return nil, fmt.Errorf("the server is too old for this request, upgrade it: %w", e)
	}
	return nil, e
}

// routesOfFleet matches the routes that fleet 1.0 has, too. If one is unknown, the endpoint is wrong.
var routesOfFleet = regexp.MustCompile(`^(machines|state|units|units/[^/]*)$`)

// maxErrorText is the maximum length of an error text that is not JSON, in bytes.
const maxErrorText = 500

// decodeError returns the error in a response. If the body is not JSON, for example because a
// proxy has sent it, the message is the text of the body.
func decodeError(resp *http.Response) *Error {
	data, _ := io.ReadAll(io.LimitReader(resp.Body, MaxBodyBytes)) // if this fails, the status code is still known
	var body errorBody
	if json.Unmarshal(data, &body) == nil && body.Error.Code != 0 {
		return body.decode()
	}
	text := strings.ToValidUTF8(string(data[:min(len(data), maxErrorText)]), "")
	return &Error{Code: resp.StatusCode, Message: strings.Join(strings.Fields(text), " ")}
}
