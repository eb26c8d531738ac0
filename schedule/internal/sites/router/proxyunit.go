//go:build linux

package router

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// ProxyUnit is the global unit that runs HAProxy. Its file has the addresses of HTTPS; see also SettingsSecret.
const ProxyUnit = "ingress.service"

// holdTime is the longest wait of a request. Balancers and CDNs give up soon after it.
const holdTime = time.Minute

func proxyConfig() ingress.ProxyConfig {
	return ingress.ProxyConfig{Dir: filepath.Join(servicesDir, "haproxy"), HTTPPort: 10080, HTTPSPort: 10443, HoldTime: holdTime}
}

// ProxyFile returns the file of ProxyUnit. That is the file of the present unit, if it has the same addresses. present
// may be the zero Unit. Without addrs, the proxies serve on all machines.
func ProxyFile(addrs []netip.Addr, present record.Unit) (*unit.File, error) {
	f, err := newProxyFile(addrs)
	if err != nil || !IsProxy(present) {
		return f, err
	}
	exposed := func(f *unit.File) []string { return slices.Sorted(slices.Values(f.Values("X-Fleet", "Expose"))) }
	if slices.Equal(exposed(f), exposed(present.File)) {
		return present.File, nil
	}
	return f, nil
}

// settingsKey marks a file without settings.
const settingsKey = "Settings"

// hasOldFile reports whether the file of ProxyUnit is from version 0.3.0 or earlier, and has the settings.
func hasOldFile(u record.Unit) bool { return u.File.Value(deploy.OwnSection, settingsKey) == "" }

// usesAllMachines reports whether u is ProxyUnit, is launched, and has no floating address.
func usesAllMachines(u record.Unit) bool {
	isFloating := func(r unit.Route) bool { return r.Addr.IsValid() }
	return IsProxy(u) && u.DesiredState == record.Launched && !slices.ContainsFunc(u.Options.Routes, isFloating)
}

func newProxyFile(addrs []netip.Addr) (*unit.File, error) {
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
	options = append(options,
		unit.Option{Section: deploy.OwnSection, Name: "Command", Value: "https"},
		unit.Option{Section: deploy.OwnSection, Name: settingsKey, Value: SettingsSecret},
	)
	return unit.NewFile(options)
}

// ReadACME returns the ACME settings in the file of a unit, or nil if it is not ProxyUnit, or is stopped.
func ReadACME(u record.Unit) *ACME {
	if !IsProxy(u) || u.DesiredState != record.Launched {
		return nil
	}
	return new(ACMEInFile(u))
}

// ACMEInFile returns the ACME settings in the file of ProxyUnit, also if it is stopped.
func ACMEInFile(u record.Unit) ACME {
	_, files := u.File.SplitFiles()
	return ACME{Email: u.File.Value(deploy.OwnSection, "Email"), Directory: u.File.Value(deploy.OwnSection, "Directory"), Roots: files["roots.pem"]}
}

// IsProxy tells ProxyUnit from a user's unit with its name.
func IsProxy(u record.Unit) bool {
	return u.Name == ProxyUnit && layout.IsProxy(u)
}
