//go:build linux

package machines_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

// buildCloudinit builds cmd/coreos-cloudinit.
func buildCloudinit(t *testing.T) string {
	t.Helper()
	program := filepath.Join(t.TempDir(), "coreos-cloudinit")
	build := exec.CommandContext(t.Context(), "go", "build", "-o", program, "github.com/strakeproject/strake/cmd/coreos-cloudinit")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return program
}

// makeDrive writes a config drive with the program and returns the path of the image.
func makeDrive(t *testing.T, program, userData, metaData, interfaces string) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range map[string]string{
		"openstack/latest/user_data":      userData,
		"openstack/latest/meta_data.json": metaData,
		"openstack/content/0000":          interfaces,
	} {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	image := filepath.Join(t.TempDir(), "drive.iso")
	if out, err := exec.CommandContext(t.Context(), program, "-write-config-drive", image, "-from-configdrive", dir).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return image
}

const (
	driveUserData = `#cloud-config
users:
- {name: toor, groups: [sudo], ssh-authorized-keys: [ssh-rsa BBBB toor@a]}
write_files:
- {path: /etc/motd, content: "from the drive\n"}
coreos:
  etcd2: {name: drive1}
  units:
  - {name: etcd2.service, command: start}
  - {name: app.service, command: start, enable: true, content: "[Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n"}
`
	driveMetaData   = `{"hostname": "drive1", "public_keys": {"a": "ssh-rsa AAAA core@a"}, "network_config": {"content_path": "/content/0000"}}`
	driveInterfaces = "auto lab7\niface lab7 inet static\n  address 10.7.0.2\n  netmask 255.255.0.0\n"
)

// The config drive is an image file in the machine. The program reads ISO 9660 itself, so the
// test needs no kernel driver.
func TestAMachineComesUpFromTheConfigDriveThatTheProgramMade(t *testing.T) {
	t.Parallel()
	program := buildCloudinit(t)
	image := makeDrive(t, program, driveUserData, driveMetaData, driveInterfaces)
	m := boot(t, machinelab.Config{
		Name: "fromdrive",
		Files: map[string]machinelab.File{
			"/usr/lib/systemd/system/etcd.service":      service(),
			"/usr/lib/systemd/system/etcd2.service":     service(),
			"/usr/lib/systemd/system/fleet.service":     service(),
			"/usr/lib/systemd/system/cloudinit.service": {Content: driveService},
			// The machine has no router.
			"/etc/systemd/network/00-lab7.network.d/alone.conf": {Content: "[Network]\nIPv6AcceptRA=no\nLinkLocalAddressing=no\n"},
		},
		Programs: map[string]string{"/usr/bin/coreos-cloudinit": program, "/media/drive.iso": image},
	})
	run(t, m, "useradd --create-home core && groupadd --force sudo && ip link add lab7 type veth peer name lab8 && ip link set lab8 up")
	run(t, m, "systemctl start cloudinit")
	want(t, m, [][2]string{
		{"systemctl is-active etcd2 app cloudinit", "active\nactive\nactive"},
		{"systemctl is-enabled app", "enabled"},
		{"hostname; cat /etc/motd; id -nG toor", "drive1\nfrom the drive\ntoor sudo"},
		{"cat ~core/.ssh/authorized_keys ~toor/.ssh/authorized_keys", "ssh-rsa AAAA core@a\nssh-rsa BBBB toor@a"},
		{"systemctl show -P Environment etcd2", "ETCD_NAME=drive1"},
		{"grep Address= /run/systemd/network/00-lab7.network", "Address=10.7.0.2/16"},
		{"/usr/lib/systemd/systemd-networkd-wait-online --quiet --interface=lab7 --timeout=60; ip -4 -o address show dev lab7 | grep -o 10.7.0.2/16", "10.7.0.2/16"},
		{"ls /var/lib/coreos-cloudinit/state", "cloud-drive.json"},
	}...)

	const snapshot = "find /etc /home /run/systemd/system /run/systemd/network /var/lib/coreos-cloudinit -type f | sort | xargs stat -c '%n %i %y %a %U'; " +
		"systemctl show -P MainPID -P ActiveEnterTimestampMonotonic etcd2 app systemd-networkd"
	before := run(t, m, snapshot)
	run(t, m, "systemctl restart cloudinit")
	if after := run(t, m, snapshot); after != before {
		t.Errorf("the second run changed\n%s\nto\n%s", before, after)
	}
	if out := run(t, m, "coreos-cloudinit -dry-run -from-configdrive /media/drive.iso -convert-netconf debian 2>/dev/null"); strings.Contains(out, "rit") {
		t.Errorf("after two runs there is still to do\n%s", out)
	}
}

// bootUnits returns the units of examples/systemd that apply configs at boot, and their
// names.
func bootUnits(t *testing.T) (files map[string]machinelab.File, names []string) {
	t.Helper()
	const units = "../../../examples/systemd"
	entries, err := os.ReadDir(units)
	if err != nil {
		t.Fatal(err)
	}
	files = make(map[string]machinelab.File)
	for _, e := range entries {
		if kind, _, _ := strings.Cut(e.Name(), "-"); kind != "system" && kind != "user" && kind != "media" {
			continue
		}
		text, err := os.ReadFile(filepath.Join(units, e.Name()))
		if err != nil {
			t.Fatal(err)
		}
		files["/usr/lib/systemd/system/"+e.Name()] = machinelab.File{Content: string(text)}
		names = append(names, strings.Replace(e.Name(), "@", "@a", 1))
	}
	return files, names
}

// A machine applies two configs at boot: first the config of the platform, then the config of the
// user.
func TestAMachineAppliesItsConfigurationsAsItBoots(t *testing.T) {
	t.Parallel()
	config := func(name, text string) machinelab.File {
		return machinelab.File{Content: "#cloud-config\nwrite_files:\n- {path: /etc/" + name + ", content: " + text + "}\n" +
			"- {path: /etc/last, content: " + name + "}\n"}
	}
	files, names := bootUnits(t)
	files["/usr/share/oem/cloud-config.yml"] = config("platform", "a")
	files["/var/lib/coreos-install/user_data"] = config("user", "b")
	files["/usr/lib/systemd/system/etcd.service"] = service()
	m := boot(t, machinelab.Config{
		Name: "boots", Files: files,
		Programs: map[string]string{"/usr/bin/coreos-cloudinit": buildCloudinit(t)},
	})
	run(t, m, "systemd-analyze verify "+strings.Join(names, " "))
	run(t, m, "systemctl start user-config.target")
	want(t, m, [][2]string{
		{"cat /etc/platform /etc/user /etc/last", "abuser"},
		{"systemctl list-units --failed --no-legend", ""},
		{"systemctl is-active system-config.target user-configdrive user-cloudinit-proc-cmdline", "active\ninactive\ninactive"},
		{"ls /var/lib/coreos-cloudinit/state", "local-file:%2Fvar%2Flib%2Fcoreos-install%2Fuser_data.json\noem.json"},
	}...)
	// At the next boot the user config is empty. The files of the first boot remain.
	run(t, m, "echo '#cloud-config' >/var/lib/coreos-install/user_data; systemctl stop user-config.target system-config.target '*-cloudinit@*'")
	run(t, m, "systemctl start user-config.target")
	want(t, m, [2]string{"cat /etc/platform /etc/user", "ab"})
}

// driveService is a unit that applies a config drive at boot.
const driveService = `[Service]
Type=oneshot
RemainAfterExit=yes
TimeoutSec=10min
EnvironmentFile=-/etc/environment
ExecStart=/usr/bin/coreos-cloudinit -from-configdrive=/media/drive.iso -convert-netconf=debian
`
