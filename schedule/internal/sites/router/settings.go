//go:build linux

package router

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/mail"
	"net/netip"
	"net/url"

	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
)

// SettingsSecret has the Settings as JSON. It wins over the file of ProxyUnit, which had
// them in version 0.3.0. A change of that file restarts HAProxy, and so closes the real ports for a while.
const SettingsSecret = "strake-https"

// Settings has the fields of node.HTTPSConfig that can change while HAProxy runs.
type Settings struct {
	ACME
	Behind []netip.Prefix `json:",omitempty"`
}

// ACME has the fields of node.HTTPSConfig that concern certificates.
type ACME struct{ Email, Directory, Roots string }

// Check returns an error if a setting is invalid.
func (s Settings) Check() error {
	for _, network := range s.Behind {
		if err := ingress.CheckBehind(network); err != nil {
			return err
		}
	}
	return s.check()
}

func (h ACME) check() error {
	address, errEmail := mail.ParseAddress(h.Email)
	directory, errURL := url.Parse(h.Directory)
	switch {
	case h.Email == "" && h.Directory+h.Roots != "":
		return errors.New("an ACME directory or its roots need an e-mail address")
	case h.Email != "" && (errEmail != nil || address.Address != h.Email):
		return fmt.Errorf("%q is not an e-mail address", h.Email)
	case h.Directory != "" && (errURL != nil || directory.Scheme != "https" || directory.Host == ""):
		return fmt.Errorf("%q is not the https URL of an ACME directory", h.Directory)
	case h.Roots != "" && !x509.NewCertPool().AppendCertsFromPEM([]byte(h.Roots)):
		return errors.New("the roots of the ACME directory contain no certificate in PEM")
	}
	return nil
}

// JSON returns the value of SettingsSecret.
func (s Settings) JSON() []byte {
	text, _ := json.Marshal(s) // cannot fail
	return text
}

// Hash tells settings apart in a Report.
func (s Settings) Hash() string { return fmt.Sprintf("%.8x", sha256.Sum256(s.JSON())) }

// ReadSettings returns nil if SettingsSecret is missing or invalid. The proxies report that.
func ReadSettings(ctx context.Context, reg *recordstore.Registry) (*Settings, error) {
	text, err := secrets{reg}.Get(ctx, SettingsSecret)
	if err != nil && !isDamaged(err) && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var s Settings
	if cmp.Or(err, json.Unmarshal(text, &s), s.Check()) != nil {
		return nil, nil
	}
	return &s, nil
}
