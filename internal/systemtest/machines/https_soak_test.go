//go:build linux && soak

package machines_test

import (
	"strings"
	"testing"
)

// A cluster keeps the file of ingress.service that version 0.3.0 has written. The test makes it from the present one.
// The clients come to m1. The firewall of m2 admits only the ports that this version needed.
func TestSoakAnOldProxyKeepsItsPortsInAnUpgradeAndLosesNoRequest(t *testing.T) {
	r := bootRack(t, 3, calm, withRelease(t, lastRelease))
	m1, m2 := r.machines[0], r.machines[1]
	r.form()
	run(t, m1, "strake https --all-machines && fleetctl cat ingress.service | grep -v ^Settings= >/root/ingress.service && strake https --off")
	run(t, m1, "ip address add "+floatingAddr+"/24 dev eth0")
	run(t, m2, "ufw logging off && ufw allow 2379,2380,49153,10080,10443/tcp && ufw allow 51820/udp && ufw --force enable")
	write(t, m1, "/root/shop/web.container", strings.Replace(servedWeb, "Expose="+floatingAddr+":81", "MachineMetadata=hostname=m3", 1))
	const viaM2 = "curl -fsSk -m 3 --connect-to ::10.77.0.2: " + byName
	transcript(t, m1, `
$ fleetctl start ./ingress.service && `+setOwnCertificate+` && fleetctl apply shop && systemctl show -P InvocationID ingress >before
$ eventually `+viaM2)
	l := r.startClients(byName, strings.Replace(byName, shopName, shopName+":10443", 1))
	transcript(t, m1, `
$ new/strake upgrade
$ eventually curl -fsSk --connect-to ::127.0.0.1: `+byName+`
$ eventually nft list chain ip strake ports | grep -c 'left to a local process'
^2$
$ strake https --all-machines --behind 192.0.2.0/24 && systemctl restart strake && strake await-ready
$ systemctl show -P InvocationID ingress | cmp - before`)
	l.wantNoLoss("upgrade")
	const left = "nft list chain ip strake ports | grep -c 'left to a local process'; true"
	transcript(t, m2, "\n$ "+left+"\n^0$")
	run(t, m1, viaM2)
	transcript(t, m2, "\n$ ufw allow 80,443/tcp\n$ eventually "+left+"\n^2$")
	run(t, m1, viaM2)
}
