//go:build linux

package machines_test

import "testing"

func TestABrokenHomePageReachesEachReceiverOnce(t *testing.T) {
	t.Parallel()
	m := bootRack(t, 1, "").machines[0]
	write(t, m, "/srv/server.py", faultyServer)
	write(t, m, "/root/shop/web.service", faultyUnit("none"))
	transcript(t, m, `
$ rm /etc/strake.yaml && sed -i 's/^`+floatingAddr+`/127.0.0.1/' /etc/hosts && ./strake up && stat -c %a /etc/strake.yaml
^600$
$ runuser -u nobody -- sh -c 'strake --version && fleetctl --version && ! strake config'
needs root, to read /etc/strake.yaml$
$ strake https `+floatingAddr+` --acme admin@example.com --acme-directory https://127.0.0.1:1/dir && strake https --behind 192.0.2.7
^Its settings are now: `+floatingAddr+` --acme admin@example.com --acme-directory https://127.0.0.1:1/dir --behind 192.0.2.7/32$
$ strake https --all-machines --unset acme && `+setOwnCertificate+` && fleetctl apply shop
^Its settings are now: --all-machines --behind 192.0.2.7/32$
$ eventually strake status
^  Code: alerts-off$

$ echo 'alert: {after: 1s, url: "http://127.0.0.1:1/sesame", command: "echo \"$STRAKE_ALERT_TEXT\" >>/root/alerts"}' >/etc/strake.yaml
$ chmod 644 /etc/strake.yaml && systemctl restart strake && stat -c %a /etc/strake.yaml
^600$
$ eventually fleetctl secret list
^strake-alerts
$ systemd-run --unit=monitor sh -c 'while sleep 1; do curl -sk https://`+shopName+`/version; done' && touch /run/fault-root
$ eventually ! strake status
^Problem: https://`+shopName+` does not answer: GET / gets the status 500$
^Problem: alerts on m1: webhook failed
$ eventually grep 'does not answer' alerts
$ rm /run/fault-root
$ eventually grep '^Resolved: .* does not answer' alerts
$ strake alerts --unset url --test
^Alerts go to the command: echo
$ eventually strake status | grep 'alerts-off\|^Everything'
\AEverything runs as desired
$ grep 'does not answer\|^Test' alerts | cut -d: -f1 | xargs && ! grep -rs sesame /var/lib/strake
\AProblem Resolved Test\n\z`)
}
