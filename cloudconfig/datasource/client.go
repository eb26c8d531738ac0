package datasource

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/strakeproject/strake/cloudconfig"
)

// Client downloads documents over HTTP.
//
// A request times out after 10 seconds. The client retries after network errors, and after all
// statuses except 2xx and 4xx. It also retries after 408 and 429. There are at most 15 attempts.
// The delay between attempts grows from 100 ms to 5 s.
type Client struct {
	// For user-data: follows redirects and uses the proxies in the environment.
	user http.Client
	// For metadata services: uses no proxy and follows no redirects to other hosts, because
	// requests can contain secret tokens.
	platform http.Client
	logger   *slog.Logger
}

const (
	requestTimeout = 10 * time.Second
	maxAttempts    = 15
	firstRetry     = 100 * time.Millisecond
	slowestRetry   = 5 * time.Second
)

// Config configures a Client.
type Config struct {
	// Transport replaces the default transport, for example in tests.
	Transport http.RoundTripper
	// Logger gets a line for each attempt. Default: no log.
	Logger *slog.Logger
}

// NewClient returns a client. It opens no connection.
func NewClient(cfg Config) *Client {
	c := &Client{logger: cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))}
	c.user.Transport, c.platform.Transport = cfg.Transport, cfg.Transport
	if cfg.Transport == nil {
		const maxHeader = 64 << 10
		c.user.Transport = &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true, MaxResponseHeaderBytes: maxHeader}
		c.platform.Transport = &http.Transport{DisableKeepAlives: true, MaxResponseHeaderBytes: maxHeader}
	}
	c.platform.CheckRedirect = func(r *http.Request, via []*http.Request) error {
		if len(via) >= 10 {
			return errors.New("redirected more than 10 times")
		}
		if r.URL.Host != via[0].URL.Host {
			return fmt.Errorf("redirected to another host, %s", r.URL.Host)
		}
		return nil
	}
	return c
}

// request describes a document to download.
type request struct {
	url      string
	method   string // default: GET
	header   http.Header
	limit    int64         // maximum size in bytes
	timeout  time.Duration // default: requestTimeout
	platform bool          // use Client.platform instead of Client.user
}

// statusError is a response with a status other than 2xx.
type statusError struct {
	url  string
	code int
}

func (e *statusError) Error() string {
	return fmt.Sprintf("get %s: %d %s", e.url, e.code, http.StatusText(e.code))
}

// notFound reports whether the server answered that the document does not exist. This is any 4xx
// status except 401. The status 401 means that the token is invalid.
func notFound(err error) bool {
	e, ok := errors.AsType[*statusError](err)
	return ok && e.code/100 == 4 && e.code != http.StatusUnauthorized
}

func unauthorized(err error) bool {
	e, ok := errors.AsType[*statusError](err)
	return ok && e.code == http.StatusUnauthorized
}

// retryable reports whether a retry of the same request can succeed.
func retryable(err error) bool {
	if e, ok := errors.AsType[*statusError](err); ok {
		return e.code/100 != 4 || e.code == http.StatusRequestTimeout || e.code == http.StatusTooManyRequests
	}
	return !errors.Is(err, errTooLarge) && !errors.Is(err, ErrPermanent)
}

// get downloads a document, with retries.
func (c *Client) get(ctx context.Context, r request) ([]byte, error) {
	wait := backoff{first: firstRetry, longest: slowestRetry}
	for attempt := 1; ; attempt++ {
		c.logger.Info(fmt.Sprintf("Fetching data from %s. Attempt #%d", redact(r.url), attempt))
		body, err := c.getOnce(ctx, r)
		if err == nil || !retryable(err) {
			return body, err
		}
		if attempt == maxAttempts {
			return nil, fmt.Errorf("after %d attempts: %w", maxAttempts, err)
		}
		c.logger.Warn("Unable to fetch data", "error", err)
		if err := wait.sleep(ctx); err != nil {
			return nil, fmt.Errorf("get %s: %w", redact(r.url), err)
		}
	}
}

func (c *Client) getOnce(ctx context.Context, r request) ([]byte, error) {
	scheme, _, _ := strings.Cut(r.url, "://")
	if !strings.EqualFold(scheme, "http") && !strings.EqualFold(scheme, "https") {
		return nil, permanent("%q is not a URL that begins with http", redact(r.url))
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(r.timeout, requestTimeout))
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, cmp.Or(r.method, http.MethodGet), r.url, nil)
	if err != nil {
		if e, ok := errors.AsType[*url.Error](err); ok {
			err = e.Err // without the URL, which may contain a password
		}
		return nil, permanent("invalid URL: %w", err)
	}
	if req.URL.Host == "" {
		return nil, permanent("%q names no host", redact(r.url))
	}
	maps.Copy(req.Header, r.header)
	client := &c.user
	if r.platform {
		client = &c.platform
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode/100 != 2 {
		return nil, &statusError{url: redact(r.url), code: resp.StatusCode}
	}
	body, err := readLimited(resp.Body, r.limit)
	if err != nil {
		return nil, fmt.Errorf("get %s: %w", redact(r.url), err)
	}
	return body, nil
}

// redact hides the password in a URL, for logs and errors.
func redact(text string) string {
	u, err := url.Parse(text)
	if err != nil {
		return "an invalid URL"
	}
	return u.Redacted()
}

// service is the metadata service of a platform.
type service struct {
	client *Client
	base   string // ends with a slash
	header http.Header
}

// newService returns the service at the URL base. If base is empty, it uses the default URL of
// the platform.
func newService(c *Client, base, defaultURL string) service {
	return service{client: c, base: strings.TrimSuffix(cmp.Or(base, defaultURL), "/") + "/"}
}

func (s service) request(path string, limit int64) request {
	return request{url: s.base + path, header: s.header, limit: limit, platform: true}
}

// check returns an error if the service is not available. It requests a document that exists on
// every machine of the platform.
func (s service) check(ctx context.Context, path string) error {
	_, err := s.client.getOnce(ctx, s.request(path, maxMetadata))
	return err
}

// get downloads a document, with retries. It returns nil if the document does not exist.
func (s service) get(ctx context.Context, path string, limit int64) ([]byte, error) {
	data, err := s.client.get(ctx, s.request(path, limit))
	if notFound(err) {
		return nil, nil
	}
	return data, err
}

// getter is a function that reads a document of a platform. It returns nil if the document does
// not exist.
type getter func(ctx context.Context, path string, limit int64) ([]byte, error)

// word reads a document and returns its first word.
func (get getter) word(ctx context.Context, path string) (string, error) {
	data, err := get(ctx, path, maxMetadata)
	if err != nil {
		return "", err
	}
	word, _, _ := strings.Cut(strings.TrimSpace(string(data)), " ")
	return word, nil
}

// addr reads an IP address from the document at path and passes it to the setter.
func (get getter) addr(ctx context.Context, path string, a *cloudconfig.Addresses, set addressSetter) error {
	data, err := get(ctx, path, maxMetadata)
	if err != nil {
		return err
	}
	addr, err := parseAddr(path, string(data))
	if err != nil {
		return err
	}
	set(a, addr)
	return nil
}

// json decodes a JSON document into the value v. It changes nothing if the document does not
// exist or is empty.
func (get getter) json(ctx context.Context, path string, v any) ([]byte, error) {
	data, err := get(ctx, path, maxMetadata)
	if err != nil || len(data) == 0 {
		return nil, err
	}
	if err := json.Unmarshal(data, v); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return data, nil
}
