package distro_test

import (
	"strings"
	"testing"
	"testing/fstest"

	"github.com/strakeproject/strake/internal/host/distro"
)

func TestTheAdviceFitsTheDistribution(t *testing.T) {
	const (
		podman   = "usr/lib/systemd/system-generators/podman-system-generator usr/lib/podman/aardvark-dns usr/bin/catatonit usr/sbin/nft "
		resolved = "usr/bin/resolvectl "
		ubuntu   = "ID=ubuntu\nID_LIKE=debian\nVERSION_ID=\"24.04\"\n"
	)
	for _, c := range []struct{ release, files, want string }{
		{ubuntu, podman + resolved + "usr/sbin/haproxy sbin/mkfs.btrfs usr/local/bin/restic", ""},
		{ubuntu, resolved + "usr/sbin/mkfs.btrfs", "This machine lacks the programs for: containers, names of containers, init in containers, networks of Compose, HTTPS, backups. " +
			"To install them, run:\n    apt update && apt install aardvark-dns catatonit haproxy nftables podman restic\n"},
		{
			"ID=debian\nVERSION_ID=\"12\"\n", "usr/sbin/haproxy usr/sbin/mkfs.btrfs usr/bin/restic usr/sbin/nft",
			"Containers need Podman 4.9 or later, as in Debian 13 and Ubuntu 24.04. This system has an older one.\n" +
				"This machine lacks the programs for: names of units. To install them, run:\n    apt update && apt install systemd-resolved\n",
		},
		{"ID=fedora\n", podman + resolved + "usr/bin/restic", "This machine lacks the programs for: HTTPS, copies. To install them, run:\n    dnf install btrfs-progs haproxy\n"},
		{"ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"\n", podman + resolved + "usr/sbin/mkfs.btrfs", "Backups need restic, which is in the repository EPEL.\n" +
			"This machine lacks the programs for: HTTPS. To install them, run:\n    dnf install haproxy\n"},
		{
			"ID=opensuse-tumbleweed\nID_LIKE=\"opensuse suse\"\n", podman + resolved + "usr/sbin/haproxy usr/bin/restic",
			"This machine lacks the programs for: copies. To install them, run:\n    zypper install btrfsprogs\n",
		},
		{"ID=flatcar\nID_LIKE=coreos\n", podman + resolved + "usr/sbin/mkfs.btrfs", "This machine lacks the programs for: HTTPS, backups. If you need them, install: haproxy restic\n"},
	} {
		root := fstest.MapFS{"etc/os-release": {Data: []byte(c.release)}}
		for name := range strings.FieldsSeq(c.files) {
			root[name] = &fstest.MapFile{}
		}
		if got := distro.Advice(root); got != c.want {
			t.Errorf("%q with %s: got\n%swant\n%s", c.release, c.files, got, c.want)
		}
	}
}
