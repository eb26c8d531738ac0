package etcdctl

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"

	"golang.org/x/term"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
)

// Exit statuses.
const (
	exitOK             = 0
	exitUsage          = 1 // also: a command on members, users, roles or files failed
	exitConnect        = 2 // no endpoint returned the list of members
	exitUnknownCommand = 3
	exitServer         = 4 // the server returned an error or did not respond
	exitUnhealthy      = 5
)

// app holds the global flags, the terminal and the login for all commands.
type app struct {
	globals
	stdin          *bufio.Reader
	terminal       *os.File // file that stdin reads; used to read passwords without echo
	stdout, stderr io.Writer

	loggedIn       bool // user and password are set
	user, password string
}

// failure is an error with an exit status.
type failure struct {
	code  int
	plain bool  // print it without "Error:" in front
	err   error // nil if the command has printed the reason already
}

func (f *failure) Error() string { return fmt.Sprint(f.err) }
func (f *failure) Unwrap() error { return f.err }

// misuse returns the error for wrong arguments.
func misuse(text string) error { return &failure{code: exitUsage, err: errors.New(text)} }

// report prints an error and returns the exit status. A *failure carries its own status; any
// other error counts as a server error.
func (a *app) report(err error) int {
	if err == nil {
		return exitOK
	}
	f, ok := errors.AsType[*failure](err)
	if !ok {
		f = &failure{code: exitServer, err: err}
	}
	switch {
	case f.err == nil:
	case f.plain:
		fmt.Fprintln(a.stderr, f.err)
	default:
		fmt.Fprintln(a.stderr, "Error: ", describe(f.err))
	}
	return f.code
}

// describe returns the text that etcdctl 3.4 prints for an error.
func describe(err error) string {
	if e, ok := errors.AsType[*kv.Error](err); ok {
		return fmt.Sprintf("%d: %s (%s) [%d]", e.Code, e.Code.Message(), e.Cause, e.Index)
	}
	if e, ok := errors.AsType[*client.UnavailableError](err); ok {
		return describeUnavailable(e)
	}
	if errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, kv.ErrOutcomeUnknown) {
		return context.DeadlineExceeded.Error()
	}
	return err.Error()
}

// describeUnavailable returns the message for an unreachable cluster. To match the output of
// etcdctl 3.4, it lists the error of each endpoint twice.
func describeUnavailable(e *client.UnavailableError) string {
	var lines []string
	for i, err := range e.Errs {
		lines = append(lines, fmt.Sprintf("error #%d: %v\n", i, err))
	}
	return unavailable(e) + "\n" + strings.Join(lines, "")
}

// unavailable formats etcdctl 3.4's "cluster is unavailable" message, with one error per endpoint.
func unavailable(e *client.UnavailableError) string {
	var b strings.Builder
	b.WriteString("client: etcd cluster is unavailable or misconfigured")
	for i, err := range e.Errs {
		fmt.Fprintf(&b, "; error #%d: %v\n", i, err)
	}
	return b.String()
}

// connect returns a client and a context that ends after --total-timeout. Without
// --no-sync the client first asks the endpoints for the URLs of all members.
func (a *app) connect() (*client.Client, context.Context, context.CancelFunc, error) {
	c, err := a.newClient()
	if err != nil {
		return nil, nil, nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), a.TotalTimeout)
	if !a.NoSync {
		a.debugf("start to sync cluster using endpoints(%s)", strings.Join(c.Endpoints(), ","))
		err := c.Sync(ctx)
		if unreachable(err) {
			cancel()
			return nil, nil, nil, &failure{code: exitConnect, err: err}
		}
		// Ignore other errors: a server that refuses to list the members may still serve keys.
		a.debugf("got endpoints(%s) after sync", strings.Join(c.Endpoints(), ","))
	}
	a.debugf("Cluster-Endpoints: %s", strings.Join(c.Endpoints(), ", "))
	return c, ctx, cancel, nil
}

// unreachable reports whether err means that no server responded.
func unreachable(err error) bool {
	_, ok := errors.AsType[*client.UnavailableError](err)
	return ok || errors.Is(err, context.DeadlineExceeded)
}

// newClient returns a client with the settings of the flags.
func (a *app) newClient() (*client.Client, error) {
	cfg, err := a.clientConfig()
	if err != nil {
		return nil, plainFailure(err.Error())
	}
	c, err := client.New(cfg)
	if err != nil {
		return nil, plainFailure(err.Error())
	}
	return c, nil
}

func (a *app) clientConfig() (cfg client.Config, err error) {
	cfg.Timeout = a.Timeout
	if cfg.Endpoints, err = a.endpoints(); err != nil {
		return cfg, err
	}
	cfg.TLS, err = client.TLSFiles{CertFile: a.CertFile, KeyFile: a.KeyFile, CAFile: a.CAFile}.Config()
	if err != nil {
		return cfg, err
	}
	if err := a.login(); err != nil {
		return cfg, err
	}
	cfg.Username, cfg.Password = a.user, a.password
	if a.Debug {
		cfg.Trace = a.trace
	}
	return cfg, nil
}

// endpoints returns the endpoints from the flags, or from DNS with --discovery-srv.
func (a *app) endpoints() ([]string, error) {
	if a.DiscoverySRV != "" {
		return a.discover(client.SRV{Domain: a.DiscoverySRV, Service: a.DiscoverySRVName})
	}
	list := cmp.Or(a.Endpoints, a.Endpoint, a.Peers)
	if list == "" {
		return client.DefaultEndpoints(), nil
	}
	var urls []string
	for u := range strings.SplitSeq(list, ",") {
		if !strings.Contains(u, "://") {
			u = "http://" + u
		}
		if !a.InsecureTransport && !strings.HasPrefix(u, "https://") {
			return nil, fmt.Errorf("endpoint %s is not https, but --insecure-transport=false requires it", u)
		}
		urls = append(urls, u)
	}
	return urls, nil
}

// discover finds endpoints in DNS. It ignores http endpoints unless --insecure-discovery
// is set: a forged DNS answer could otherwise make etcdctl send passwords in plain text.
func (a *app) discover(records client.SRV) ([]string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), a.TotalTimeout)
	defer cancel()
	found, err := records.Endpoints(ctx)
	if err != nil {
		return nil, err
	}
	var urls []string
	for _, u := range found {
		if a.InsecureDiscovery || strings.HasPrefix(u, "https://") {
			urls = append(urls, u)
		} else {
			fmt.Fprintf(a.stderr, "ignoring discovered insecure endpoint %q\n", u)
		}
	}
	if len(urls) == 0 {
		return nil, fmt.Errorf("no usable endpoint in the SRV records of %s", records.Domain)
	}
	return urls, nil
}

// login takes user and password from --username and prompts for a missing password. After a
// success, later calls do nothing.
func (a *app) login() (err error) {
	if a.loggedIn || a.Username == "" {
		return nil
	}
	var given bool
	if a.user, a.password, given = strings.Cut(a.Username, ":"); !given {
		a.password, err = a.ask("Password: ")
	}
	a.loggedIn = err == nil
	return err
}

// ask reads a password from the terminal without echo. If stdin is not a terminal, it reads
// the next line.
func (a *app) ask(prompt string) (string, error) {
	fmt.Fprint(a.stdout, prompt)
	var line string
	var err error
	if fd := int(a.terminal.Fd()); term.IsTerminal(fd) {
		var password []byte
		password, err = term.ReadPassword(fd)
		line = string(password)
	} else {
		line, err = a.stdin.ReadString('\n')
	}
	if err != nil && err != io.EOF {
		return "", fmt.Errorf("read password: %w", err)
	}
	fmt.Fprintln(a.stdout)
	return strings.TrimRight(line, "\r\n"), nil
}

func (a *app) debugf(format string, args ...any) {
	if a.Debug {
		fmt.Fprintf(a.stderr, format+"\n", args...)
	}
}

// trace prints a request as a curl command.
func (a *app) trace(r *http.Request, body string) {
	if r.Body != nil {
		body = fmt.Sprintf(" -d %q", body)
	}
	u := *r.URL
	q := u.Query()
	q.Del("progress") // without it, curl prints one event and ends
	q.Del("base64")
	u.RawQuery = q.Encode()
	a.debugf("cURL Command: curl -X %s %s%s", r.Method, &u, body)
}

// administer connects and runs a command on members, users or roles. An error of such a
// command has exit status 1 and is printed without "Error:".
func (a *app) administer(do func(ctx context.Context, c *client.Client) error) error {
	c, ctx, cancel, err := a.connect()
	if err != nil {
		return err
	}
	defer cancel()
	defer c.Close()
	err = do(ctx, c)
	if _, ok := errors.AsType[*failure](err); ok || err == nil {
		return err
	}
	return plainFailure(reason(err))
}

// list prints the names that a request returns, one per line.
func (a *app) list(args []string, names func(*client.Client, context.Context) ([]string, error)) error {
	if len(args) > 0 {
		return plainFailure("No arguments accepted")
	}
	return a.administer(func(ctx context.Context, c *client.Client) error {
		list, err := names(c, ctx)
		for _, name := range list {
			fmt.Fprintln(a.stdout, name)
		}
		return err
	})
}

// say prints a line if err is nil, and returns err.
func (a *app) say(line string, err error) error {
	if err == nil {
		fmt.Fprintln(a.stdout, line)
	}
	return err
}

// plainFailure returns an error with exit status 1 that is printed without "Error:".
func plainFailure(text string) error {
	return &failure{code: exitUsage, plain: true, err: errors.New(text)}
}

// reason returns the message of the server if there is one, else a description of the error.
func reason(err error) string {
	if e, ok := errors.AsType[*client.StatusError](err); ok {
		return e.Error()
	}
	if e, ok := errors.AsType[*client.UnavailableError](err); ok {
		return unavailable(e)
	}
	return describe(err)
}
