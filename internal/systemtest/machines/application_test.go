//go:build linux

package machines_test

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

const calm = patient + "reboot: {enabled: false}\n"

// unpack makes the image on all machines, and puts the files of an archive into /root of the first one.
func (s *site) unpack(name string) *machinelab.Machine {
	for _, m := range s.machines {
		run(s.T, m, makeImage)
	}
	archive, err := txtar.ParseFile(filepath.Join("testdata", name))
	ok(s.T, err)
	for _, f := range archive.Files {
		write(s.T, s.machines[0], "/root/"+f.Name, string(f.Data))
	}
	run(s.T, s.machines[0], "find /root -name '*.sh' -exec chmod +x {} +")
	return s.machines[0]
}

// indexOf returns the index of the machine that has a unit.
func (s *site) indexOf(unit string) int {
	s.Helper()
	const list = "for try in $(seq 30); do fleetctl list-unit-files --fields=unit,target && break; sleep 1; done" // a daemon may have just restarted
	running := slices.IndexFunc(s.machines, func(m *machinelab.Machine) bool {
		_, err := m.PID()
		return err == nil
	})
	out := strings.TrimSpace(run(s.T, s.machines[running], list+" | grep '^"+unit+".*/10'"))
	return int(out[len(out)-1] - '1')
}

// on runs a command on the machine of a unit, and compares the words of its output.
func (s *site) on(unit, command, want string) {
	s.Helper()
	if got := strings.Join(strings.Fields(run(s.T, s.machines[s.indexOf(unit)], command)), " "); got != want {
		s.Errorf("%s: got %q, want %q", command, got, want)
	}
}

func TestDataStaysWithItsUnits(t *testing.T) {
	s := bootSite(t, 3, calm)
	write(t, s.machines[2], "/etc/strake.yaml", "machine: {ttl: 30s, metadata: {disk: ssd}}\nreboot: {enabled: false}\n")
	s.form()
	m := s.unpack("folders.txtar")
	transcript(t, m, `
$ mkdir all script/empty && mv data dropin kube volume script typo all && fleetctl apply all
^WARNING: typo/key.service: line 4: .* did you mean "MachineMetadata"
^WARNING: typo/section.service: line 4: .* did you mean "X-Fleet"
$ curl -s 10.77.0.3:8085
^ok$`)
	s.on("plain", "ps -o user= $(systemctl show -P MainPID plain)", "nobody")
	s.on("comment", "ps -o user= $(systemctl show -P MainPID comment)", "nobody")
	s.on("extra", "podman exec systemd-extra sh -c 'echo $SITE'", "north")
	s.on("job", "cat /var/lib/fleet/data/*/empty/log /var/lib/fleet/data/*/*/empty/log 2>/dev/null; true", "started")
	s.on("notes", "podman exec notes sh -c 'echo mine >/data/new.txt'", "")
	s.on("store", "podman exec store sh -c 'echo mine >/data/a'", "")
	s.on("k.kube", "podman exec k-c sh -c 'echo mine >/data/a; echo mine >/files/a'", "")
	s.on("upload", "podman exec systemd-upload sh -c 'echo mine >/media/a'", "")
	transcript(t, m, `
$ echo second >all/data/data/first.txt && echo LogDriver=journald >>all/kube/k.kube && fleetctl apply all
^rollout of notes.container complete
$ for m in m1 m2 m3; do fleetctl drain $m; fleetctl uncordon $m; done
^It is pinned: the data of ./data is only on m
^It is pinned: the data of store-data is only on m3
^It is pinned: the data of kdata is only on m
$ fleetctl destroy notes.container upload.container view.container && mv all elsewhere && fleetctl apply elsewhere
^Data stays on m.: /var/lib/fleet/data/notes.container/data$
^Data stays on m.: podman volume systemd-media$
$ strake status && fleetctl volume list
^systemd-media\s.*upload.container,view.container`)
	s.on("notes", "podman exec notes busybox cat /data/first.txt /data/new.txt", "second mine")
	s.on("store", "podman exec store busybox cat /data/a", "mine")
	s.on("k.kube", "podman exec k-c busybox cat /data/a /files/a /files/seed", "mine mine seed")
	s.on("view", "podman exec systemd-view busybox cat /media/a", "mine")

	for _, fault := range []string{"podman stop k-c >/dev/null", "touch $(podman volume inspect -f {{.Mountpoint}} kdata)/crash"} {
		run(t, m, "fleetctl restart k.kube")
		s.on("k.kube", fault, "")
		awaitOutput(t, m, "strake status | grep -c '^Problem: k.kube'", "1")
	}
	transcript(t, m, `
$ ! fleetctl volume forget --yes store-data
unload or destroy store.container first
$ fleetctl unload store.container && strake remove m3 && fleetctl volume forget --yes store-data && ! fleetctl volume list | grep store-data
^Data stays on m3: store-data$`)
}

func TestTiedUnitsRunAndMoveTogether(t *testing.T) {
	s := bootSite(t, 3, calm)
	s.form()
	m := s.unpack("folders.txtar")
	for _, command := range []string{
		"fleetctl apply tied",
		"for f in tied/*/*db.container tied/*/vpn.container; do echo Environment=V=2 >>$f; done; echo Nice=1 >>tied/timer/purge.service; fleetctl apply tied",
		"echo Backlog=9 >>tied/socket/echo.socket && fleetctl apply tied",
		"fleetctl drain m1 m2 && fleetctl uncordon m1 m2",
		"fleetctl drain m3 && fleetctl uncordon m3",
	} {
		transcript(t, m, "\n$ "+command+" && strake status")
		s.on("web", "systemctl is-active web db sql", "active active active")
		s.on("dump.timer", "systemctl is-active dump; systemctl start dump && systemctl stop dump", "inactive")
		s.on("echo.socket", "systemctl is-active echo.socket echo", "active active")
		s.on("app", "systemctl is-active app zdb", "active active")
		s.on("front", "podman exec front wget -q -O - cache", "ok")
		s.on("client", "podman exec systemd-client wget -q -O - 127.0.0.1", "ok")
		s.on("vpn", "systemctl is-active client", "active")
		s.on("purge.timer", "systemctl is-active purge.timer && ! test -e /var/tmp/purged", "active")
	}
	awaitOutput(t, s.machines[2], "podman ps --quiet; ls /run/fleet/units", "")
	transcript(t, m, `
$ fleetctl explain front.container
need one machine because of Network=app.network; .* Untie=app.network
$ ! fleetctl apply global >out 2>&1 && cat out && grep -c ^Error out
all.service is failed .* on m3$
^1$`)
}

func TestSecretsReachEveryContainer(t *testing.T) {
	s := bootSite(t, 1, calm)
	m := s.unpack("folders.txtar")
	transcript(t, m, `
$ ./strake up && `+setSecret+` && printf 'a\nb c' | fleetctl secret set token && printf mine | podman secret create local - && fleetctl apply secret
^WARNING: two.container: line 9: secret local does not exist
$ ! grep -rlsa -D skip hunter2 /var/lib/containers /var/lib/fleet /var/lib/strake /etc`)
	const read = `podman exec systemd-user busybox cat /pw; podman exec systemd-one busybox cat /pw
		podman exec systemd-two sh -c 'cd /run/secrets; busybox cat db-password local; busybox stat -c " %u %a" db-password; echo "$TOKEN"'`
	s.on("safe", read, "hunter2hunter2hunter2mine 7 400 a b c")
	run(t, m, "for s in db-password token local; do echo new | fleetctl secret set $s; done; fleetctl restart safe.pod user.container")
	s.on("safe", read, "new new new new 7 400 new")
	s.powerOff(0)
	s.powerOn(0)
	awaitOutput(t, m, "("+read+") | xargs", "new new new new 7 400 new")
	run(t, m, "fleetctl destroy safe.pod user.container")
	awaitOutput(t, m, "ls -A /run/fleet/quadlet; podman secret ls --format {{.Name}}", "local")
}

func TestTheStatusTellsWhichUnitsAreDown(t *testing.T) {
	s := bootSite(t, 1, calm)
	m := s.unpack("folders.txtar")
	write(t, m, "/etc/systemd/system/host.service", "[Service]\nExecStartPre=test -e /root/repaired\nExecStart=sleep infinity\n")
	transcript(t, m, `
$ G=/usr/lib/systemd/system-generators/podman-system-generator; mv $G . && ./strake up && mv podman-system-generator $G`)
	awaitOutput(t, m, "fleetctl list-machines --output=json | grep -c podman", "1")
	transcript(t, m, `
$ ! fleetctl apply down
unit key.container cannot be loaded on .*: key.container.d/port.conf: line 2: unsupported key 'PublishPorts'
unit missing.service cannot start on .*: Unit srv-none.mount not found
^  \\x1b\[2Jbye$
$ ! fleetctl start missing && ! fleetctl start loop late
unit missing.service cannot start
unit loop.service crashes in a loop`)
	awaitOutput(t, m, `strake status | sed -n 's/^Problem: //p' | sed 's/([0-9]* restarts) //' | cut -c-82`, `half.pod: cannot start on m1: part.service: Unit none.service not found.
hung.service: hangs in its start (start-pre) for over 4s on m1
key.container: m1 cannot load it: key.container: unsupported key 'PublishPorts' in
late.service: cannot start on m1: it requires host.service, which is failed
loop.service: crashes in a loop on m1
missing.service: cannot start on m1: Unit srv-none.mount not found.
quit.service: has ended on m1: it has exited, was stopped, or has an unmet conditi
sick.container: health check failed on m1`)
	transcript(t, m, `
$ ! resolvectl query loop.strake.internal
$ touch repaired && mv down/late.service up && fleetctl apply --take-over up && fleetctl application destroy down && strake status
^once.service .* finished$
$ echo Nice=1 >>up/main.service && fleetctl apply up && systemctl is-active kick
$ systemctl stop kick && sleep 5 && ! strake status && fleetctl start kick once && systemctl is-active kick
^Problem: kick.service: has ended`)
	for _, command := range []string{
		"fleetctl restart main",
		"systemctl stop host; systemctl start host",
		"systemctl stop strake host main; systemctl start host main strake",
	} {
		run(t, m, command)
		awaitOutput(t, m, "systemctl is-active kick late main | xargs", "active active active")
	}
	run(t, m, "systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1ms systemctl soft-reboot")
	awaitOutput(t, m, "(systemctl show -P SoftRebootsCount; systemctl is-active kick late main; cat /var/tmp/once) | xargs", "1 active active active run")
}

// makeDebianImage is a command that makes the image localhost/debian. Its containers mount /usr.
const makeDebianImage = `mkdir -p /tmp/debian/etc /tmp/debian/usr && cd /tmp/debian && cp -P /bin /lib* /sbin . &&
	echo postgres:x:70:70::/:/bin/sh >etc/passwd && tar -c . | podman import --quiet - localhost/debian`

func TestAGuestBookWithPostgreSQLKeepsItsRows(t *testing.T) {
	s := bootSite(t, 3, "reboot: {enabled: false}\n")
	s.form()
	m := s.unpack("guestbook.txtar")
	for _, m := range s.machines {
		run(t, m, makeDebianImage)
	}
	const sign = "curl -sf -m 5 book.strake.internal:8080/sign.sh?"
	transcript(t, m, `
$ `+setSecret+` && mkdir guestbook/backups && fleetctl apply guestbook && `+sign+`first
^load backup.container$
^first$
$ printf '[Container]\nEnvironment=OPTIONS=-N50\n' >>guestbook/db.container && fleetctl apply guestbook && `+sign+`upgraded
^rollout of db.container complete$
^first\nupgraded$`)

	const backups = "/var/lib/fleet/data/backup.container/backups/"
	home := s.indexOf("db")
	transcript(t, s.machines[home], `
$ touch `+backups+`slow && systemctl start --no-block backup
$ eventually test -e `+backups+`begun`)
	transcript(t, m, `
$ eventually fleetctl status backup.container | grep 'Last run: running'
$ ! fleetctl stop backup.container
unit backup.container still runs on m\d: .* systemctl stop backup.service$
$ printf '[Container]\nEnvironment=VERSION=2\n' >>guestbook/backup.container && fleetctl apply guestbook
^backup.container finishes its run with the previous file
$ echo Environment=OPTIONS=-N60 >>guestbook/db.container; fleetctl apply guestbook >applied 2>&1 </dev/null &
$ eventually grep 'waits until the job backup.container has finished' applied`)
	transcript(t, s.machines[home], `
$ systemctl restart strake
$ eventually strake status
$ systemctl is-active backup | grep activating && rm `+backups+`begun`)
	awaitOutput(t, m, "fleetctl rollout status | grep -c '^db.container.*complete'", "1")
	transcript(t, m, `
$ eventually fleetctl diff guestbook
$ fleetctl status backup.container | grep Last
Last run: success
$ eventually ! pgrep -f '^fleetctl apply'
$ fleetctl start backup.container && fleetctl list-unit-files --fields=unit,dstate
^backup.container\s+loaded$
$ sed -i 's|OnActiveSec=1d|OnCalendar=*:*:0/10|' guestbook/backup.timer && fleetctl apply guestbook
$ cp -a guestbook bad && echo Environment=OPTIONS=--wrong >>bad/db.container && ! fleetctl apply bad
^rollout of db.container failed`)
	awaitOutput(t, m, sign+" | xargs", "first upgraded")
	s.awaitHealthy(m, threeMembers)
	transcript(t, s.machines[home], `
$ ! fleetctl drain $HOSTNAME && fleetctl uncordon $HOSTNAME && `+sign+`drained
^It is pinned: it is tied to`)

	s.powerOff(home)
	awaitOutput(t, s.machines[(home+1)%3], "strake status | grep -c 'only on m., which is down'", "4")
	s.powerOn(home)
	awaitOutput(t, m, sign+" | xargs", "first upgraded drained")
	run(t, m, sign+"rebooted")
	awaitOutput(t, s.machines[home], "grep -x '[a-z]\\+' "+backups+"last.sql | xargs", "first upgraded drained rebooted")
	s.awaitHealthy(m, threeMembers)
}
