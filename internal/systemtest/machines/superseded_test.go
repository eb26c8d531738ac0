//go:build linux

package machines_test

import "testing"

func TestARollbackOutlastsARestartARebootAndAFailover(t *testing.T) {
	t.Parallel()
	r := bootRack(t, 3, quickCopies, withLoopDevices)
	for _, m := range r.machines {
		write(t, m, "/tmp/image/etc/passwd", "postgres:x:65534:65534::/:/bin/sh\n")
	}
	r.form()
	r.ownCertificate()
	const (
		state    = "\n$ eventually curl -skf -m 5 https://" + shopName + "/cgi-bin/state.sh\n"
		oldState = state + "^version 1, revision 002, runs 2$"
	)
	transcript(t, r.unpack("revisions.txtar"), `
$ chmod -R a+rX shop && fleetctl apply shop`+state+`^version 1, revision 001, runs 1$
$ cp -r next/revisions shop && sed -i 's/version 1/version 2/' shop/cgi-bin/state.sh && fleetctl apply shop`+state+`^version 2, revision 002, runs 2$
$ fleetctl rollback shop`+oldState+`
$ fleetctl restart shop`+oldState+`
$ fleetctl start shop`+oldState)

	home := r.indexOf("shop-db")
	other := r.machines[(home+1)%3]
	boot := run(t, r.machines[home], "cat /proc/sys/kernel/random/boot_id && systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1ms systemctl reboot")
	awaitOutput(t, r.machines[home], "echo '"+boot+"' | grep -qx $(cat /proc/sys/kernel/random/boot_id) || echo rebooted", "rebooted")
	transcript(t, other, oldState+"\n$ eventually "+allCopied)

	home = r.indexOf("shop-db")
	r.powerOff(home)
	transcript(t, r.machines[(home+1)%3], `
$ eventually ! strake status
has failed over`+oldState+`
$ ! fleetctl run shop-migrate.container
unknown revision 002
$ fleetctl restart shop`+state+`^version 1, revision 002, runs 3$`)
}
