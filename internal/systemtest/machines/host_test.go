//go:build linux

package machines_test

import "testing"

// followAdvice runs the commands in the file "advice".
const followAdvice = "grep '^    ' advice | sh -e"

func TestStrakeNamesAFirewallAndItsCommandsOpenIt(t *testing.T) {
	s := bootSite(t, 2, calm)
	m1, m2 := s.machines[0], s.machines[1]
	run(t, m1, "/root/strake up")
	join := "./" + run(t, m1, "printf %s \"$(strake token)\"")
	transcript(t, m2, `
$ ufw logging off && ufw --force enable && ! `+join+` 2>advice && cat advice
ufw blocks TCP port 2380
$ `+followAdvice+` && `+join)
	for _, m := range s.machines {
		run(t, m, makeImage)
		run(t, m, "until flanneld podman-network; do sleep 1; done; podman run -d --init --network flannel --name web localhost/web")
	}
	address := run(t, m2, "podman inspect -f '{{.NetworkSettings.Networks.flannel.IPAddress}}' web")
	ask := "podman exec web busybox timeout 2 wget -q -O - >/dev/null 2>&1 " + address
	open := func(reason string) {
		t.Helper()
		awaitOutput(t, m2, "strake status >/root/advice 2>&1; grep -c 'firewall on m2: .*"+reason+"' /root/advice", "1")
		t.Log(run(t, m2, "cd /root && cat advice && "+followAdvice))
		awaitOutput(t, m1, "if "+ask+"then echo open; fi", "open")
		run(t, m2, "podman exec web busybox nslookup -type=a web.dns.podman")
		s.awaitHealthy(m1, "m1 member m2 member")
	}
	open("ufw blocks UDP port 53")
	run(t, m2, "ufw disable && firewall-offline-cmd --add-port=2379-2380/tcp --add-port=49153/tcp && systemctl start firewalld && firewall-cmd --list-all")
	run(t, m1, "! "+ask)
	open("firewalld blocks packets")

	// No rule for incoming packets explains this, as with the firewall of a provider.
	run(t, m2, "nft 'table ip provider { chain c { type filter hook output priority 0; udp dport 51820 drop; }; }'")
	awaitOutput(t, m1, "strake status 2>&1 | grep 'tunnel on m1'", "Problem: overlay tunnel on m1: no answer from m2")
}

func TestStrakeSharesItsHostWithOtherPrograms(t *testing.T) {
	s := bootSite(t, 1, calm)
	m := s.machines[0]
	run(t, m, makeImage)
	write(t, m, "/root/web.container", "[Container]\nImage=localhost/web\nRunInit=yes\nPublishPort=81:80\n")
	write(t, m, "/root/plain@.service", "[Service]\nExecStart=/bin/sleep infinity\n")
	write(t, m, "/etc/systemd/system/docker.service.d/flannel.conf", example(t, "systemd/docker-flannel.conf"))
	transcript(t, m, `
$ systemctl daemon-reload && ./strake up && fleetctl start www@1 plain@1 && systemctl show -P WatchdogUSec strake
^1min$
$ systemd-run --unit=lock flock --fcntl /var/lib/containers/storage/storage.lock sh -c 'touch /root/locked; exec sleep infinity'
$ eventually test -e locked
$ fleetctl start --no-block web.container
$ until pgrep -f '^/usr/bin/podman ps' >pid; do sleep 0.1; done; systemctl stop plain@1 && fleetctl start plain@2
$ until fleetctl list-units | grep 'plain@1.*dead'; do sleep 0.1; done; kill -0 $(cat pid)
# All this has happened during one call of Podman.
$ systemctl stop lock && until curl -sf -m 1 10.77.0.1:81; do sleep 0.2; done
$ ip link del strake-dns && until resolvectl domain | grep strake.internal && `+askByName+`; do sleep 0.2; done
$ resolvectl revert strake-dns && until resolvectl domain | grep strake.internal && `+askByName+`; do sleep 0.2; done
$ nft flush ruleset && until curl -sf -m 1 10.77.0.1:81; do sleep 0.2; done
$ systemctl start docker && . /run/flannel/subnet.env && ip address show docker0 | grep $FLANNEL_SUBNET`)
}

func TestStrakeWorksWithAReadOnlyUsr(t *testing.T) {
	for dir, layout := range map[string]string{
		"/opt/bin":       "true",
		"/usr/local/bin": "mv /usr/local /var/usrlocal && ln -s ../var/usrlocal /usr/local",
	} {
		t.Run(dir, func(t *testing.T) {
			s := bootSite(t, 1, calm)
			m, strake := s.machines[0], dir+"/strake"
			transcript(t, m, `
$ `+layout+` && mount --bind -o ro /usr /usr
$ for d in /opt /usr/local; do mount -t tmpfs -o size=1m none $d; done; ! ./strake up && umount /opt /usr/local
cannot install on this machine: .*no space left
$ systemctl mask strake && ! ./strake up && systemctl unmask strake && ! test -e /var/lib/strake
masks strake.service
$ ./strake up >out && `+strake+` install >>out && ! grep 'another program' out && `+dir+`/fleetctl list-machines
$ systemctl start `+oldNames+` && systemctl mask --now locksmithd && systemctl show -P LoadState locksmithd
^masked$
$ (cat strake; echo 2) >strake2 && sync && systemd-run `+strake+` upgrade /root/strake2 && until cmp -s strake2 `+strake+`; do sleep 0.1; done`)
			s.powerOff(0)
			s.powerOn(0)
			transcript(t, m, `
$ mount --bind -o ro /usr /usr && `+strake+` await-ready && cmp strake `+strake+`
$ sed -i /OOMScore/d /etc/systemd/system/strake.service && `+strake+` upgrade strake2 && cmp strake2 `+strake+`
$ until grep OOMScore /etc/systemd/system/strake.service && ! test -e /run/systemd/system/strake.service.d/old-names.conf; do sleep 0.1; done
$ `+strake+` leave --force && ! find /etc/systemd /usr/local/ -name etcd2.service | grep .`)
		})
	}
}

func TestTheStatusReportsACloudConfigThatHasFailed(t *testing.T) {
	m := bootSite(t, 1, calm).machines[0]
	transcript(t, m, `
$ ! systemd-run --wait --unit=user-cloudinit@lab.service false && ./strake up
$ eventually ! strake status
^Problem: cloud-config on m1: user-cloudinit@lab.service has failed$
$ systemctl reset-failed
$ eventually strake status`)
}
