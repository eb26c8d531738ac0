package quadlet

import (
	"fmt"
	"path/filepath"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/unit/internal/bundlefile"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// overrideText is a containers.conf(5) for the services of Compose. It has places for a further setting, and
// for the directory of the hooks.
//
// The capabilities are those of Docker. AddCapability= would not do: Podman gives an added capability also to a user
// who is not root.
//
// Docker sets no limit on processes. PidsLimit=-1 would not do: it fails on a machine without the pids controller.
//
// The proxy variables of the machine stay outside, or a service would ask that proxy for its neighbours.
//
// These settings are no lines of a unit file, so a new one restarts no service.
const overrideText = `[containers]
pids_limit = 0
http_proxy = false
%s
default_capabilities = [
  "AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD",
  "NET_BIND_SERVICE", "NET_RAW", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
]

[engine]
hooks_dir = [%q, {append = true}]
`

// overrideSettings returns the option that gives these settings to each Podman command of a service.
func (r *Runner) overrideSettings() (podman.Option, error) {
	return r.writeOverride(".containers.conf", "")
}

// ownNetworkSettings replaces overrideSettings for a container with a network of its own, and the given arguments of
// "podman run". As under Docker, its /etc/hosts lacks the lines of the machine: these could hide the name of a service,
// or lead to 127.0.1.1. Each group may send a ping, except in a user namespace: the kernel refuses a group that this lacks.
func (r *Runner) ownNetworkSettings(arguments string) (podman.Option, error) {
	const ownHosts = `base_hosts_file = "none"`
	const ping = `default_sysctls = ["net.ipv4.ping_group_range=0 65535", {append = true}]`
	if userNamespaceFlag().MatchString(arguments) {
		return r.writeOverride(".containers-own-users.conf", ownHosts)
	}
	return r.writeOverride(".containers-own-network.conf", ownHosts+"\n"+ping)
}

var userNamespaceFlag = lazy.Regexp(`(^|[\s"])--(userns|[ug]idmap|sub[ug]idname)\b`)

func (r *Runner) writeOverride(name, setting string) (podman.Option, error) {
	file := filepath.Join(r.cfg.Dir, name)
	variable := podman.Quote("CONTAINERS_CONF_OVERRIDE=" + escapeSpecifiers(file))
	option := podman.Option{Section: "Service", Name: "Environment", Value: variable}
	return option, replaceFile(file, fmt.Appendf(nil, overrideText, setting, r.hooksDir()), bundlefile.DefaultMode(false))
}
