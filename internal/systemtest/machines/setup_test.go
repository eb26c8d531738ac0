//go:build linux

package machines_test

import (
	"os"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

const pasted = `#cloud-config
hostname: web1.example.com
manage_etc_hosts: true
users:
  - default
  - {name: ann, groups: "sudo, staff", sudo: "ALL=(ALL) NOPASSWD:ALL", shell: /bin/bash, plain_text_passwd: secret}
ssh_authorized_keys: [ssh-rsa AAAA a]
packages: [nginx, missing]
bootcmd: [echo boot >>/var/log/setup]
runcmd:
  - cd /tmp
  - [sh, -c, 'echo "run $PWD" >>/var/log/setup']
write_files:
  - {path: /etc/deferred, content: "x\n", defer: true, owner: "ann:staff", permissions: "0o600"}
  - {path: /etc/motd, content: "more\n", append: true}
`

// A config written for cloud-init sets up a plain Debian machine.
func TestAPastedConfigurationSetsTheMachineUpOnce(t *testing.T) {
	t.Parallel()
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	m := boot(t, machinelab.Config{
		Name: "pasted",
		Files: map[string]machinelab.File{
			"/etc/motd": {Content: "hello\n"},
			"/usr/bin/apt-get": {Mode: 0o755, Content: `#!/bin/sh
while [ "${1#-}" != "$1" ]; do [ "$1" = -o ] && shift; shift; done
case "$*" in *missing*) exit 100;; esac
[ "$DEBIAN_FRONTEND" = noninteractive ] && echo "apt-get $*" >>/var/log/setup
`},
		},
		Programs: map[string]string{cloudinit: program},
	})
	// runcmd continues after coreos-cloudinit has ended.
	const finished = "while ! grep -q '^run' /var/log/setup; do sleep 0.1; done; cat /var/log/setup"
	const setup = "boot\napt-get update\napt-get install nginx\nrun /tmp"
	for range 2 {
		if out := apply(t, m, pasted); strings.Contains(out, "error") {
			t.Errorf("the run says\n%s", out)
		}
		want(t, m, [][2]string{
			{finished, setup},
			{"cat /etc/motd", "hello\nmore"},
			{"cat /etc/deferred; stat -c '%a %U:%G' /etc/deferred", "x\n600 ann:staff"},
			{"id -nG ann; grep 127.0.1.1 /etc/hosts", "ann sudo staff\n127.0.1.1 web1.example.com web1"},
			{"cat ~core/.ssh/authorized_keys /etc/sudoers.d/90-coreos-cloudinit-core", "ssh-rsa AAAA a\ncore ALL=(ALL) NOPASSWD:ALL"},
			{"getent shadow ann | cut -c1-7", "ann:$6$"},
		}...)
	}
	// The next boot starts both units again, but only bootcmd runs again.
	run(t, m, "systemctl restart 'coreos-cloudinit-bootcmd-*' 'coreos-cloudinit-runcmd-*'")
	want(t, m, [2]string{"cat /var/log/setup", setup + "\nboot"})
	want(t, m, [2]string{"systemctl is-enabled $(cd /etc/systemd/system && ls -d coreos-cloudinit-*.service)", "enabled\nenabled"})
}
