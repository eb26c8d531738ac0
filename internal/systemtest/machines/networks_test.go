//go:build linux

package machines_test

import "testing"

func TestAServiceKeepsItsAddressOnAnIsolatedNetwork(t *testing.T) {
	s := bootSite(t, 1, calm)
	run(t, s.machines[0], "useradd -m ann && /root/strake up")
	m := s.unpack("networks.txtar")
	const isSame = "sh addresses.sh | cmp - before"
	const askApp = "a=$(awk '/app/ { print $4 }' before); for c in shop-client-1 other-app-1; do podman exec $c busybox timeout 2 wget -qO - $a || echo none; done 2>/dev/null"
	transcript(t, m, `
$ fleetctl apply shop && fleetctl apply other && sh addresses.sh | tee before
^shop-app-1 172.20.0.[2-5]  \S+ 10.89.255.\d+ fd\S+ \S+$
^shop-fixed-1 172.20.0.6  \S+$
$ podman exec shop-client-1 sh -c 'busybox cat /www/first; busybox nslookup -type=a fixed. 127.0.0.11' && ip link show front
^Name:\s+client\n
^Address: 172.20.0.6$
mtu 1400
$ `+askApp+`
\Aok\nnone\n\z
$ nft flush ruleset
$ eventually curl -s -m 5 127.0.0.1:8080 && `+askApp+`
\Aok\nok\nnone\n\z
$ podman exec other-app-1 busybox nslookup -type=a app. 127.0.0.11
^Address: 10.89.254.239$
$ podman exec other-app-1 wget -qO - 10.77.0.1:8080 && curl -s 127.0.0.1:8080
\Aok\nok\n\z
$ sed -i 's/REV: "1"/REV: "2"/' shop/compose.yaml && fleetctl apply shop && `+isSame+`
$ systemctl stop strake shop-app && for i in 1 2 3; do podman run --rm --network shop_back localhost/web busybox hostname -i; done >taken && ! grep -wFf taken before
$ systemctl start shop-app && `+isSame+`
$ systemctl stop shop-fixed shop-client shop-app && podman system prune -f && podman network create plain
^shop_front$
$ systemctl start shop-fixed shop-client shop-app strake && `+isSame)
	m.PowerOff()
	ok(t, m.PowerOn(t.Context()))
	transcript(t, m, `
$ eventually `+isSame+` && strake status
$ sed -i 's/mtu: 1400/mtu: 1300/' shop/compose.yaml && ! fleetctl apply shop
run fleetctl stop shop-app.container shop-client.container, and apply
$ fleetctl stop shop-app.container shop-client.container && fleetctl apply shop && ip link show front && `+isSame+`
mtu 1300
$ fleetctl application destroy shop && fleetctl application destroy other
$ eventually ! nft list tables | grep strake-network`)
}

func TestAnExternalNetworkHasOneDefinition(t *testing.T) {
	s := bootSite(t, 3, "machine: {ttl: 10s}\nreboot: {enabled: false}\n")
	s.form()
	m := s.unpack("networks.txtar")
	run(t, m, "fleetctl cordon m1 && cd /root && fleetctl apply owner && fleetctl apply guest")
	s.awaitAnswers("owner-proxy", "owner-proxy-1", "172.21.0.11 app db", "ok ok none")

	// The guest creates the network on another machine, without its owner.
	run(t, m, "fleetctl application destroy owner && fleetctl uncordon m1")
	lost := s.machines[s.indexOf("guest-app")]
	lost.PowerOff()
	transcript(t, m, `
$ eventually strake status | grep 'guest-.* working'
^guest-app.* active on m\d +working$
^guest-db.* active on m\d +working$`)
	s.on("guest-app", "podman exec guest-app-1 wget -qO - 172.21.0.11", "ok")
	ok(t, lost.PowerOn(t.Context()))

	// The guest follows the owner to the overlay, where 127.0.0.11 knows the names of both kinds of networks.
	transcript(t, m, `
$ sed -i 's/{ipv4_address: [0-9.]*}/{}/' owner/compose.yaml guest/compose.yaml && fleetctl apply guest
$ sed -i 's/ipam: .*/driver: overlay}/' owner/compose.yaml && fleetctl apply owner
^rollout of guest-app.container complete$
$ fleetctl apply guest
^Nothing to change$`)
	const resolve = "for name in app db proxy; do podman exec $c busybox nslookup -type=a $name. 127.0.0.11 | grep -o '^Address: 10.[0-9]*' || echo none; done | xargs"
	awaitOutput(t, s.machines[s.indexOf("guest-app")], "c=guest-app-1; "+resolve, "Address: 10.244 Address: 10.89 Address: 10.244")
	awaitOutput(t, s.machines[s.indexOf("owner-proxy")], "c=owner-proxy-1; "+resolve, "Address: 10.244 none Address: 10.244")
	s.awaitAnswers("owner-proxy", "owner-proxy-1", "app", "ok")
}
