//go:build linux

package machines_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

const (
	loadApp    = "podman save --quiet localhost/app | fleetctl image load"
	appVersion = "curl -s -m 2 10.77.0.2:8080 || curl -s -m 2 10.77.0.3:8080"
	// noLeftovers succeeds if a machine has no files of a transfer.
	noLeftovers = `test -z "$(find /var/lib/containers/storage/strake-tmp -mindepth 2 2>/dev/null)"`
)

// m4 is the laptop: it is in no cluster, and has Docker, fleetctl and a token.
func TestALoadedImageSurvivesItsMachine(t *testing.T) {
	s := bootSite(t, 4, "reboot: {enabled: false}\n")
	s.form()
	m1, laptop := s.machines[0], s.machines[3]
	(&site{T: t, machines: s.machines[3:]}).unpack("peers.txtar")
	write(t, laptop, "/root/token", run(t, m1, "strake grant add ann --role admin"))
	write(t, laptop, "/usr/bin/fleetctl", "#!/bin/bash\nFLEETCTL_ENDPOINT=https://10.77.0.1:49153 FLEETCTL_TOKEN_FILE=/root/token exec -a fleetctl /root/strake \"$@\"\n")
	write(t, laptop, "/etc/docker/daemon.json", `{"data-root": "/var/lib/containers/docker", "bridge": "none", "iptables": false, "ip6tables": false}`)
	transcript(t, laptop, `
$ chmod +x /usr/bin/fleetctl && systemctl unmask containerd docker docker.socket && systemctl start docker
$ ./make.sh v1 10 && podman save --quiet localhost/app | docker load && docker tag localhost/app app && docker save app | fleetctl image load
^Loaded app:latest \(\w+ \w{12}\) on m1 and m[23]$
$ fleetctl apply app && `+appVersion+`
^  new image localhost/strake/app:\w{12}$
^v1$
$ fleetctl apply stack && fleetctl apply site && fleetctl status app
Health: healthy
$ fleetctl apply app && fleetctl apply --pull app && fleetctl image list
\ANothing to change\nNothing to change$
^app:latest\s.*app.container,each.container,play.kube,site-web.container$
$ echo text | fleetctl image load; docker save app | head -c 5M | fleetctl image load; docker save $(docker images -q app) | fleetctl image load; true
the input is no tar file
unexpected EOF
has no name in the archive
$ ./make.sh v2 && podman save --quiet --format oci-archive localhost/app | gzip -1 | fleetctl image load && `+appVersion+`
^The next apply rolls it out to app.container, each.container
^v1$
$ fleetctl apply app && `+appVersion+`
^v2$
$ fleetctl image remove app && echo Priority=1 >>app/app.container && fleetctl apply app && `+appVersion+`
^v2$
$ ./make.sh v3 && `+loadApp+` && fleetctl apply app && fleetctl rollout undo app && `+appVersion+`
^v2$
$ curl -sk -o /dev/null -w '%{http_code}' -H "Authorization: Bearer $(cat token)" "https://10.77.0.1:49153/strake/v1/image?id=$(podman inspect --format '{{.Id}}' localhost/app)"
^403$
$ docker save app | fleetctl image load | grep -c 'rolls it out.*each.container'; true
# That unit has this ID already.
^0$
$ docker tag app base && docker save base | fleetctl image load && mkdir child && printf 'FROM base\nRUN echo on a loaded base\n' >child/Dockerfile
$ echo 'services: {web: {build: ., init: true, x-fleet: {HealthGrace: 1s}}}' >child/compose.yaml && fleetctl apply child
^  on a loaded base$
$ docker tag app child-web && docker save child-web | fleetctl image load | grep -c 'rolls it out'; true
# A service with build does not take a loaded image of its name.
^0$`)

	t.Log("each machine runs the ID that Docker has")
	id := strings.TrimPrefix(run(t, laptop, "docker inspect --format '{{.Id}}' app"), "sha256:")
	for _, m := range s.machines[:3] {
		awaitOutput(t, m, noLeftovers+" && podman inspect --format '{{.Image}}' each", strings.TrimSpace(id))
	}
	lost := s.indexOf("app")
	s.powerOff(lost)
	awaitOutput(t, m1, fmt.Sprintf("curl -s -m 2 10.77.0.%d:8080", 4-lost), "v2")
}

func TestABrokenTransferLeavesNothingBehind(t *testing.T) {
	s := bootSite(t, 2, calm)
	m1, m2 := s.machines[0], s.machines[1]
	run(t, m1, "/root/strake up")
	s.join(m2, m1)
	s.unpack("peers.txtar")
	const (
		layers    = "ls /var/lib/containers/storage/overlay /var/tmp | grep -v systemd-private"
		largeFile = "/var/lib/containers/storage/overlay/*/diff/random" // the sender reads it first, and then tries podman save
		unchanged = noLeftovers + " && " + layers + " | diff - layers && podman inspect --format '{{.Id}}' app | diff - container"
	)
	transcript(t, m1, `
$ podman tag localhost/web localhost/app && `+loadApp+` && fleetctl apply app && ./make.sh v2 30
$ podman save --quiet --output app.tar localhost/app && head -c 5M /dev/zero >short
$ install cutting-podman /usr/local/bin/podman && touch cut && mount --bind short `+largeFile)
	run(t, m2, "cd /root && "+layers+" >layers && podman inspect --format '{{.Id}}' app >container")

	t.Log("the stream ends early")
	transcript(t, m1, `
$ fleetctl image load <app.tar && ! fleetctl apply app
^WARNING: localhost/app:latest: no second machine has it: on m2: .*unexpected EOF
rollout of app.container failed: .*the image app:latest \(\w{12}\) is not on this machine`)
	transcript(t, m2, "\n$ "+unchanged)

	t.Log("the receiver is killed")
	run(t, m1, "cd /root && touch hang && systemd-run --quiet sh -c 'fleetctl image load </root/app.tar'")
	transcript(t, m2, `
$ eventually ! `+noLeftovers+`
$ systemctl kill --signal=KILL --kill-whom=main strake
$ eventually fleetctl list-machines && `+unchanged)
	transcript(t, m1, "\n$ rm hang cut && umount "+largeFile+"\n$ eventually "+noLeftovers+" && strake status")

	t.Log("the disk is too small")
	run(t, m2, "mkdir -p /var/lib/containers/storage/strake-tmp && mount -t tmpfs -o size=270M none /var/lib/containers/storage/strake-tmp")
	transcript(t, m1, `
$ `+loadApp+` && ! fleetctl apply app
^WARNING: localhost/app:latest: no second machine has it: on m2: .*no space left for the image
rollout of app.container failed: .*no space left for the image`)
	transcript(t, m2, "\n$ head -c 100M /dev/zero >big && ! tar -c big | fleetctl image load\nno space left for the image")
	transcript(t, m2, "\n$ "+unchanged+" && umount /var/lib/containers/storage/strake-tmp")
	transcript(t, m1, "\n$ fleetctl apply app && "+appVersion+"\n^v2$")
}

func TestADeletedDigestAndAPrunedStandbyEndNoFailover(t *testing.T) {
	s := bootSite(t, 3, "reboot: {enabled: false}\n")
	s.form()
	m := s.serveImages()
	transcript(t, m, `
$ ./release.sh v1 && fleetctl secret set registry-auth <auth.json && fleetctl apply notes
$ rm -r /var/lib/containers/registry/docker/registry/v2/repositories/notes && ./release.sh v2`)
	lost := s.indexOf("notes")
	standby := s.machines[3-lost]
	transcript(t, standby, `
$ eventually podman images
localhost/strake/notes
$ podman system prune --all --force && ! podman images | grep notes
$ eventually podman images
localhost/strake/notes`)
	transcript(t, s.machines[lost], `
$ fleetctl stop notes.container && podman system prune --all --force && ! podman images | grep notes
$ fleetctl start notes.container`)
	s.powerOff(lost)
	awaitOutput(t, m, fmt.Sprintf("curl -s -m 2 10.77.0.%d:8080", 4-lost), "v1")
	transcript(t, m, "\n$ eventually fleetctl status notes\nImage: 10.77.0.1:5000/notes@sha256:\n$ fleetctl apply --pull notes && "+appVersion+"\n^v2$")
}

func TestAPullMindsArchitecturesLoginsAndQuotas(t *testing.T) {
	s := bootSite(t, 1, calm)
	run(t, s.machines[0], "/root/strake up")
	s.unpack("index.txtar")
	m := s.serveImages()
	write(t, m, "/usr/local/bin/podman", "#!/bin/sh\ntest $1 != pull || echo \"$@\" >>/root/pulls\nexec /usr/bin/podman \"$@\"\n")
	transcript(t, m, `
$ chmod +x /usr/local/bin/podman && ./index.sh && ./release.sh v1 && cp mirror.conf /etc/containers/registries.conf.d
$ echo hunter2 | fleetctl secret set registry-auth; echo '{"auths": {"example.com": {}}, "credsStore": "desktop"}' | fleetctl secret set registry-auth; true
secret registry-auth is no JSON
has no password for "example.com"
$ ! fleetctl apply mirrored
set the secret registry-auth
# A login for a mirror is passed, although the secret does not name the registry of the image.
$ fleetctl secret set registry-auth <auth.json && fleetctl apply mirrored
# A secret for another registry does not hide the login of the machine.
$ sed s/10.77.0.1:5000/other.example.com/ auth.json | fleetctl secret set registry-auth && install -D auth.json /run/containers/0/auth.json
$ fleetctl apply pinned && test $(podman exec pinned busybox cat /www/index.html) = $(dpkg --print-architecture)
$ fleetctl secret set registry-auth <auth.json && ! fleetctl apply foreign && fleetctl volume list --no-legend
the image 10.77.0.1:5000/foreign:latest is for s390x, and this machine is
$ ! fleetctl volume list | grep foreigndata
$ systemd-run --quiet --unit=limit python3 /root/limit.py && until curl -s 10.77.0.1:5001/v2/; do sleep 0.1; done; ! timeout 40 fleetctl apply limited
the registry answers 429 Too Many Requests
# The digest of this unit is gone, and its tag has moved on.
$ mkdir gone && sed s/images.example.com/10.77.0.1:5000/ mirrored/* >gone/gone.container && podman rmi 10.77.0.1:5000/notes:latest; z=$(printf %064d 0); printf '[X-Images]\nImage=10.77.0.1:5000/notes:latest 10.77.0.1:5000/notes %s sha256:%s\n' $z $z >>gone/gone.container && ! fleetctl apply gone
the tag has moved on
$ until test $(grep -c notes@ pulls) -ge 6; do sleep 1; done; for name in 10.77.0.1:5000/notes:latest foreign:latest 5001/app; do grep -c $name pulls; done | xargs
^1 1 1$`)
}

func TestAStandbyHasDoneAllButTheStart(t *testing.T) {
	s := bootPools(t, 2, quickCopies)
	m1, m2 := s.machines[0], s.machines[1]
	run(t, m1, "/root/strake up")
	s.join(m2, m1)
	s.unpack("index.txtar")
	const (
		generator = "/usr/lib/systemd/system-generators/podman-system-generator"
		equip     = "mknod /dev/stick c 1 3 && podman network create handmade && ip link add lan0 up type bridge"
	)
	write(t, m2, "/root/old-generator", run(t, m1, "cat /root/old-generator"))
	run(t, m2, "touch /root/old && rm "+generator+" && install /root/old-generator "+generator)
	transcript(t, m1, `
$ `+equip+` && fleetctl apply ready && fleetctl apply copied
$ eventually strake status; true
keys.container: no second machine can take it: on m2: unsupported key 'NewKey'
device.container: no second machine can take it: on m2: the device /dev/stick does not exist
handmade.container: no second machine can take it: on m2: Podman has no network handmade
lan.container: no second machine can take it: on m2: the network interface lan0 does not exist
It would not survive its machine
volume rows would find no machine for a fail-over: m2 cannot start db.container: unsupported key 'NewKey'
$ ! strake status | grep 'user.container:\|maker.container:'`)
	run(t, m2, "rm /root/old && "+equip)
	transcript(t, m1, "\n$ eventually strake status >status && ! grep 'no second machine\\|no machine for' status")
}

// The figures in docs/measurements.md are from this command:
//
//	STRAKE_LAB=on go test ./internal/systemtest/machines -v -run MeasureAnImage -measure 1s
func TestMeasureAnImage(t *testing.T) {
	if *measure == 0 {
		t.Skip("needs the flag -measure")
	}
	s := bootSite(t, 2, calm)
	m1, m2 := s.machines[0], s.machines[1]
	run(t, m1, "/root/strake up")
	s.join(m2, m1)
	s.unpack("peers.txtar")
	number := func(m *machinelab.Machine, command string) int {
		n, err := strconv.Atoi(strings.TrimSpace(run(t, m, command)))
		ok(t, err)
		return n
	}
	const (
		received = `cat /sys/class/net/$(ip -o addr | awk '/10\.77\.0/ {print $2}')/statistics/rx_bytes`
		peak     = `awk '/VmHWM/ {print $2}' /proc/$(systemctl show -P MainPID strake)/status`
	)
	for _, step := range []struct{ name, command string }{
		{"a new base of 20 MB", "./make.sh v1 20"},
		{"a new base of 200 MB", "podman rmi localhost/app localhost/base && ./make.sh v1 200"},
		{"one changed line on it", "./make.sh v2"},
	} {
		run(t, m1, "cd /root && "+step.command)
		before, begin := number(m2, received), time.Now()
		transcript(t, m1, "\n$ "+loadApp+"\n on m1 and m2$")
		took, bytes := time.Since(begin), number(m2, received)-before
		t.Logf("%s: %d kB reach m2 in %.1f s; the daemons have peaked at %d and %d MB", step.name, bytes/1000, took.Seconds(), number(m1, peak)/1000, number(m2, peak)/1000)
	}
}
