//go:build linux && vm

package vm_test

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

const notesUnit = `[Service]
StateDirectory=notes
ExecStart=/bin/sleep infinity
[X-Fleet]
Pin=first
Copies=2
Prefer=hostname=m1
`

func TestCopiesAndBackupsOutliveAnUpdateAndARollback(t *testing.T) {
	build(t, 2)
	s := newSite(t, "data")
	s.processors = 2
	m1, m2 := s.add("m1", 11), s.add("m2", 12)
	m1.install(s.cloudConfig("hostname: m1\nstrake: {up: true}\ncoreos: {update: {reboot-strategy: 'off'}}"))
	m2.install(s.cloudConfig("hostname: m2\ncoreos: {update: {server: disabled}}")) // it holds the copy and the backups
	m1.powerOn()
	m2.powerOn()
	m1.awaitBoot("1", 15*time.Minute)
	m2.awaitBoot("1", 10*time.Minute)
	m1.awaitOutput("has started the cluster", 5*time.Minute, "strake status", "m1")
	m2.sh(m1.sh("strake token"))
	m1.awaitOutput("has two machines", 5*time.Minute, "strake status", `m2 .* up .*level: [5-9]`)
	m1.sh("mkdir app; cat >app/notes.service <<EOF\n" + notesUnit + "EOF\nfleetctl apply app")

	var words []string
	// add writes a word, and requires all words so far in the copy.
	add := func(word string) {
		words = append(words, word)
		m1.awaitOutput("runs the unit in its pool", 10*time.Minute, "systemctl is-active notes; stat -f -c %T /var/lib/notes/", "^active\nbtrfs$")
		m1.sh("echo " + word + " >>/var/lib/notes/words; sync")
		m2.awaitOutput("has the word "+word, 10*time.Minute, `find /var/lib/strake-pool -name words -exec xargs -a {} \;`, strings.Join(words, " "))
	}
	add("first")
	for _, m := range []*machine{m1, m2} {
		key := m.sh("mkdir -p /root/.ssh; cd /root/.ssh; echo StrictHostKeyChecking accept-new >config; ssh-keygen -q -t ed25519 -N '' -f id_ed25519; cat id_ed25519.pub")
		m2.sh("echo " + key + " >>/home/core/.ssh/authorized_keys")
	}
	m1.sh("strake recovery-key >/dev/null && strake backup --to sftp:core@" + m2.addr + ":/home/core/backup")
	first := m1.sh("date '+%F %T'")

	s.promote("2")
	m1.sh("strake os update || true") // m2 takes no updates
	m1.awaitOutput("has armed version 2", 15*time.Minute, kernels, `strake_2\+1-0.efi`)
	m1.sh(reboot)
	m1.awaitOutput("blesses version 2", 20*time.Minute, kernels, `^strake_1.efi strake_2.efi$`)
	add("updated")
	m1.sh("strake backup --now; strake os rollback")
	m1.awaitOutput("waits for its reboot", 5*time.Minute, kernels, `strake_2\+0-0.efi`)
	m1.sh(reboot)
	m1.awaitBoot("1", 15*time.Minute)
	add("returned")

	restore := func(dir, more string) string {
		return fmt.Sprintf("fleetctl volume restore /var/lib/notes --to %s %s >&2; find %[1]s -name words | xargs cat | xargs", dir, more)
	}
	m1.want(restore("/root/a", "--at '"+first+"'"), "(?m)^first$")
	m1.want("strake backup --now; "+restore("/root/b", ""), "(?m)^first updated returned$")
}
