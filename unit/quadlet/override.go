package quadlet

import (
	"fmt"
	"path/filepath"

	"github.com/strakeproject/strake/unit/internal/bundlefile"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// overrideText is a containers.conf(5) for the services of Compose. It has a place for the directory of the hooks.
//
// The capabilities are those of Docker. AddCapability= would not do: Podman gives an added capability also to a user
// who is not root.
const overrideText = `[containers]
default_capabilities = [
  "AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD",
  "NET_BIND_SERVICE", "NET_RAW", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
]

[engine]
hooks_dir = [%q, {append = true}]
`

// overrideSettings returns the option that gives these settings to each Podman command of a service.
func (r *Runner) overrideSettings() (podman.Option, error) {
	file := filepath.Join(r.cfg.Dir, ".containers.conf")
	variable := podman.Quote("CONTAINERS_CONF_OVERRIDE=" + escapeSpecifiers(file))
	option := podman.Option{Section: "Service", Name: "Environment", Value: variable}
	return option, replaceFile(file, fmt.Appendf(nil, overrideText, r.hooksDir()), bundlefile.DefaultMode(false))
}
