//go:build linux && vm

package vm_test

import (
	"bytes"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/host/oschannel/releasetest"
)

// coreosConfig has the shape of the cloud-configs that people wrote for CoreOS.
const coreosConfig = `#cloud-config
hostname: solo
coreos:
  update:
    reboot-strategy: "off"
  units:
    - name: etcd.service
      command: start
    - name: fleet.service
      command: start
    - name: docker.service
      command: start
    - name: static.network
      content: |
        [Match]
        Name=enp0s3
        [Network]
        Address=` + subnet + `20/24
        Gateway=` + subnet + `1
users:
  - name: ops
    groups: [sudo, docker]
`

const dockerUnit = `[Unit]
Requires=docker.service
After=docker.service etcd.service
[Service]
TimeoutStartSec=0
ExecStartPre=-/usr/bin/docker rm hello
ExecStart=/usr/bin/docker run --init --name hello -p 80:80 hello /busybox httpd -f -h /
ExecStop=/usr/bin/docker stop hello
`

func testAMachineAloneTakesOnlyGoodUpdates(t *testing.T) {
	m := newSite(t, "alone").add("solo", 14)
	m.install(m.cloudConfig("hostname: solo\ncoreos: {update: {reboot-strategy: 'off'}}"))
	m.powerOn()
	m.awaitBoot("1", 10*time.Minute)
	m.promote("2")
	refuseBadUpdates(m)

	start := time.Now()
	m.want("update_engine_client -update; update_engine_client -status; "+kernels, `NEED_REBOOT.*NEW_VERSION=2.*strake_1.efi strake_2\+1-0.efi`)
	t.Logf("the update is armed: after %v", time.Since(start).Round(time.Second))
	m.sh("echo yes >/etc/kept; sync")
	m.powerOff()
	armed := m.path("armed.img")
	m.run("cp", "--sparse=always", m.disk, armed)

	m.powerOn()
	m.awaitOutput("tries version 2", 10*time.Minute, "! update_engine_client -update 2>&1; "+kernels, `trial.*strake_2\+0-1.efi`)
	m.awaitOutput("blesses version 2", 5*time.Minute, kernels, `^strake_1.efi strake_2.efi$`)
	m.want("systemctl start strake-trial.service; cat /etc/kept /etc/shop.conf; id -un shop", "^yes\nnew in 2\nshop$")
	rollBack(m)

	fallBack(m, armed)
}

func testTheISOInstallsASystemForConfigsOfCoreOS(t *testing.T) {
	m := newSite(t, "beta").add("solo", 14)
	installFromISO(m)
	checkSystem(m)
}

// fallBack boots copies of a disk with an armed version 2, each with another fault.
func fallBack(m *machine, armed string) {
	for _, f := range failures(m) {
		m.powerOff()
		m.run("cp", "--sparse=always", armed, m.disk)
		m.parameters = func(boot int) string {
			if boot == 0 {
				return f.parameters
			}
			return ""
		}
		before := len(m.console())
		if f.damage != nil {
			f.damage()
		}
		m.powerOn()
		m.awaitOutput("falls back after "+f.name, 20*time.Minute, "cat /etc/version", "^1$")
		m.want(kernels, `^strake_1.efi strake_2\+0-1.efi$`)
		if !strings.Contains(m.console()[before:], f.console) {
			m.t.Errorf("after %s, the console lacks %q", f.name, f.console)
		}
		m.awaitOutput("refuses a second try", 3*time.Minute, "! update_engine_client -update 2>&1", "2")
	}
}

func installFromISO(m *machine) {
	m.write("drive/openstack/latest/user_data", "#cloud-config\nssh_authorized_keys: ["+m.publicKey()+"]\n")
	m.run("genisoimage", "-quiet", "-R", "-V", "config-2", "-o", m.path("drive.iso"), m.path("drive"))
	sata := []string{"-device", "ide-hd,drive=disk,bus=ide.0,bootindex=1"}
	m.devices = func(int) []string {
		return append([]string{
			"-m", "2048",
			"-drive", "if=none,id=iso,media=cdrom,file=" + path("releases/beta/strake_1.iso"), "-device", "ide-cd,drive=iso,bus=ide.1,bootindex=0",
			"-drive", "if=none,id=config,media=cdrom,file=" + m.path("drive.iso"), "-device", "ide-cd,drive=config,bus=ide.2",
		}, sata...)
	}
	m.powerOn()
	m.awaitBoot("1", 15*time.Minute)
	m.await("the console has a shell", time.Minute, func() error {
		if !strings.Contains(m.console(), "core@") {
			return fmt.Errorf("the console ends with %q", m.console()[len(m.console())-200:])
		}
		return nil
	})
	liveKey := m.sh("cat /etc/ssh/ssh_host_ed25519_key.pub")
	m.want("printf '#cloud-config\\nusers: [' >bad.yaml; ! coreos-install -d /dev/sda -C beta -c bad.yaml 2>&1; cmp -n 1048576 /dev/sda /dev/zero", "bad.yaml")
	start := time.Now()
	m.want("cat >config.yaml <<EOF\n"+coreosConfig+"EOF\ncoreos-install -d /dev/sda -C beta -c ./config.yaml", "Success! .* beta 1 is installed on /dev/sda")
	m.t.Logf("solo is installed from the ISO: after %v", time.Since(start).Round(time.Second))
	m.want("mount /dev/disk/by-label/ROOT /mnt; stat -c %a /mnt/var/lib/coreos-install/user_data; ! coreos-install -d /dev/sda -C beta 2>&1; umount /mnt", "^600\n.*in use")
	m.powerOff()

	m.addr = subnet + "20"
	m.devices = func(int) []string { return append([]string{"-m", "1024"}, sata...) }
	m.parameters = func(int) string { return `sshkey="` + m.publicKey() + `"` }
	before := len(m.console())
	m.powerOn()
	m.awaitBoot("1", 10*time.Minute)
	if m.sh("cat /etc/ssh/ssh_host_ed25519_key.pub") == liveKey {
		m.t.Error("the ISO and the disk have the same host key")
	}
	if strings.Contains(m.console()[before:], "core@") {
		m.t.Error("the console has a shell without coreos.autologin")
	}
}

func checkSystem(m *machine) {
	m.want("findmnt -no SOURCE,FSTYPE /usr; dmsetup status usr; ! touch /usr/x 2>&1", `/dev/mapper/usr +erofs\n.*verity V\n.*Read-only`)
	m.want("cat /sys/kernel/mm/transparent_hugepage/enabled", `\[madvise\]`)
	m.want("df --output=size -BM / | tail -n 1", `^3\d\d\dM$`)
	m.want("gpg --homedir /run --show-keys /usr/lib/systemd/import-pubring.gpg 2>&1 | grep ^uid; find /usr -name 'ssh_host_*'", `^uid +Strake releases$`)
	m.want("systemctl is-active etcd fleet docker; id -Gn ops; update_engine_client -status", `^(active\n){3}ops sudo docker\n.*STATUS_IDLE`)
	m.want("journalctl -b -q -t systemd-sysusers -t systemd-tmpfiles -p warning; ls /var/log/journal/*", `^system.journal`)
	m.sh("cd /tmp; cp /bin/busybox /etc/version .; tar -c busybox version | docker import - hello; cat >hello.service <<EOF\n" + dockerUnit + "EOF\nfleetctl start hello")
	m.awaitOutput("runs a unit for Docker", 3*time.Minute, "curl -sS -m 5 http://"+m.addr+"/version", "^1$")
	m.sh("fleetctl destroy hello")
}

// refuseBadUpdates requires an error for each fault, and that the fault arms nothing.
func refuseBadUpdates(m *machine) {
	read := func(name string) []byte {
		content, err := os.ReadFile(name)
		check(m.t, err)
		return content
	}
	list := read(path("releases", m.channel, "SHA256SUMS"))
	stranger := m.path("stranger")
	releasetest.NewKey(m.t).Publish(stranger, map[string]string{"strake_9.efi": ""})
	for _, fault := range []struct {
		want    string
		answers map[string][]byte // by the end of the path; nil is an error
	}{
		{"503", map[string][]byte{"": nil}},
		{"SHA256SUMS.gpg: 503", map[string][]byte{".gpg": nil}},
		{"does not match", map[string][]byte{"SUMS": bytes.ReplaceAll(list, []byte("_2"), []byte("_9"))}},
		{"unknown key", map[string][]byte{"SUMS": read(stranger + "/SHA256SUMS"), ".gpg": read(stranger + "/SHA256SUMS.gpg")}},
		{"(?i)checksum|hash", map[string][]byte{".verity": make([]byte, 1<<20)}},
	} {
		answer := func(w http.ResponseWriter, r *http.Request) bool {
			for suffix, content := range fault.answers {
				if strings.HasSuffix(r.URL.Path, suffix) {
					if content == nil {
						w.WriteHeader(http.StatusServiceUnavailable)
					}
					_, _ = w.Write(content) // the machine may give up
					return true
				}
			}
			return false
		}
		m.intercept.Store(&answer)
		m.want("! update_engine_client -update 2>&1; "+kernels, "("+fault.want+").*\nstrake_1.efi$")
	}
	m.intercept.Store(nil)
	m.want(`boot=$(bootctl -x); fallocate -l $(($(df --output=avail -k $boot/EFI | tail -n 1) - 1000))K $boot/filler
		! update_engine_client -update 2>&1; rm $boot/filler; `+kernels, "no space.*\nstrake_1.efi$")
}

// failure is a way in which the trial of a version can go wrong.
type failure struct {
	name       string
	parameters string // for the kernel of the trial
	damage     func() // changes the disk before the trial
	console    string // proves that the fault has happened
}

func failures(m *machine) []failure {
	const crash = `systemd.run="/bin/sh -c 'echo c >/proc/sysrq-trigger'"`
	return []failure{
		{name: "a changed byte in /usr", console: "dm-verity device corrupted", damage: func() { m.damage(secondUsr) }},
		{name: "the loss of the partition of /usr", console: "Timed out waiting for device", damage: func() { m.run("sfdisk", "--delete", m.disk, "5") }},
		{name: "a frozen kernel", parameters: "panic=0 " + crash, console: "end Kernel panic"},
		{name: "an initrd that hangs", parameters: "root=/dev/absent rootfstype=ext4 rootflags=x-systemd.device-timeout=0", console: "no limit"},
	}
}

// rollBack starts a cluster with version 2, and requires that version 1 opens its data.
func rollBack(m *machine) {
	m.sh("strake up; etcdctl set /new yes")
	m.awaitOutput("reports its version", 3*time.Minute, "strake os status", `solo +2 `)
	m.sh("strake os rollback")
	m.awaitOutput("waits for its reboot", 5*time.Minute, kernels, `strake_2\+0-0.efi`)
	m.sh(reboot)
	m.awaitBoot("1", 10*time.Minute)
	m.awaitOutput("has the data of version 2", 3*time.Minute, "etcdctl get /new; update_engine_client -check_for_update >/dev/null 2>&1; strake os status", `^yes\n.*solo +1 .*skips 2`)
}
