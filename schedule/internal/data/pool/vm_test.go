//go:build linux && vm

package pool_test

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/testing/labtest"
	"github.com/strakeproject/strake/schedule/internal/data/pool"
)

var roots = flag.String("pool.roots", "", "folder that keeps the packages of Debian between runs")

// makeDisk installs this program with a kernel. Debian's kernel for clouds needs no initrd for ext4 on NVMe.
const makeDisk = `
mirror=$(sed -n 's/^URIs: *//p' /etc/apt/sources.list.d/debian.sources | head -1)
[ -d "$root" ] || mmdebstrap --mode=root --variant=extract \
	--include=base-files,dash,coreutils,util-linux,mount,kmod,liblzma5,udev,systemd,e2fsprogs,btrfs-progs,linux-image-cloud-amd64 $suite "$root" $mirror
chroot "$root" depmod $(ls "$root/lib/modules")
cp "$program" "$root/pool.test"
cp "$root"/boot/vmlinuz-* kernel
echo root:x:0:0::/root:/bin/sh >"$root/etc/passwd"
echo 0123456789abcdef0123456789abcdef >"$root/etc/machine-id"
cat >"$root/test" <<'END'
#!/bin/sh
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
if [ $$ = 1 ]; then mount -t proc none /proc; mount -t sysfs none /sys; mount -t devtmpfs none /dev; mkdir /dev/shm; modprobe loop; fi
echo $(uname -r) $(btrfs --version | head -1)
/pool.test -test.v -test.run "$RUN" -test.skip KernelsOfDebian
if [ $$ = 1 ]; then sync; echo b >/proc/sysrq-trigger; fi
END
chmod +x "$root/test"
cat >"$root/etc/systemd/system/test.service" <<'END'
[Unit]
SuccessAction=reboot
[Service]
ExecStart=/test
PassEnvironment=RUN END ROWS COPY ` + labtest.MountsVariable + `
StandardOutput=tty
END
mkfs.ext4 -q -E lazy_journal_init -d "$root" disk 12G`

type guest struct {
	dir string
	// acknowledged has the last ROWS and COPY that the guest has reported. Its next boot gets them as variables.
	acknowledged map[string]string
}

// silenceLimit ends a guest that hangs. It covers the slowest test under emulation.
const silenceLimit = 15 * time.Minute

// boot runs the guest until it reboots or asks for a power cut. It fails unless the console has the wanted texts.
// A cut loses the memory of the guest, but no write that its disk has taken.
func (g guest) boot(t *testing.T, args string, want ...string) {
	t.Helper()
	for name, value := range g.acknowledged {
		args += " " + name + "=" + value
	}
	ctx, cut := context.WithCancel(t.Context())
	defer cut()
	hang := time.AfterFunc(silenceLimit, cut)
	defer hang.Stop()
	cmd := exec.CommandContext(ctx, "qemu-system-x86_64", "-accel", "tcg", "-m", "1024", "-nodefaults", "-display", "none", "-no-reboot",
		"-serial", "stdio", "-drive", "file=disk,format=raw,if=none,id=disk,cache=unsafe", "-device", "nvme,drive=disk,serial=1", "-kernel", "kernel",
		"-append", "root=/dev/nvme0n1 rootwait rw rootflags=noinit_itable console=ttyS0 loglevel=5 panic=-1 mitigations=off no_timer_check cryptomgr.notests "+labtest.MountsVariable+"=1 "+args)
	cmd.Dir, cmd.Stderr, cmd.SysProcAttr = g.dir, os.Stderr, &syscall.SysProcAttr{Pdeathsig: unix.SIGKILL}
	out, err := cmd.StdoutPipe()
	ok(t, err, cmd.Start())
	t.Log("boot with", args)
	console := ""
	for lines := bufio.NewScanner(out); lines.Scan(); {
		hang.Reset(silenceLimit)
		line := strings.TrimSpace(lines.Text())
		if f := strings.Fields(line); len(f) == 3 && f[2] == "acknowledged" {
			g.acknowledged[f[0]] = f[1]
		} else if line != "" && !strings.HasPrefix(line, "===") {
			t.Log(line)
			console += line + "\n"
		}
		if line == cutRequest {
			time.AfterFunc(rand.N(3*time.Second), cut)
		}
	}
	if err := cmd.Wait(); err != nil && !strings.Contains(console, cutRequest) {
		t.Fatalf("QEMU: %v", err)
	}
	for _, text := range want {
		if !strings.Contains(console, text) {
			t.Fatalf("the console lacks %q", text)
		}
	}
	for _, text := range []string{"--- FAIL", "needs root", "BTRFS error", "BTRFS critical", "I/O error", "Failed unmounting", "Unable to finalize"} {
		if strings.Contains(console, text) {
			t.Errorf("the console has %q", text)
		}
	}
}

func TestThePoolOnTheKernelsOfDebian(t *testing.T) {
	if _, err := exec.LookPath("qemu-system-x86_64"); err != nil || os.Getuid() != 0 {
		t.Skip("needs root, QEMU and mmdebstrap")
	}
	program, err := os.Executable()
	ok(t, err)
	for _, suite := range []string{"trixie", "bookworm"} {
		t.Run(suite, func(t *testing.T) {
			t.Parallel()
			g := guest{t.TempDir(), map[string]string{}}
			sh(t, g.dir, fmt.Sprintf("suite=%s root=%q program=%q", suite, path.Join(cmp.Or(*roots, g.dir), suite), program)+makeDisk)
			t.Run("restarts", func(t *testing.T) {
				for range 3 {
					g.boot(t, "init=/test RUN=Guest END=cut", cutRequest)
				}
				g.boot(t, "init=/lib/systemd/systemd systemd.unit=test.service RUN=Guest END=reboot", "--- PASS", "reboot: Restarting system")
				g.boot(t, "init=/test RUN=Guest END=check", "\nPASS\n")
			})
			t.Run("checks", func(t *testing.T) { g.boot(t, "init=/test RUN=.", "\nPASS\n") })
		})
	}
}

const (
	cutRequest = "ready for a power cut"
	rowSize    = 1000
)

func row(n int) []byte { return fmt.Appendf(nil, "%0*d\n", rowSize-1, n) }

// countRows fails unless a subvolume has at least the wanted number of rows, in their order.
func (m machine) countRows(name, want string) (n int) {
	data, err := os.ReadFile(m.Path(name + "/rows"))
	ok(m.t, err)
	for bytes.HasPrefix(data[n*rowSize:], row(n)) {
		n++
	}
	if least, err := strconv.Atoi(want); err != nil || n < least || len(data) >= (n+1)*rowSize {
		m.t.Fatalf("%s: got %d rows in %d bytes, want at least %s", name, n, len(data), want)
	}
	return n
}

// The snapshot g/N and its copy copy/N have at least N rows.
func TestAGuestHasAllThatItHasAcknowledged(t *testing.T) {
	if os.Getenv("END") == "" {
		t.Skip("runs only in QEMU")
	}
	m, ctx := machine{&pool.Pool{Dir: "/var/lib/strake-pool"}, t}, t.Context()
	if os.Getenv("ROWS") == "" {
		ok(t, m.Create(ctx, "g/live"))
		m.change("head -c 1000000 /dev/urandom >file; touch rows; sync file rows .")
	}
	names, err := m.List(ctx)
	ok(t, err)
	m.wantOnly(strings.Join(names, " "))
	if want := os.Getenv("COPY"); want != "" && !slices.Contains(names, want) {
		t.Fatalf("got %q, want %s among them", names, want)
	}
	for _, name := range names {
		if n := path.Base(name); n != "live" {
			if m.sum(name) != m.sum("g/"+n) {
				t.Fatalf("%s differs from its origin", name)
			}
			m.countRows(name, n)
		}
	}
	n := m.countRows("g/live", cmp.Or(os.Getenv("ROWS"), "0"))
	t.Logf("%d rows, and %d whole subvolumes", n, len(names))

	ok(t, os.MkdirAll("/srv/data", 0o700), unix.Mount(m.Path("g/live"), "/srv/data", "", unix.MS_BIND, ""))
	f, err := os.OpenFile("/srv/data/rows", os.O_WRONLY, 0)
	ok(t, err)
	defer f.Close()
	add := func(flush func() error) {
		_, err := f.WriteAt(row(n), int64(n*rowSize))
		ok(t, err, flush())
		n++
		fmt.Println("\nROWS", n, "acknowledged")
	}
	switch os.Getenv("END") {
	case "reboot":
		for range 100 {
			add(func() error { return nil }) // the shutdown must flush them
		}
	case "cut":
		counts := make(chan int)
		go m.copyForever(counts)
		for !t.Failed() {
			add(f.Sync)
			select {
			case counts <- n:
			case <-time.After(20 * time.Millisecond):
			}
		}
	}
}

// copyForever takes and receives snapshots. One copy never ends, so that each power cut interrupts at least one.
func (m machine) copyForever(counts <-chan int) {
	for round := 0; ; round++ {
		n := strconv.Itoa(<-counts)
		stream := m.snapshot("g/"+n, "")
		ok(m.t, m.receive(bytes.NewReader(stream), "copy/"+n))
		fmt.Println("\nCOPY", "copy/"+n, "acknowledged")
		switch round {
		case 0:
			m.receiveHalf(stream, "half/"+n)
		case 1:
			fmt.Println("\n" + cutRequest)
		}
	}
}
