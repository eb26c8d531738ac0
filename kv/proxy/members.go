package proxy

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/wait"
)

const (
	// firstRefresh is the time between two requests for the list of members while no member is known.
	firstRefresh = time.Second
	peerTimeout  = 5 * time.Second
	// maxMembersBody limits the size of a list of members.
	maxMembersBody = 1 << 20
)

// endpoint is a client URL of a member.
type endpoint struct {
	url *url.URL

	mu          sync.Mutex
	failedUntil time.Time // guarded by mu
}

// markFailed makes the proxy skip the endpoint for the given time.
func (e *endpoint) markFailed(wait time.Duration) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.failedUntil = time.Now().Add(wait)
}

func (e *endpoint) failed() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return time.Now().Before(e.failedUntil)
}

// available returns the endpoints that have not failed recently.
func (p *Proxy) available() []*endpoint {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(p.endpoints), (*endpoint).failed)
}

// Run keeps the list of members up to date until ctx ends, and returns the context's error. It
// fails immediately if Config.File is invalid, or if neither Config.File nor Config.PeerURLs
// contains a URL.
func (p *Proxy) Run(ctx context.Context) error {
	defer p.members.CloseIdleConnections()
	defer p.peers.CloseIdleConnections()
	saved, err := load(p.cfg.File)
	if err != nil {
		return err
	}
	p.saved, p.peerURLs = saved, saved
	if len(saved) == 0 {
		p.peerURLs = p.cfg.PeerURLs
	}
	if len(p.peerURLs) == 0 {
		return errNoPeers
	}
	for {
		p.refresh(ctx)
		pause := p.cfg.RefreshInterval
		p.mu.Lock()
		if len(p.endpoints) == 0 {
			pause = min(pause, firstRefresh)
		}
		p.mu.Unlock()
		if wait.Sleep(ctx, pause) != nil {
			return ctx.Err()
		}
	}
}

// refresh updates the list of members. After an error the proxy continues to use the old list.
func (p *Proxy) refresh(ctx context.Context) {
	peerURLs, clientURLs, err := p.findMembers(ctx)
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		level := slog.LevelDebug
		if !p.lost {
			level = slog.LevelWarn // only the first time
		}
		p.lost = true
		p.cfg.Logger.Log(ctx, level, "proxy: cannot get the members from any peer, retrying", "err", err)
		return
	}
	if p.lost {
		p.lost = false
		p.cfg.Logger.Info("proxy: connection to the peers recovered", "peers", peerURLs)
	}
	if p.cfg.File != "" && !slices.Equal(peerURLs, p.saved) {
		if err := save(p.cfg.File, peerURLs); err != nil {
			p.cfg.Logger.Error("proxy: cannot save the peer URLs", "file", p.cfg.File, "err", err)
		} else {
			p.saved = peerURLs
		}
	}
	p.peerURLs = peerURLs
	p.setEndpoints(clientURLs)
}

// setEndpoints replaces the endpoints. An endpoint that was already in the list keeps its state.
func (p *Proxy) setEndpoints(urls []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var next []*endpoint
	for _, s := range urls {
		u, err := url.Parse(s)
		if err != nil || u.Host == "" {
			p.cfg.Logger.Warn("proxy: a member has an invalid client URL", "url", s)
			continue
		}
		i := slices.IndexFunc(p.endpoints, func(e *endpoint) bool { return e.url.String() == s })
		if i >= 0 {
			next = append(next, p.endpoints[i])
		} else {
			next = append(next, &endpoint{url: u})
		}
	}
	rand.Shuffle(len(next), func(i, j int) { next[i], next[j] = next[j], next[i] })
	p.endpoints = next
}

// findMembers asks one peer after the other for the URLs of all members.
func (p *Proxy) findMembers(ctx context.Context) (peerURLs, clientURLs []string, err error) {
	var errs []error
	for _, u := range p.peerURLs {
		peerURLs, clientURLs, err := p.askPeer(ctx, u)
		if err == nil {
			return peerURLs, clientURLs, nil
		}
		errs = append(errs, err)
	}
	return nil, nil, errors.Join(errs...)
}

func (p *Proxy) askPeer(ctx context.Context, peer string) (peerURLs, clientURLs []string, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, strings.TrimSuffix(peer, "/")+"/members", nil)
	if err != nil {
		return nil, nil, err
	}
	resp, err := p.peers.Do(req)
	if err != nil {
		return nil, nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, nil, fmt.Errorf("%s responds with %s", req.URL, resp.Status)
	}
	var members []struct{ PeerURLs, ClientURLs []string }
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxMembersBody)).Decode(&members); err != nil {
		return nil, nil, fmt.Errorf("%s: %w", req.URL, err)
	}
	for _, m := range members {
		peerURLs = append(peerURLs, m.PeerURLs...)
		clientURLs = append(clientURLs, m.ClientURLs...)
	}
	if len(peerURLs) == 0 {
		return nil, nil, fmt.Errorf("%s knows no member", req.URL)
	}
	slices.Sort(peerURLs)
	slices.Sort(clientURLs)
	return peerURLs, slices.Compact(clientURLs), nil
}

// fileJSON is the content of Config.File, as in etcd.
type fileJSON struct{ PeerURLs []string }

// load returns no URLs if the file does not exist.
func load(file string) ([]string, error) {
	if file == "" {
		return nil, nil
	}
	b, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("proxy: %w", err)
	}
	var f fileJSON
	if err := json.Unmarshal(b, &f); err != nil {
		return nil, fmt.Errorf("proxy: %s: %w", file, err)
	}
	return f.PeerURLs, nil
}

// save replaces the file atomically.
func save(file string, peerURLs []string) error {
	b, err := json.Marshal(fileJSON{peerURLs})
	if err != nil {
		return err
	}
	return atomicfile.Write(file, bytes.NewReader(b), atomicfile.Options{Mode: 0o600, DirMode: 0o700, Temp: filepath.Base(file) + ".bak"})
}
