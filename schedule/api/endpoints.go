package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/errkind"
)

const (
	// headStart is the time for which a server is the only one that is asked. It is longer than most round
	// trips, but a slow server is not given up: the next one only competes with it.
	headStart = 300 * time.Millisecond
	// choiceTimeout limits the wait for the first server that works.
	choiceTimeout = 15 * time.Second
)

// endpoints are the servers of one cluster. A Client keeps the first one that works, until a request to it fails.
type endpoints struct {
	bases  []string // URLs; immutable
	chosen atomic.Pointer[string]
}

// parseEndpoints returns the base URLs for a list of servers that have the same scheme.
func parseEndpoints(list, scheme string) (bases []string, _ error) {
	for text := range strings.SplitSeq(list, ",") {
		if text = strings.TrimSpace(text); text == "" {
			continue
		}
		u, err := url.Parse(text)
		if err != nil || u.Scheme != scheme || u.Host == "" {
			return nil, fmt.Errorf("unsupported endpoint %q: all in a list must begin with %s://", text, scheme)
		}
		bases = append(bases, u.Scheme+"://"+u.Host+"/fleet/v1/")
	}
	return bases, nil
}

// base returns the URL of the server for the next request.
func (c *Client) base(ctx context.Context) (string, error) {
	if len(c.servers.bases) == 1 {
		return c.servers.bases[0], nil
	}
	if base := c.servers.chosen.Load(); base != nil {
		return *base, nil
	}
	base, err := c.choose(ctx)
	if err == nil {
		c.servers.chosen.Store(&base)
	}
	return base, err
}

// choose asks the servers in turn for the machines, which needs the quorum. If none has it, it returns a server
// that responds at all: that one can tell the reason.
func (c *Client) choose(ctx context.Context) (string, error) {
	type result struct {
		base string
		err  error
	}
	ctx, cancel := context.WithTimeout(ctx, choiceTimeout)
	defer cancel()
	waiting := c.servers.bases
	results := make(chan result, len(waiting))
	var failures []error
	var responder string
	for len(failures) < len(c.servers.bases) {
		var next <-chan time.Time
		if len(waiting) > 0 {
			go func(base string) { results <- result{base, c.probe(ctx, base)} }(waiting[0])
			waiting = waiting[1:]
			next = time.After(headStart)
		}
		select {
		case <-next:
		case r := <-results:
			if r.err == nil || isRefusal(r.err) {
				return r.base, nil
			}
			if _, isResponse := errors.AsType[*Error](r.err); isResponse {
				responder = cmp.Or(responder, r.base)
			}
			failures = append(failures, r.err)
		}
	}
	if responder != "" {
		return responder, nil
	}
	return "", fmt.Errorf("no endpoint answers: %w", errors.Join(failures...))
}

func (c *Client) probe(ctx context.Context, base string) error {
	resp, err := c.requestAt(ctx, base, http.MethodGet, "machines", nil, nil)
	if err != nil {
		return err
	}
	return resp.Body.Close()
}

// request sends a request. If the status of the response is an error, it returns an [*Error].
func (c *Client) request(ctx context.Context, method, path string, query url.Values, in any) (*http.Response, error) {
	base, err := c.base(ctx)
	if err != nil {
		return nil, errkind.MarkIfSafe(err, true) // only probes were sent
	}
	resp, err := c.requestWithFailover(ctx, base, method, path, query, in)
	return resp, markUnavailable(method, path, err)
}

// markUnavailable makes the error of a request match ErrUnavailable, if a retry can help and does no harm.
func markUnavailable(method, path string, err error) error {
	if _, isResponse := errors.AsType[*Error](err); !isResponse {
		return errkind.MarkIfSafe(err, isIdempotent(method, path))
	}
	if isServerFault(err) && isIdempotent(method, path) {
		return errkind.Unavailable(err)
	}
	return err
}

// isIdempotent reports whether a request only reads, gets an image onto a machine, or asks for a backup.
func isIdempotent(method, path string) bool {
	if method == http.MethodPost {
		return idempotentPost.MatchString(path)
	}
	return method == http.MethodGet
}

var idempotentPost = regexp.MustCompile(`^(backup|sizes|secrets/[^/]+/check|units/[^/]+/(check|images|volumes))$`)

// requestWithFailover tries another server if the first one fails, unless the first may have acted on the request.
func (c *Client) requestWithFailover(ctx context.Context, base, method, path string, query url.Values, in any) (*http.Response, error) {
	resp, err := c.requestAt(ctx, base, method, path, query, in)
	if len(c.servers.bases) == 1 || !isServerFault(err) {
		return resp, err
	}
	c.servers.chosen.Store(nil)
	if ctx.Err() != nil || !canRepeat(method, in, err) {
		return nil, err
	}
	other, errOthers := c.base(ctx)
	if errOthers != nil || other == base {
		return nil, err
	}
	return c.requestAt(ctx, other, method, path, query, in)
}

// isServerFault reports whether a server is out of reach, or has no quorum.
func isServerFault(err error) bool {
	if e, isResponse := errors.AsType[*Error](err); isResponse {
		return e.Code == http.StatusServiceUnavailable || strings.HasPrefix(e.Message, storeUnavailable)
	}
	return err != nil && !errors.Is(err, context.Canceled)
}

// canRepeat reports whether a failed request has had no effect, and still has its body.
func canRepeat(method string, in any, err error) bool {
	switch in.(type) {
	case tarBody, duplexBody:
		return false
	}
	return errkind.IsUnsent(err) || method == http.MethodGet
}
