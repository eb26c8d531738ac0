package raftserver

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/raftstore"
)

// A new member joins in these steps:
//
//  1. It posts its URL to a running member.
//  2. That member adds it as a learner, and answers with the cluster. A repeated request gets the same answer.
//  3. The new member opens its node, and the leader sends it the state.
//  4. The leader gives it a vote when it has caught up.
const (
	joinPath = "/raft/v1/join"
	// joinTimeout limits one request. The server gives up earlier, so that its reason arrives.
	joinTimeout = 10 * time.Second
	joinPause   = 250 * time.Millisecond
)

// errRefused marks a failure that a repeated request would have, too.
var errRefused = errors.New("refused")

// join does step 1. It repeats the request until a member accepts or refuses it.
func (s *server) join(ctx context.Context) (*raftstore.Cluster, error) {
	client := s.httpClient(joinTimeout)
	reasons := make([]error, len(s.cfg.Join))
	for {
		for i, member := range s.cfg.Join {
			cluster, err := s.askToJoin(ctx, client, member)
			if err == nil || errors.Is(err, errRefused) {
				return cluster, err
			}
			if ctx.Err() == nil || reasons[i] == nil {
				reasons[i] = err
			}
		}
		s.cfg.Logger.Debug("raftserver: failed to join, retrying", "err", errors.Join(reasons...))
		if err := wait.Sleep(ctx, joinPause); err != nil {
			return nil, fmt.Errorf("join: %w: %w", err, errors.Join(reasons...))
		}
	}
}

func (s *server) httpClient(timeout time.Duration) *http.Client {
	transport := &http.Transport{DisableKeepAlives: true}
	if s.tls != nil {
		transport.TLSClientConfig = s.tls.Client()
	}
	return &http.Client{Transport: transport, Timeout: timeout}
}

func (s *server) askToJoin(ctx context.Context, client *http.Client, member string) (*raftstore.Cluster, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, member+joinPath+"?url="+url.QueryEscape(s.cfg.URL), nil)
	if err != nil {
		return nil, err
	}
	response, err := client.Do(request)
	if err != nil {
		if isCertificateError(err) {
			return nil, fmt.Errorf("join %w: %w", errRefused, err)
		}
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, 16<<20))
	reason := strings.TrimSpace(string(body[:min(len(body), 1000)]))
	switch status := response.StatusCode; {
	case err != nil:
		return nil, err
	case status == http.StatusOK:
		cluster := new(raftstore.Cluster)
		return cluster, json.Unmarshal(body, cluster)
	case status == http.StatusConflict:
		return nil, fmt.Errorf("join %w by %s: %w: remove the member %s first", errRefused, member, raftstore.ErrMemberExists, s.cfg.URL)
	case status < http.StatusInternalServerError:
		return nil, fmt.Errorf("join %w by %s: %s", errRefused, member, reason)
	}
	return nil, fmt.Errorf("%s: %s", member, reason)
}

// isCertificateError reports whether one side of a handshake has rejected the other.
func isCertificateError(err error) bool {
	_, isRejectedHere := errors.AsType[*tls.CertificateVerificationError](err)
	op, isNetwork := errors.AsType[*net.OpError](err)
	return isRejectedHere || isNetwork && op.Op == "remote error"
}

// serveJoin does step 2.
func (s *server) serveJoin(w http.ResponseWriter, r *http.Request) {
	u, err := s.checkURLOfClient(r, r.URL.Query().Get("url"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusForbidden)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), joinTimeout/2)
	defer cancel()
	switch cluster, err := s.addLearner(ctx, u); {
	case errors.Is(err, raftstore.ErrOtherStorage):
		http.Error(w, err.Error(), http.StatusConflict)
	case err != nil:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	default:
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(cluster) // the new member asks again
	}
}

// checkURLOfClient accepts only a host that the certificate of the client names.
func (s *server) checkURLOfClient(r *http.Request, text string) (*url.URL, error) {
	u, err := s.cfg.parse(text)
	if err == nil && s.tls != nil { // the listener has verified the certificate
		err = r.TLS.PeerCertificates[0].VerifyHostname(u.Hostname())
	}
	return u, err
}

// unusedName returns the name for a new member. Another member may have begun at its address.
func (s *server) unusedName(u *url.URL) string {
	name := u.Host
	for n := 2; slices.ContainsFunc(s.node.Members(), func(m raftstore.Member) bool { return m.Name == name }); n++ {
		name = fmt.Sprint(u.Host, "-", n)
	}
	return name
}

// addLearner fails with ErrOtherStorage if a member at the URL has run before.
func (s *server) addLearner(ctx context.Context, u *url.URL) (c raftstore.Cluster, _ error) {
	select {
	case <-s.opened:
	default:
		return c, errors.New("the member is starting")
	}
	if _, err := s.node.AddLearner(ctx, s.unusedName(u), []string{u.String()}); err != nil && !errors.Is(err, raftstore.ErrMemberExists) {
		return c, err
	}
	if _, err := s.node.ReadBarrier(ctx); err != nil {
		return c, err
	}
	c = s.node.Cluster()
	switch i := slices.IndexFunc(c.Members, func(m raftstore.Member) bool { return slices.Contains(m.PeerURLs, u.String()) }); {
	case i < 0:
		return c, raftstore.ErrUnknownMember // it was removed at once
	case !c.Members[i].Learner, c.Members[i].Storage != 0:
		return c, raftstore.ErrOtherStorage
	}
	return c, nil
}
