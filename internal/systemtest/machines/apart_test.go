//go:build linux

package machines_test

import (
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

func TestAProjectKeepsToItself(t *testing.T) {
	s := bootSite(t, 1, calm)
	m := s.unpack("apart.txtar")
	transcript(t, m, `
$ chmod 700 /root && ./strake up && fleetctl apply blog && fleetctl apply units
$ ./leaks.sh
\Achecked\n\z
$ podman inspect --format '{{.Config.CreateCommand}}' blog-web-1 systemd-notes | grep -o 's3cret-[a-z0-9]*'
# Only the command of the health check was an argument.
\As3cret-password\n\z
$ podman exec blog-web-1 sh -c 'echo "$PASSWORD $FROM_FILE [${EMPTY-unset}]"; busybox cat /hook; busybox env | busybox grep -c STRAKE || true'
\As3cret-password s3cret-file \[\]\ns3cret-password\n0\n\z
$ podman inspect --format '{{json .Config.Env}} {{.Config.Labels.password}}' blog-web-1
"SIGNS=s3cret-\$HOME \$\{A\} %H %% \\"a\\" 'b' \\\\n \x60c\x60 #d\\t"
"LINES=s3cret-1\\n2 \$A\\\\\\n\\"\\r\\n"
"dotted.lines=s3cret-3\\n4"
s3cret-password \$HOME$
$ podman exec systemd-notes sh -c 'echo "$OWN $FROM_FILE $MIXED $HOME"'
^s3cret-own s3cret-quadlet-file notes s3cret-outer 100% \$a /home/notes$
$ cd blog && cat >../run.sh <<<'exec fleetctl run -e GIVEN web sh -c "echo \"\$GIVEN \$PASSWORD\"; busybox sleep 5"' && (GIVEN=$'s3cret-given\n"$' sh ../run.sh >../out 2>&1 &)
$ eventually cat out
^s3cret-given\n"\$ s3cret-password$
$ ./leaks.sh
\Achecked\n\z`)

	t.Log("only a container with the option uses the store")
	transcript(t, m, `
$ for c in blog-agent-1 play-agent plain; do ./ask.sh $c; done
\A(no-store 303\n){3}\z
$ etcdctl get /notes && etcdctl get /plain && locksmithctl status >/dev/null && runuser -u nobody -- curl -sk -o /dev/null -w '%{http_code}\n' https://127.0.0.1:49153/
\Astarted\nstarted\n200\n\z
$ cp trusted.yaml blog/compose.override.yaml && fleetctl apply blog >/dev/null && for c in blog-agent-1 play-agent plain; do ./ask.sh $c; done
^store 200\n(no-store 303\n){2}\z
$ echo Store=yes >>units/plain.service && fleetctl apply units >/dev/null && for c in plain play-agent; do ./ask.sh $c; done
^store 200\nno-store 303\n\z
$ fleetctl destroy plain.service >/dev/null && fleetctl apply built >/dev/null && podman exec built-app-1 busybox cat /lines /store
^1\n\$HOME.*\n.* 403 Forbidden$
$ podman image inspect --format '{{json .Labels}}' $(podman inspect --format '{{.Image}}' built-app-1)
"a\$b":"\$HOME \$\{A:-b\} \\\\ \\\\n \\"c\\" 'd'\\t\\né\\n"
$ fleetctl application destroy built && fleetctl application destroy blog && fleetctl application destroy units
$ eventually ! ls /run/fleet/quadlet/.hidden/* /run/fleet/quadlet/.command-* 2>/dev/null | grep .`)
}

const showChecks = `for c in oci-db-1 oci-web-1 oci-own-1 systemd-checked; do
	podman inspect --format '{{with .Config.Healthcheck}}{{index .Test 0}} {{.Interval}} {{.Timeout}} {{.Retries}}{{else}}none{{end}}' $c; done`

func TestAPulledImageInTheFormatOfOCIKeepsItsCheck(t *testing.T) {
	s := bootSite(t, 1, calm)
	m := s.serveImages()
	s.unpack("apart.txtar")
	write(t, m, "/root/checks.sh", showChecks)
	transcript(t, m, `
$ ./strake up && ./publish.sh && fleetctl secret set registry-auth <auth.json
^application/vnd.oci.image.manifest.v1\+json <nil>$
$ fleetctl apply oci && fleetctl apply quadlet && sh checks.sh
^CMD-SHELL 3s 9s 2\nCMD-SHELL 30s 9s 7\nCMD 30s 9s 2\nCMD-SHELL 3s 9s 1$
$ fleetctl apply oci && fleetctl apply quadlet
\ANothing to change\nNothing to change\n\z
$ cp sick.yaml oci/compose.override.yaml && ! fleetctl apply oci
rollout of oci-db.container.* failed
$ podman exec systemd-checked sh -c ': >/sick'
$ eventually journalctl -u strake | grep checked.container
reason="it stays unhealthy"`)
}

func TestAnUpgradeHidesValuesAndLeavesTheRestToTheNextApply(t *testing.T) {
	t.Parallel()
	release := withTwoReleases(t)
	s := newSite(t, 1, func(c *machinelab.Config) {
		release(c)
		c.Files["/etc/strake.yaml"] = machinelab.File{Content: calm}
	})
	m := s.serveImages()
	s.unpack("apart.txtar")
	const starts = `podman ps --sort names --format '{{.ID}} {{.StartedAt}}'`
	transcript(t, m, `
$ chmod 700 /root && ./strake up && ./publish.sh && fleetctl secret set registry-auth <auth.json && sed -i '/^  \(web\|own\):/d' oci/compose.yaml
$ for folder in blog units oci; do fleetctl apply $folder || exit; done; `+starts+` >before && ./leaks.sh
^ExecStart=.*s3cret-password
^s3cret in /var/lib/containers/storage/db.sql$
$ last/strake upgrade && new/strake upgrade && strake await-ready
$ ./leaks.sh && `+starts+` | cmp - before && for c in blog-agent-1 play-agent plain; do ./ask.sh $c; done
\Achecked\n(store 200\n){3}\z
$ eventually strake status
^Warning: blog-agent.container has no option Store
$ podman inspect --format '{{.Id}}' blog-web-1 >id && systemctl restart blog-web notes && podman inspect --format '{{.Id}}' blog-web-1 | cmp - id && podman exec systemd-notes sh -c 'echo $MIXED'
^notes s3cret-outer 100% \$a$
$ ! fleetctl diff blog && ! fleetctl diff oci
can no longer use the store at 127.0.0.1: if they need it, add Store: "yes" to x-fleet
^\+Store=no$
^\+Check="HealthCmd=
$ fleetctl apply blog >/dev/null && fleetctl apply oci >/dev/null && ./ask.sh blog-agent-1 && podman healthcheck run oci-db-1
^no-store 303$`)
}
