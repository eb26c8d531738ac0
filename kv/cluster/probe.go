//go:build linux

package cluster

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/kv/trust"
)

// ErrNoQuorum means that no member in reach has a majority behind it. Nothing has changed.
var ErrNoQuorum = errors.New("no quorum: this machine does not reach a majority of the store's members")

// CheckQuorum asks all machines at once, and returns ErrNoQuorum after at most four seconds, scaled. That is
// enough for an election. A request to Store fails later, because it tries one machine after the other.
func (n *Node) CheckQuorum(ctx context.Context) error {
	if !n.findMember(ctx, membersPath, n.scale(quorumTimeout)) {
		return cmp.Or(ctx.Err(), ErrNoQuorum)
	}
	return nil
}

// findMember reports whether a member serves a path in time, and makes the client prefer that member.
func (n *Node) findMember(ctx context.Context, path string, limit time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	found := firstOf(ctx, 1, n.id.Machines(), func(ctx context.Context, m trust.Machine) bool { return n.serves(ctx, m, path) })
	return len(found) > 0 && n.client.SetEndpoints(n.endpoints(found...)) == nil
}

// answers reports whether the member on a machine has a quorum and all acknowledged writes.
func (n *Node) answers(ctx context.Context, m trust.Machine) bool {
	ctx, cancel := context.WithTimeout(ctx, n.scale(requestTimeout))
	defer cancel()
	return m.Addr.IsValid() && n.serves(ctx, m, membersPath)
}

func (n *Node) answering(ctx context.Context, enough int, members []Member) []Member {
	return firstOf(ctx, enough, members, func(ctx context.Context, m Member) bool { return n.answers(ctx, m.Machine) })
}

func (n *Node) serves(ctx context.Context, m trust.Machine, path string) bool {
	status, _, err := n.send(ctx, http.MethodGet, "https://"+n.cfg.clientAddr(m.Addr)+path, nil)
	return err == nil && status == http.StatusOK
}

func (n *Node) send(ctx context.Context, method, url string, body []byte) (status int, result []byte, err error) {
	request, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	response, err := n.transport.RoundTrip(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	result, err = io.ReadAll(response.Body)
	return response.StatusCode, result, err
}

// firstOf tests all items at once, and returns the items that pass. It cancels the other tests when it has enough.
func firstOf[T any](ctx context.Context, enough int, items []T, test func(context.Context, T) bool) (passed []T) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var mu sync.Mutex
	var tests sync.WaitGroup
	for _, item := range items {
		tests.Go(func() {
			if test(ctx, item) {
				mu.Lock()
				defer mu.Unlock()
				if passed = append(passed, item); len(passed) == enough {
					cancel()
				}
			}
		})
	}
	tests.Wait()
	return passed
}

// probeProtocol marks the TLS handshake of CheckPorts. A spare fails all other handshakes, so that a
// client tries the next machine and knows that it has sent nothing.
const probeProtocol = "strake-probe"

func (c Config) ports(m trust.Machine) []string {
	return []string{c.clientAddr(m.Addr), c.peerAddr(m.Addr)}
}

// CheckPorts returns an error unless this machine reaches both ports of the store on a member or a spare.
func (n plumbing) CheckPorts(ctx context.Context, m trust.Machine) error {
	d := n.dialer()
	settings := n.id.Client()
	settings.NextProtos = []string{probeProtocol, "http/1.1"}
	addresses := n.cfg.ports(m)
	errs := make([]error, len(addresses))
	var dials sync.WaitGroup
	for i, address := range addresses {
		dials.Go(func() {
			conn, err := d.DialTLS(ctx, address, settings)
			if err != nil {
				errs[i] = fmt.Errorf("connect to %s: %w", address, err)
				return
			}
			conn.Close()
		})
	}
	dials.Wait()
	return cmp.Or(errs...)
}

// holdPorts answers CheckPorts while no member runs.
func (c *controller) holdPorts(ctx context.Context) error {
	if c.held != nil || c.Member() != nil {
		return nil
	}
	settings := &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if !slices.Contains(hello.SupportedProtos, probeProtocol) {
			return nil, errors.New("this machine is a spare")
		}
		return c.id.Server(tls.RequireAndVerifyClientCert), nil
	}}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var serving sync.WaitGroup
	c.held = func() { cancel(); serving.Wait() }
	for _, address := range c.cfg.ports(c.id.Self()) {
		l, err := c.cfg.listenTLS(ctx, address, settings)
		if err != nil {
			c.releasePorts()
			return err
		}
		serving.Go(func() { c.serve(ctx, l, http.NotFoundHandler()) })
	}
	return nil
}

func (c *controller) releasePorts() {
	if c.held != nil {
		c.held()
		c.held = nil
	}
}
