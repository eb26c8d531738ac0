//go:build linux && vm

package vm_test

import (
	"errors"
	"fmt"
	"net"
	"regexp"
	"strings"
	"testing"
	"time"
)

// changeKey follows docs/os.md in copies of the folder of the key. keys-both signs with the old key,
// and keys-new has only the new one.
const changeKey = `cd "$0"; ! test -d keys-new || exit 0
key() { dir=$1; shift; gpg --homedir "$dir" --batch --quiet "$@"; gpgconf --homedir "$dir" --kill gpg-agent; }
old=$(key keys --list-keys --with-colons | awk -F: '$1 == "fpr" { print $10 }')
cp -a keys keys-both
key keys-both --passphrase '' --quick-generate-key second ed25519 sign never
cp -a keys-both keys-new
echo default-key second >keys-new/gpg.conf
key keys-new --yes --delete-secret-and-public-key "$old"`

func buildForNewKey(t *testing.T) {
	runWithKey(t, "sh", "-ec", changeKey, path())
	buildVersion(t, "both", "11", nil, append(small(), "--keys", path("keys-both"))...)
	buildVersion(t, "new", "12", nil, append(small(), "--keys", path("keys-new"))...)
}

func testAMachineOutlivesItsKeyAFullDiskAndADamagedVersion(t *testing.T) {
	buildForNewKey(t)
	m := newSite(t, "keys").add("solo", 14)
	m.install("#cloud-config\nssh_authorized_keys: [" + m.publicKey() + "]\n")
	m.powerOn()
	m.awaitBoot("1", 10*time.Minute)
	follow := func(channel string) {
		m.sh(`mkdir -p /etc/coreos; printf 'REBOOT_STRATEGY=off\nGROUP=` + channel + `\n' >/etc/coreos/update.conf; systemctl stop locksmithd`)
	}
	update := func(version, want string) {
		m.sh("update_engine_client -update; " + reboot)
		m.awaitOutput("blesses version "+version, 15*time.Minute, "cat /etc/version; echo; "+kernels, "^"+version+"\n"+want+"$")
	}

	follow("new")
	m.want("! update_engine_client -update 2>&1", "unknown key")
	follow("both")
	m.want("! fallocate -l 8G /var/filler; ! cat /dev/zero >/var/rest; sync; ! cat /dev/zero 2>&1 >>/var/rest", "No space left")
	update("11", "strake_1.efi strake_11.efi")
	m.want("df --output=avail / | tail -n 1; rm /var/filler /var/rest", "^0$")
	follow("new")
	update("12", "strake_11.efi strake_12.efi")
	follow("both")
	m.want("! update_engine_client -update 2>&1", "unknown key")
	follow("new")

	m.sh("echo yes >/etc/kept; sync")
	m.powerOff()
	m.damage(firstUsr)
	chooseOldVersion(m)
	m.awaitBoot("11", 10*time.Minute)
	m.want("cat /etc/kept; ! update_engine_client -update 2>&1; update_engine_client -reset_status", "^yes\n.*12")
	update("12", "strake_11.efi strake_12.efi")
}

// chooseOldVersion lets a damaged version panic, and then chooses the second entry of the boot menu.
func chooseOldVersion(m *machine) {
	monitor := path("monitor")
	m.devices = func(boot int) []string { return append(virtioDisk(boot), "-monitor", "unix:"+monitor+",server,nowait") }
	m.powerOn()
	m.await("the damaged version panics", 10*time.Minute, func() error {
		if !strings.Contains(m.console(), "dm-verity device corrupted") {
			return errors.New("it has not")
		}
		return nil
	})
	press := func(key string) {
		conn, err := net.DialTimeout("unix", monitor, time.Second)
		if err == nil { // between two boots there is no monitor
			defer conn.Close()
			fmt.Fprintln(conn, "sendkey", key)
		}
		time.Sleep(500 * time.Millisecond)
	}
	// The menu waits for two seconds. A digit stops it, marks an entry, and draws the entries again.
	stopped := regexp.MustCompile(`Boot in [^\n]*Strake \d[^\n]*\z`)
	for start := time.Now(); !stopped.MatchString(m.console()); press("2") {
		if time.Since(start) > 10*time.Minute {
			m.t.Fatal("the boot menu has not stopped")
		}
	}
	press("ret")
}
