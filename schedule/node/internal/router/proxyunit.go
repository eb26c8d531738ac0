//go:build linux

package router

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net/mail"
	"net/netip"
	"net/url"
	"path/filepath"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// ProxyUnit is the global unit that runs HAProxy. Its file is the only record of the settings of HTTPS.
const ProxyUnit = "ingress.service"

// ACME has the fields of node.HTTPSConfig that concern certificates.
type ACME struct{ Email, Directory, Roots string }

func proxyConfig() ingress.ProxyConfig {
	return ingress.ProxyConfig{Dir: filepath.Join(servicesDir, "haproxy"), HTTPPort: 10080, HTTPSPort: 10443}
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

// ProxyFile returns the file of ProxyUnit. Without addrs, the proxies serve on all machines.
func ProxyFile(addrs []netip.Addr, h ACME) (*unit.File, error) {
	if err := h.check(); err != nil {
		return nil, err
	}
	cfg := proxyConfig()
	cfg.Program = "haproxy" // each machine looks for its own
	command := ingress.Command(cfg)
	f, err := unit.Parse(fmt.Appendf(nil, `[Unit]
Description=HTTPS for the units with Host=; change it with "strake https"
StartLimitIntervalSec=0
[Service]
Type=notify
ExecStartPre=/bin/sh -c 'command -v haproxy >/dev/null || { echo Install the package haproxy.; exit 1; }; until test -e %s; do sleep 0.2; done'
ExecStart=%s
KillMode=mixed
KillSignal=SIGUSR1
TimeoutStopSec=30
SuccessExitStatus=143
Restart=always
RestartSec=1
[X-Fleet]
Global=yes
Ports=%d %d
[%s]
`, command[slices.Index(command, "-f")+1], strings.Join(command, " "), cfg.HTTPPort, cfg.HTTPSPort, deploy.OwnSection))
	if err != nil {
		return nil, err
	}
	options, prefixes := f.Options(), []string{""}
	if len(addrs) > 0 {
		prefixes = nil
	}
	for _, addr := range addrs {
		prefixes = append(prefixes, strings.TrimSuffix(netip.AddrPortFrom(addr, 0).String(), "0"))
	}
	for _, prefix := range prefixes {
		options = append(options, unit.Option{Section: "X-Fleet", Name: "Expose", Value: fmt.Sprintf("%s80:%d %[1]s443:%[3]d", prefix, cfg.HTTPPort, cfg.HTTPSPort)})
	}
	for _, o := range [][2]string{{"Command", "https"}, {"Email", h.Email}, {"Directory", h.Directory}} {
		if o[1] != "" {
			options = append(options, unit.Option{Section: deploy.OwnSection, Name: o[0], Value: o[1]})
		}
	}
	if f, err = unit.NewFile(options); err != nil || h.Roots == "" {
		return f, err
	}
	return f.WithFiles(map[string]string{"roots.pem": h.Roots})
}

// ReadACME returns the ACME settings in the file of a unit, or nil if it is not ProxyUnit, or is stopped.
func ReadACME(u registry.Unit) *ACME {
	if !IsProxy(u) || u.DesiredState != registry.Launched {
		return nil
	}
	_, files := u.File.SplitFiles()
	return &ACME{Email: u.File.Value(deploy.OwnSection, "Email"), Directory: u.File.Value(deploy.OwnSection, "Directory"), Roots: files["roots.pem"]}
}

// IsProxy tells ProxyUnit from a user's unit with its name.
func IsProxy(u registry.Unit) bool {
	return u.Name == ProxyUnit && u.File != nil && u.File.Value(deploy.OwnSection, "Command") == "https"
}
