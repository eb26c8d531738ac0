package issuer

import (
	"context"
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"

	"golang.org/x/crypto/acme"

	"github.com/strakeproject/strake/schedule/internal/sites/hostcert"
)

// AccountSecret is the name of the secret with the key of the ACME account. The key is the same for all
// directories, so the thumbprint survives a change of the CA.
const AccountSecret = "acme-account"

// Thumbprint returns the value for [ingress.Routes]. It is empty until an [Issuer] has created the account's key.
func Thumbprint(ctx context.Context, secrets Secrets) (string, error) {
	_, thumbprint, err := readAccount(ctx, secrets)
	return thumbprint, err
}

// readAccount returns the key of the account, or nil if there is none.
func readAccount(ctx context.Context, secrets Secrets) (key crypto.Signer, thumbprint string, err error) {
	secret, err := getSecret(ctx, secrets, AccountSecret)
	if secret == nil {
		return nil, "", err
	}
	if block, _ := pem.Decode(secret); block != nil {
		parsed, _ := x509.ParsePKCS8PrivateKey(block.Bytes) // nil after an error
		key, _ = parsed.(crypto.Signer)
	}
	if key == nil {
		return nil, "", fmt.Errorf("the secret %s is not a PKCS #8 key: remove it to get a new account", AccountSecret)
	}
	if thumbprint, err = acme.JWKThumbprint(key.Public()); err != nil {
		return nil, "", fmt.Errorf("the secret %s: %w", AccountSecret, err)
	}
	return key, thumbprint, nil
}

// account is like readAccount, but creates a missing key. If two issuers do so at once, the later write
// wins. Both read the key again after AccountDelay, before they use it.
func (i *Issuer) account(ctx context.Context) (key crypto.Signer, thumbprint string, err error) {
	if key, thumbprint, err = readAccount(ctx, i.cfg.Secrets); key != nil || err != nil {
		return key, thumbprint, err
	}
	key, secret, err := hostcert.NewKey()
	if err == nil {
		err = i.setSecret(ctx, AccountSecret, secret)
	}
	if err == nil {
		thumbprint, err = acme.JWKThumbprint(key.Public())
	}
	return key, thumbprint, err
}

// order gets a certificate with a new key from the CA, and returns both as PEM.
func (i *Issuer) order(ctx context.Context, account crypto.Signer, name string) ([]byte, error) {
	client := &acme.Client{Key: account, DirectoryURL: i.cfg.Directory, HTTPClient: i.cfg.HTTPClient, UserAgent: "strake", RetryBackoff: i.retryRequest}
	if err := i.register(ctx, client); err != nil {
		return nil, fmt.Errorf("register at the CA: %w", err)
	}
	order, err := client.AuthorizeOrder(ctx, acme.DomainIDs(name))
	if err != nil {
		return nil, fmt.Errorf("create the order: %w", err)
	}
	for _, url := range order.AuthzURLs {
		if err := authorize(ctx, client, url); err != nil {
			return nil, fmt.Errorf("answer the challenge on port 80: %w", err)
		}
	}
	key, bundle, err := hostcert.NewKey()
	if err != nil {
		return nil, err
	}
	chain, err := finalize(ctx, client, order, name, key)
	if err != nil {
		return nil, fmt.Errorf("finalize the order: %w", err)
	}
	for _, der := range chain {
		bundle = append(bundle, hostcert.EncodeCert(der)...)
	}
	_, bundle, err = hostcert.ParseBundle(name, bundle)
	return bundle, err
}

// register finds or creates the account. Each order does so, because the directory may be new to the key.
func (i *Issuer) register(ctx context.Context, client *acme.Client) error {
	account := &acme.Account{}
	if i.cfg.Email != "" {
		account.Contact = []string{"mailto:" + i.cfg.Email}
	}
	_, err := client.Register(ctx, account, acme.AcceptTOS)
	if !errors.Is(err, acme.ErrAccountAlreadyExists) {
		return err
	}
	if i.cfg.Email != "" {
		if _, err := client.UpdateReg(ctx, account); err != nil { // a wrong address must not prevent a renewal
			i.cfg.Logger.Warn("failed to update the e-mail address of the ACME account", "error", hostcert.OneLine(err.Error()))
		}
	}
	return nil
}

// authorize asks the CA to send its HTTP-01 challenge, and waits for the result.
func authorize(ctx context.Context, client *acme.Client, url string) error {
	authz, err := client.GetAuthorization(ctx, url)
	if err != nil || authz.Status == acme.StatusValid {
		return err
	}
	n := slices.IndexFunc(authz.Challenges, func(c *acme.Challenge) bool { return c.Type == "http-01" })
	if n < 0 {
		return errors.New("the CA does not offer the challenge http-01")
	}
	if challenge := authz.Challenges[n]; challenge.Status == acme.StatusPending { // an earlier order may have begun it
		if _, err := client.Accept(ctx, challenge); err != nil {
			return err
		}
	}
	_, err = client.WaitAuthorization(ctx, url)
	return err
}

// finalize sends the signing request, and returns the chain.
func finalize(ctx context.Context, client *acme.Client, order *acme.Order, name string, key crypto.Signer) ([][]byte, error) {
	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: []string{name}}, key)
	if err != nil {
		return nil, err
	}
	if _, err := client.WaitOrder(ctx, order.URI); err != nil {
		return nil, err
	}
	chain, _, err := client.CreateOrderCert(ctx, order.FinalizeURL, request, true)
	if _, refused := errors.AsType[*acme.Error](err); err == nil || refused {
		return chain, err
	}
	// CreateOrderCert polls the URL in the header Location, which some CAs omit. The answer may also be lost.
	if done, waitErr := client.WaitOrder(ctx, order.URI); waitErr != nil {
		return nil, waitErr
	} else if done.Status == acme.StatusValid {
		return client.FetchCert(ctx, done.CertURL, true)
	}
	return nil, err
}

// retryRequest returns the delay before the nth retry of a request, or 0 to fail the order. Long delays
// belong in the store, where they survive a restart and the status shows them.
func (i *Issuer) retryRequest(n int, _ *http.Request, resp *http.Response) time.Duration {
	after := retryAfter(resp.Header, i.cfg.Now())
	switch {
	case resp.StatusCode == http.StatusBadRequest && n <= 10: // a stale nonce
		return 10 * time.Millisecond
	case n > 2 || after > 10*time.Second || resp.StatusCode == http.StatusTooManyRequests && after == 0:
		return 0
	}
	return max(after, time.Duration(n)*500*time.Millisecond)
}

// retryAfter returns the delay that the header Retry-After asks for, or 0.
func retryAfter(h http.Header, now time.Time) time.Duration {
	var delay time.Duration
	if seconds, err := strconv.ParseInt(h.Get("Retry-After"), 10, 32); err == nil {
		delay = time.Duration(seconds) * time.Second
	} else if date, err := http.ParseTime(h.Get("Retry-After")); err == nil {
		delay = date.Sub(now)
	}
	return min(max(delay, 0), maxRetryAfter)
}
