package raftserver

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
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/httppeer"
)

// A member gets a new address in these steps, which need no quorum until the last:
//
//  1. It checks that no copy of it answers at the old address.
//  2. It greets the members and the URLs of its Config. Each side then uses the address of the other for a while.
//  3. When it knows a leader, it commits the address.
//
// A member without a leader greets, too. So it finds the others if they have moved while it was down.
const (
	greetPath     = "/raft/v1/greet"
	greetInterval = time.Second
	greetTimeout  = 2 * time.Second
	// greetingLife is the time for which an address counts that is not committed.
	greetingLife = 10 * time.Second
)

// greeting is the request and the response.
type greeting struct {
	Process string
	// Self has the present URL.
	Self    raftstore.Member
	Cluster raftstore.Cluster
}

func (s *server) greeting(c raftstore.Cluster) greeting {
	g := greeting{Process: s.process, Self: s.self, Cluster: c}
	g.Self.PeerURLs = []string{s.cfg.URL}
	return g
}

// greet reports false if no member of the same cluster answers.
func (s *server) greet(ctx context.Context, url string, own greeting) (answer greeting, ok bool) {
	body, _ := json.Marshal(own) // cannot fail
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url+greetPath, bytes.NewReader(body))
	if err != nil {
		return answer, false
	}
	response, err := s.httpClient(greetTimeout).Do(request)
	if err != nil {
		return answer, false
	}
	defer response.Body.Close()
	err = json.NewDecoder(io.LimitReader(response.Body, 1<<20)).Decode(&answer)
	return answer, err == nil && answer.Cluster.ID == own.Cluster.ID
}

// checkGone does step 1.
func (s *server) checkGone(clusterID uint64, oldURL string) error {
	answer, ok := s.greet(context.Background(), oldURL, s.greeting(raftstore.Cluster{ID: clusterID}))
	if ok && answer.Self.ID == s.self.ID && answer.Process != s.process {
		return fmt.Errorf("%w: this member runs at %s, and %s is a copy of its directory", raftstore.ErrMemberExists, oldURL, s.cfg.Dir)
	}
	return nil
}

func (s *server) serveGreeting(w http.ResponseWriter, r *http.Request) {
	select {
	case <-s.opened:
	default:
		http.Error(w, "the member is starting", http.StatusServiceUnavailable)
		return
	}
	var g greeting
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<20)).Decode(&g); err != nil || len(g.Self.PeerURLs) != 1 {
		http.Error(w, "malformed greeting", http.StatusBadRequest)
		return
	}
	if _, err := s.checkURLOfClient(r, g.Self.PeerURLs[0]); err != nil {
		http.Error(w, err.Error(), http.StatusForbidden)
		return
	}
	own := s.greeting(s.node.Cluster())
	if g.Cluster.ID == own.Cluster.ID {
		s.noteAddress(g.Self)
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(own) // the other member greets again
}

// noteAddress uses the address of a member that the node accepts as a peer.
func (s *server) noteAddress(m raftstore.Member) {
	if m.ID != s.self.ID && s.handler.Contact(m) == nil {
		s.book.note(m)
	}
}

// keepInTouch does steps 2 and 3 until the node ends.
func (s *server) keepInTouch() {
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		<-s.node.Done()
		cancel()
	}()
	for ok := true; ok; ok = wait.Sleep(ctx, greetInterval) == nil {
		c := s.node.Cluster()
		hasMoved := slices.ContainsFunc(c.Members, func(m raftstore.Member) bool { return m.ID == s.self.ID && !slices.Contains(m.PeerURLs, s.cfg.URL) })
		if hasMoved || s.node.Status().Leader == 0 {
			s.greetAll(ctx, c)
		}
		if !hasMoved {
			continue
		}
		if err := s.commitAddress(ctx, c); err != nil {
			s.cfg.Logger.Debug("raftserver: failed to record the new URL, retrying", "url", s.cfg.URL, "err", err)
		} else {
			s.cfg.Logger.Info("raftserver: the cluster has recorded the new URL", "url", s.cfg.URL)
		}
	}
}

func (s *server) greetAll(ctx context.Context, c raftstore.Cluster) {
	urls := slices.Concat(s.cfg.Initial, s.cfg.Join)
	for _, m := range c.Members {
		urls = append(urls, m.PeerURLs...)
	}
	var greetings sync.WaitGroup
	defer greetings.Wait()
	for _, url := range slices.Compact(slices.Sorted(slices.Values(urls))) {
		greetings.Go(func() {
			if answer, ok := s.greet(ctx, url, s.greeting(c)); ok {
				s.handler.Learn(answer.Cluster)
				s.noteAddress(answer.Self)
			}
		})
	}
}

// commitAddress first takes the address from a member that has had it, so that two members can swap theirs.
func (s *server) commitAddress(ctx context.Context, c raftstore.Cluster) (err error) {
	ctx, cancel := context.WithTimeout(ctx, greetTimeout)
	defer cancel()
	for _, m := range c.Members {
		if m.ID != s.self.ID && slices.Contains(m.PeerURLs, s.cfg.URL) {
			scheme, _, _ := strings.Cut(s.cfg.URL, "://")
			err = s.node.UpdatePeer(ctx, m.ID, []string{fmt.Sprintf("%s://moved-%x.invalid:1", scheme, m.ID)})
		}
	}
	return errors.Join(err, s.node.UpdatePeer(ctx, s.self.ID, []string{s.cfg.URL}))
}

// SetPeer implements [raftstore.Transport].
func (s *server) SetPeer(m raftstore.Member) { s.book.setPeer(m) }

// RemovePeer implements [raftstore.Transport].
func (s *server) RemovePeer(id uint64) { s.book.removePeer(id) }

// addressBook gives the transport the address from the last greeting of a peer, or else the committed one.
type addressBook struct {
	transport *httppeer.Transport

	mu    sync.Mutex
	peers map[uint64]*address // guarded by mu
}

type address struct {
	committed raftstore.Member
	greeted   []string    // nil without a greeting
	expiry    *time.Timer // of greeted; may be nil
	used      []string
}

func (b *addressBook) setPeer(m raftstore.Member) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.peers == nil {
		b.peers = map[uint64]*address{}
	}
	a := cmp.Or(b.peers[m.ID], &address{})
	a.committed = m
	b.peers[m.ID] = a
	b.use(a)
}

func (b *addressBook) removePeer(id uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.peers, id)
	b.transport.RemovePeer(id)
}

func (b *addressBook) note(m raftstore.Member) {
	b.mu.Lock()
	defer b.mu.Unlock()
	a := b.peers[m.ID]
	if a == nil {
		return
	}
	if a.expiry == nil {
		a.expiry = time.AfterFunc(greetingLife, func() { b.forget(m.ID) })
	}
	a.expiry.Reset(greetingLife)
	a.greeted = m.PeerURLs
	b.use(a)
}

func (b *addressBook) forget(id uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if a := b.peers[id]; a != nil {
		a.greeted = nil
		b.use(a)
	}
}

// use tells the transport of a change. The caller holds mu.
func (b *addressBook) use(a *address) {
	m := a.committed
	if a.greeted != nil {
		m.PeerURLs = a.greeted
	}
	if !slices.Equal(a.used, m.PeerURLs) {
		a.used = m.PeerURLs
		b.transport.SetPeer(m)
	}
}

// close makes the timers do nothing.
func (b *addressBook) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	clear(b.peers)
}
