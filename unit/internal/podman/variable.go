package podman

import "github.com/strakeproject/strake/internal/text/lazy"

var (
	exportable = lazy.Regexp(`^\w[\w.-]*$`)
	// readByPodman matches the variables that would change Podman itself.
	readByPodman = lazy.Regexp(`^(PATH|HOME|TERM|TMPDIR|(LD|XDG|DBUS|PODMAN|BUILDAH|CONTAINERS|STRAKE)_.*|CONTAINER_(HOST|CONNECTION|SSHKEY)|` +
		`STORAGE_(DRIVER|OPTS)|REGISTRY_AUTH_FILE|DOCKER_CONFIG|SSL_CERT_(FILE|DIR)|LISTEN_(PID|FDS|FDNAMES)|NOTIFY_SOCKET|INVOCATION_ID|` +
		`GO(DEBUG|GC|MAXPROCS|MEMLIMIT)|(?i:(https?|all|no)_proxy))$`)
)

// MayExport reports whether Podman can take a variable from its own environment.
func MayExport(name string) bool {
	return exportable().MatchString(name) && !readByPodman().MatchString(name)
}
