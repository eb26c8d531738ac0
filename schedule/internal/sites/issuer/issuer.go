// Package issuer gets the certificates for the proxies of package ingress.
//
// One machine runs an [Issuer]. It orders certificates from an ACME certificate authority (CA), and
// stores them as [Secrets]. The caller reads them on each machine and passes them to the Proxy:
//
//	CA <--- Issuer ---> Secrets ---> caller ---> Proxy ---> HAProxy <--- clients, and the CA's challenge
//
// Most tests are in package ingress, because they need a proxy.
package issuer

import (
	"cmp"
	"context"
	"crypto"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/crypto/acme"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/sites/hostcert"
)

// Issuer orders and renews certificates. It accepts the CA's terms of service. A name is due if it has no
// certificate, if two thirds of the lifetime have passed, or if the certificate is from another directory.
// It is also due if the CA's renewal information (ARI) says so, which the issuer reads twice a day.
// A certificate that the user has set is never due. Nor is a name without a secret, while the certificate in
// another secret covers it. For each name that is due, the issuer
//
//  1. waits for the time of the next try in the store,
//  2. stores the time of the try after that, by compare-and-swap,
//  3. orders the certificate in a goroutine of its own, and stores it as a secret,
//  4. deletes the record of step 2, or adds the reason of the failure to it.
//
// Step 2 comes before the order. So a process that crashes again and again keeps the back-off, and only one
// of two issuers begins an order. All state is in the store, so another machine can continue at any moment.
//
// [EndPauses] shortens the wait of step 1, and so does a change of the addresses of the name.
type Issuer struct {
	cfg     Config // immutable
	changed chan struct{}

	mu       sync.Mutex
	names    []string          // guarded by mu; nil before the first SetNames; the elements are immutable
	ordering map[string]bool   // guarded by mu
	advice   map[string]advice // guarded by mu; by Certificate.Order.ID
}

// Config configures an [Issuer]. Secrets, Store and Key are required.
type Config struct {
	// Directory is the URL of the CA's ACME directory. Default: Let's Encrypt.
	Directory string
	// Email is the contact of the account. A change reaches the CA with the next order.
	Email string
	// HTTPClient connects to the CA. Default: http.DefaultClient.
	HTTPClient *http.Client
	Secrets    Secrets
	// LookupHost finds the addresses of a name, as [net.Resolver.LookupHost] does. Default: no lookups.
	LookupHost func(ctx context.Context, name string) ([]string, error)
	// Store holds the failure and the back-off of each name, in the directory Key.
	Store kv.Store
	Key   string
	// AccountDelay is the time that all proxies need to learn a new [Thumbprint]. An issuer orders
	// nothing for this long after it first sees the account. Default: 15 seconds.
	AccountDelay time.Duration
	// RetryDelay follows the first failed order of a name. It doubles with each failure, up to 256 times
	// its value, or 1440 times for a name without a valid certificate. It is also the interval at which
	// the issuer reads the secrets, and looks up the names whose order has failed. Default: one minute.
	RetryDelay time.Duration
	// Now is the clock for expiry and back-off. Default: time.Now.
	Now func() time.Time
	// Logger receives the result of each order. Default: no log.
	Logger *slog.Logger
}

const (
	storeTimeout = 10 * time.Second
	orderTimeout = 5 * time.Minute
	// orderSpacing keeps many new names below the CA's limit of requests per second.
	orderSpacing = 500 * time.Millisecond
	// maxRetryAfter limits the harm of a wrong header. The longest limit of Let's Encrypt lasts a week.
	maxRetryAfter = 8 * 24 * time.Hour
)

// New returns an issuer without names.
func New(cfg Config) *Issuer {
	cfg.Directory = cmp.Or(cfg.Directory, acme.LetsEncryptURL)
	cfg.AccountDelay, cfg.RetryDelay = cmp.Or(cfg.AccountDelay, 15*time.Second), cmp.Or(cfg.RetryDelay, time.Minute)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.HTTPClient = cmp.Or(cfg.HTTPClient, http.DefaultClient)
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	return &Issuer{cfg: cfg, changed: make(chan struct{}, 1), ordering: map[string]bool{}, advice: map[string]advice{}}
}

// SetNames replaces the host names that need a certificate. It ignores names that fail [ingress.CheckName], such
// as wildcards, and never blocks. The secret of a removed name stays.
func (i *Issuer) SetNames(names []string) {
	valid := []string{}
	for _, name := range names {
		if ingress.CheckName(name) == nil {
			valid = append(valid, strings.ToLower(name))
		}
	}
	slices.Sort(valid)
	valid = slices.Compact(valid)
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.names == nil || !slices.Equal(i.names, valid) {
		i.names = valid
		wait.Notify(i.changed)
	}
}

// Run creates the key of the account if there is none, and orders certificates until ctx ends. Then it
// returns nil, and may be called again. It fails only for an invalid Config.
func (i *Issuer) Run(ctx context.Context) error {
	if i.cfg.Secrets == nil || i.cfg.Store == nil || kv.Clean(i.cfg.Key) == "/" {
		return errors.New("the issuer needs Secrets, Store and Key")
	}
	var orders sync.WaitGroup
	defer orders.Wait()
	orders.Go(func() { i.followAttempts(ctx) })
	orders.Go(func() { i.followAddresses(ctx) })
	var thumbprint string
	var known time.Time // when the proxies know the thumbprint
	for ctx.Err() == nil {
		delay := i.cfg.RetryDelay
		key, current, err := i.account(ctx)
		if err == nil {
			if current != thumbprint {
				thumbprint, known = current, time.Now().Add(i.cfg.AccountDelay)
			}
			if delay = time.Until(known); delay <= 0 {
				delay, err = i.startOrders(ctx, key, &orders)
			}
		}
		if err != nil && ctx.Err() == nil {
			i.cfg.Logger.Warn("failed to check the certificates", "error", err)
		}
		select {
		case <-ctx.Done():
		case <-i.changed:
		case <-time.After(delay):
		}
	}
	return nil
}

// startOrders does the steps 1 and 2 for all names. It returns the time until it has more to do.
func (i *Issuer) startOrders(ctx context.Context, key crypto.Signer, orders *sync.WaitGroup) (time.Duration, error) {
	i.mu.Lock()
	names := i.names
	i.mu.Unlock()
	delay := i.cfg.RetryDelay
	attempts, err := i.attempts(ctx, kv.GetOptions{})
	if err != nil || names == nil {
		return delay, err
	}
	var errs []error
	var ask []ingress.Certificate
	shared := sharedCertificates{secrets: i.cfg.Secrets}
	for name, a := range attempts {
		// A removed name keeps its back-off, because it may return.
		if !slices.Contains(names, name) && !i.isOrdering(name) && i.cfg.Now().After(a.NextTry) {
			errs = append(errs, i.deleteAttempt(ctx, name, a))
		}
	}
	for _, name := range names {
		if i.isOrdering(name) {
			continue
		}
		cert, err := i.ownOrShared(ctx, name, &shared)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		a, now := attempts[name], i.cfg.Now()
		isAdvised, mustAsk := i.adviceFor(cert, now)
		if mustAsk {
			ask = append(ask, cert)
		}
		isAdvised = isAdvised || a.Advised != "" && a.Advised == cert.Order.ID
		if !i.isDue(cert) && !isAdvised {
			if !cert.Own {
				delay = min(delay, cert.Renews.Sub(now))
			}
			errs = append(errs, i.deleteAttempt(ctx, name, a))
			continue
		}
		if account := i.cfg.Directory + " " + i.cfg.Email; a.Account != account {
			a = attempt{Account: account, index: a.index} // the change may have removed the cause
		}
		if now.Before(a.NextTry) {
			delay = min(delay, a.NextTry.Sub(now))
			continue
		}
		a.Count++
		a.IsRunning = true
		a.Budget = a.Budget.spend(now, i.cfg.RetryDelay)
		a.NextTry = i.nextTry(a, cert)
		if isAdvised {
			a.Advised = cert.Order.ID
		}
		if a, err = i.putAttempt(ctx, name, a); err != nil {
			errs = append(errs, ignoreConflict(err))
			continue
		}
		i.setOrdering(name, true)
		orders.Go(func() {
			defer wait.Notify(i.changed)
			defer i.setOrdering(name, false)
			i.runOrder(ctx, key, name, a, cert)
		})
		if wait.Sleep(ctx, orderSpacing) != nil {
			break
		}
	}
	if ask != nil {
		orders.Go(func() { i.askForAdvice(ctx, ask) })
	}
	return delay, errors.Join(errs...)
}

// ownOrShared returns the certificate in the secret of a name. Without that secret, it returns a valid one of
// the user that covers the name.
func (i *Issuer) ownOrShared(ctx context.Context, name string, shared *sharedCertificates) (ingress.Certificate, error) {
	cert, err := i.certificate(ctx, name)
	hasSecret := cert.Own || cert.Order.Directory != ""
	if err != nil || hasSecret {
		return cert, err
	}
	other, found, err := shared.find(ctx, name, i.cfg.Now())
	if found && other.Own && other.Problem == "" {
		return other, nil
	}
	return cert, err
}

// runOrder does the steps 3 and 4.
func (i *Issuer) runOrder(ctx context.Context, key crypto.Signer, name string, a attempt, old ingress.Certificate) {
	if addresses := i.addresses(ctx, name); a.hasMovedTo(addresses) {
		a.Addresses = addresses
		a.Count = 1 // the CA may see the change a little later
	}
	err := i.renew(ctx, key, name)
	switch {
	case ctx.Err() != nil:
		return
	case err == nil:
		err = i.deleteAttempt(ctx, name, a)
	default:
		if refusal, ok := errors.AsType[*acme.Error](err); ok {
			now := i.cfg.Now()
			a.RetryAfter = now.Add(retryAfter(refusal.Header, now))
		}
		a.IsRunning = false
		a.Failure = hostcert.OneLine(err.Error())
		a.NextTry = i.nextTry(a, old)
		i.cfg.Logger.Warn("failed to order a certificate", "host", name, "error", a.Failure, "retry", a.NextTry)
		_, err = i.putAttempt(ctx, name, a)
	}
	if err = ignoreConflict(err); err != nil {
		i.cfg.Logger.Warn("failed to store the result of an order", "host", name, "error", err)
	}
}

// renew orders a certificate and stores it.
func (i *Issuer) renew(ctx context.Context, key crypto.Signer, name string) error {
	ctx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()
	bundle, err := i.order(ctx, key, name)
	if err != nil {
		return err
	}
	secret := append([]byte(hostcert.OrderedFrom+i.cfg.Directory+"\n"), bundle...)
	// A CA limits the certificates for a name, so a short outage of the store must not lose this one.
	var old ingress.Certificate
	err = wait.Until(ctx, func() (err error) {
		if old, err = i.certificate(ctx, name); err != nil || old.Own { // the user may have set one meanwhile
			return err
		}
		return i.setSecret(ctx, ingress.SecretName(name), secret)
	})
	if err != nil || old.Own {
		return err
	}
	cert := ingress.Inspect(name, secret, i.cfg.Now())
	if i.isDue(cert) { // without a back-off, orders would follow each other without end
		return errors.New("the new certificate is already due for renewal: check the clock of this machine")
	}
	i.cfg.Logger.Info("stored a new certificate", "host", name, "expires", cert.Expires)
	return nil
}

func (i *Issuer) isDue(c ingress.Certificate) bool {
	return !c.Own && (c.Order.Directory != i.cfg.Directory || !i.cfg.Now().Before(c.Renews))
}

// nextTry returns the end of the pause after an order. A CA blocks a name that fails several times a day for months.
func (i *Issuer) nextTry(a attempt, c ingress.Certificate) time.Time {
	limit := time.Duration(256)
	if c.Expires.IsZero() || c.Problem != "" {
		limit = 24 * 60
	}
	backoff := i.cfg.RetryDelay * min(1<<min(max(a.Count-1, 0), 11), limit)
	return i.earliest(a, i.cfg.Now().Add(backoff), maxDebtOfIssuer)
}

func (i *Issuer) isOrdering(name string) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.ordering[name]
}

func (i *Issuer) setOrdering(name string, ordering bool) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if ordering {
		i.ordering[name] = true
	} else {
		delete(i.ordering, name)
	}
}

func (i *Issuer) setSecret(ctx context.Context, name string, value []byte) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	if err := i.cfg.Secrets.Set(ctx, name, value); err != nil {
		return fmt.Errorf("store the secret %s: %w", name, err)
	}
	return nil
}

// attempt is the record of a name whose order is running or has failed.
type attempt struct {
	Account string    `json:"account"` // the directory and the e-mail address
	Count   int       `json:"count"`   // orders since the last success, or the last change of Addresses
	NextTry time.Time `json:"nextTry"`
	Failure string    `json:"failure,omitempty"`
	// Advised is the ID of a certificate that the CA wants replaced. The next issuer then keeps the record,
	// also before it has the advice itself.
	Advised string `json:"advised,omitempty"`

	IsRunning  bool      `json:"running,omitempty"`   // also after a crash during the order
	Addresses  string    `json:"addresses,omitempty"` // of the name before the last order; see Issuer.addresses
	RetryAfter time.Time `json:"retryAfter,omitzero"` // the CA wants no order before it
	Budget     budget    `json:"budget,omitzero"`

	index uint64 // 0 if the record is not in the store
}

// attempts reads all records, by name. A stale read is safe, because all writes are conditional.
func (i *Issuer) attempts(ctx context.Context, opts kv.GetOptions) (map[string]attempt, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	dir, err := i.cfg.Store.Get(ctx, i.cfg.Key, opts)
	if err != nil && !errors.Is(err, kv.ErrKeyNotFound) {
		return nil, fmt.Errorf("read the orders of certificates: %w", err)
	}
	all := map[string]attempt{}
	for _, n := range dir.Node.Nodes {
		var a attempt
		if json.Unmarshal([]byte(n.Value), &a) != nil {
			a = attempt{} // the next order replaces a damaged record
		}
		a.index = n.ModifiedIndex
		all[kv.Base(n.Key)] = a
	}
	return all, nil
}

// putAttempt writes a record unless it has changed since the read, and returns it with its new index.
func (i *Issuer) putAttempt(ctx context.Context, name string, a attempt) (attempt, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	value, err := json.Marshal(a)
	if err != nil {
		return a, err
	}
	var ev kv.Event
	if key := kv.Join(i.cfg.Key, name); a.index == 0 {
		ev, err = i.cfg.Store.Create(ctx, key, string(value), kv.CreateOptions{})
	} else {
		ev, err = i.cfg.Store.CompareAndSwap(ctx, key, string(value), kv.Condition{PrevIndex: a.index}, kv.UpdateOptions{})
	}
	a.index = ev.Node.ModifiedIndex
	return a, err
}

// deleteAttempt deletes a record unless it has changed since the read.
func (i *Issuer) deleteAttempt(ctx context.Context, name string, a attempt) error {
	if a.index == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	_, err := i.cfg.Store.CompareAndDelete(ctx, kv.Join(i.cfg.Key, name), kv.Condition{PrevIndex: a.index})
	return ignoreConflict(err)
}

// ignoreConflict returns nil if a write has failed because another issuer was faster.
func ignoreConflict(err error) error {
	if errors.Is(err, kv.ErrKeyExists) || errors.Is(err, kv.ErrCompareFailed) || errors.Is(err, kv.ErrKeyNotFound) {
		return nil
	}
	return err
}
