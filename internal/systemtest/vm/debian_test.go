//go:build linux && vm

package vm_test

import (
	"bufio"
	"cmp"
	"context"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"
)

// makeDebian installs Debian 13 with its own kernel and the packages of the tutorial, and changes no setting.
const makeDebian = `cd "$0"
mirror=$(sed -n 's/^URIs: *//p' /etc/apt/sources.list.d/debian.sources | head -1)
[ -d root ] || mmdebstrap --mode=root --variant=apt --dpkgopt=force-unsafe-io \
	--include=linux-image-cloud-amd64,systemd-sysv,udev,dbus,apparmor,iproute2,procps,curl \
	--include=podman,crun,netavark,aardvark-dns,catatonit,nftables,haproxy,btrfs-progs,restic,systemd-resolved trixie root $mirror
rm -rf root/root/shop disk
cp -r "$1/examples/shop" root/root
cp "$1/internal/systemtest/vm/testdata/debian.sh" strake root/root
# The guest would need ten minutes to unpack the images.
SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 systemd-nspawn -q -D root --register=no --keep-unit --private-network --console=pipe --bind-ro="$2:/mnt" sh -ec '
	podman load -q </mnt/servers.tar; podman tag localhost/postgres docker.io/library/postgres:17
	podman load -q </mnt/python.tar; podman tag localhost/python docker.io/library/python:3.13-slim'
cat >root/etc/systemd/system/test.service <<'END'
[Unit]
Wants=multi-user.target
After=multi-user.target
SuccessAction=poweroff-force
FailureAction=poweroff-force
[Service]
ExecStart=/bin/bash /root/debian.sh
StandardOutput=tty
END
mkfs.ext4 -q -d root disk 20G`

// The other labs have no limits on memory, processor time and threads, and no AppArmor.
func TestDebianRunsTheShopWithItsLimits(t *testing.T) {
	images := os.Getenv("STRAKE_LAB_IMAGES")
	if images == "" {
		t.Fatal("needs STRAKE_LAB_IMAGES, see examples/lab/images/build")
	}
	here, err := os.Getwd()
	check(t, cmp.Or(err, os.MkdirAll(path("debian"), 0o755)))
	runHere(t, "env", "CGO_ENABLED=0", "go", "build", "-o", path("debian")+"/", "../../../cmd/strake")
	runHere(t, "sh", "-ec", makeDebian, path("debian"), here+"/../../..", images)

	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	// With -icount, the clock of the guest follows its instructions. So a slow or busy host causes no timeouts in it.
	cmd := exec.CommandContext(ctx, "qemu-system-x86_64", "-accel", "tcg", "-icount", "shift=0", "-m", "2048", "-nodefaults", "-display", "none", "-no-reboot",
		"-serial", "stdio", "-drive", "file=disk,format=raw,if=virtio,cache=unsafe", "-nic", "user,restrict=on,model=virtio-net-pci", "-device", "virtio-rng-pci",
		"-kernel", "root/vmlinuz", "-initrd", "root/initrd.img",
		"-append", "root=/dev/vda rw quiet panic=-1 net.ifnames=0 systemd.unit=test.service systemd.mask=serial-getty@ttyS0.service "+emulation)
	cmd.Dir, cmd.Stderr, cmd.SysProcAttr = path("debian"), t.Output(), &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setsid: true}
	console, err := cmd.StdoutPipe()
	check(t, cmp.Or(err, cmd.Start()))
	hasPassed := false
	for lines := bufio.NewScanner(console); lines.Scan(); {
		line := strings.TrimSpace(lines.Text())
		hasPassed = hasPassed || line == "PASS"
		t.Log(line)
	}
	if err := cmd.Wait(); err != nil || !hasPassed {
		t.Errorf("the script has not passed; QEMU: %v", err)
	}
}
