package auth

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"

	"golang.org/x/crypto/bcrypt"
)

const (
	bcryptCost = 10 // as in etcd 3.4
	maxBcrypt  = 72 // bytes; bcrypt ignores the rest of a password
)

// mac is an HMAC of a password.
type mac [sha256.Size]byte

// passwords creates and checks bcrypt hashes. It is safe for concurrent use. A check has these
// steps:
//
//  1. If the same password was correct before, return.
//  2. If the same check is already running, wait for its result.
//  3. Wait for a free slot, run bcrypt, and remember a correct password.
type passwords struct {
	cost       int
	key        [32]byte      // of the HMACs; random in each process
	slots      chan struct{} // contains an item for each running bcrypt
	maxWaiting int

	mu      sync.Mutex     // guards the fields below
	correct map[string]mac // the last correct password of each hash
	checks  map[checkKey]*check
	waiting int // number of calls that wait for a slot
}

type checkKey struct {
	hash string
	mac  mac
}

// A check is one bcrypt comparison in progress, shared by all callers that need its result.
// Read `ok` and `err` only after `done` is closed.
type check struct {
	done chan struct{}
	ok   bool
	err  error
}

func newPasswords(cost, concurrent, maxWaiting int) *passwords {
	p := &passwords{
		cost: cost, slots: make(chan struct{}, concurrent), maxWaiting: maxWaiting,
		correct: make(map[string]mac), checks: make(map[checkKey]*check),
	}
	_, _ = rand.Read(p.key[:]) // never fails
	return p
}

// check reports whether a password matches a hash.
func (p *passwords) check(ctx context.Context, hash, password string) (bool, error) {
	k := checkKey{hash: hash, mac: p.sum(password)}
	for {
		p.mu.Lock()
		if known, ok := p.correct[hash]; ok && hmac.Equal(known[:], k.mac[:]) {
			p.mu.Unlock()
			return true, nil
		}
		c, joined := p.checks[k]
		if !joined {
			c = &check{done: make(chan struct{})}
			p.checks[k] = c
		}
		p.mu.Unlock()
		if !joined {
			p.run(ctx, k, c, password)
			return c.ok, c.err
		}
		select {
		case <-c.done:
		case <-ctx.Done():
			return false, ctx.Err()
		}
		// Use the shared result, unless the caller that ran the check was canceled. In that
		// case, retry.
		if c.err == nil || errors.Is(c.err, ErrBusy) {
			return c.ok, c.err
		}
	}
}

func (p *passwords) sum(password string) (m mac) {
	h := hmac.New(sha256.New, p.key[:])
	h.Write([]byte(password))
	h.Sum(m[:0])
	return m
}

// run runs a check and passes the result to all callers that wait for it.
func (p *passwords) run(ctx context.Context, k checkKey, c *check, password string) {
	c.err = p.limited(ctx, func() error {
		err := bcrypt.CompareHashAndPassword([]byte(k.hash), truncate(password))
		c.ok = err == nil
		return nil // an invalid hash matches no password
	})
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.checks, k)
	if c.ok {
		p.correct[k.hash] = k.mac
	}
	close(c.done)
}

// hash returns the hash of a new password.
func (p *passwords) hash(ctx context.Context, password string) (hash string, err error) {
	err = p.limited(ctx, func() error {
		b, err := bcrypt.GenerateFromPassword(truncate(password), p.cost)
		if err != nil {
			return fmt.Errorf("hash password: %w", err)
		}
		hash = string(b)
		return nil
	})
	return hash, err
}

// dummyHash returns a hash that no password matches. Unknown users are checked against it, so
// that the response time does not reveal which users exist. The hash differs per name: with a
// common hash, concurrent checks could share one bcrypt run and finish suspiciously fast.
func (p *passwords) dummyHash(name string) string {
	salt := p.sum(name)
	return fmt.Sprintf("$2a$%02d$%x%s", p.cost, salt[:11], strings.Repeat(".", 31))
}

func truncate(password string) []byte {
	return []byte(password[:min(len(password), maxBcrypt)])
}

// limited waits for a free slot and runs f.
func (p *passwords) limited(ctx context.Context, f func() error) error {
	select {
	case p.slots <- struct{}{}:
	default:
		if err := p.wait(ctx); err != nil {
			return err
		}
	}
	defer func() { <-p.slots }()
	return f()
}

// wait waits for a free slot, or returns ErrBusy if too many calls are waiting.
func (p *passwords) wait(ctx context.Context) error {
	p.mu.Lock()
	if p.waiting >= p.maxWaiting {
		p.mu.Unlock()
		return ErrBusy
	}
	p.waiting++
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.waiting--
	}()
	select {
	case p.slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// forget removes the remembered passwords whose hash no longer belongs to a user.
func (p *passwords) forget(users map[string]account) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.correct) == 0 {
		return
	}
	stored := make(set, len(users))
	for _, u := range users {
		stored[u.Hash] = struct{}{}
	}
	maps.DeleteFunc(p.correct, func(hash string, _ mac) bool { return !stored.has(hash) })
}
