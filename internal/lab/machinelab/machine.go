//go:build linux

// Package machinelab boots containers with systemd, to test what happens at boot and on a
// machine with an init system.
//
//	machine, err := machinelab.Boot(ctx, machinelab.Config{Name: "one"})
//	defer machine.Close()
//	state, err := machine.Run(ctx, "", "systemctl", "is-system-running")
//
// A [Machine] has its own systemd, D-Bus and journal, its own control groups, and a network
// without connections. It sees the files of the host through an overlay. Its own writes go to a
// temporary directory. After "systemctl reboot" it boots again with the same files.
//
// It needs root, Linux, and the Debian packages systemd-container and dbus. If a test ends
// without [Machine.Close], the kernel still ends all processes and mounts, but a directory and
// empty control groups remain.
package machinelab

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/lab/netlab"
)

// Machine is a machine with its files. All methods except PowerOn are safe for concurrent use.
type Machine struct {
	cfg     Config
	dir     string // contains the upper and work directories of the overlay
	groups  cgroups
	running atomic.Pointer[process] // set by PowerOn
	output  lockedBuffer
	close   sync.Once
}

// process is a shell that runs systemd-nspawn, and runs it again after each reboot.
//
// One goroutine starts the shell and waits for its end. It is locked to a thread, and the shell has
// Pdeathsig set: if the test process dies, the kernel kills the shell. As the shell is the first
// process of its own process and mount namespaces, this also ends all processes and mounts of the
// machine.
type process struct {
	shell *os.Process
	ended chan struct{} // closed when the shell has ended
	err   error         // set before ended is closed
}

// Config describes a machine. The zero value has the files of the host, but none of its services.
type Config struct {
	// Name is the host name. Default: "machine".
	Name string
	// Root is a directory with the root file system, for example from examples/lab/debian-root.
	// Such a machine can run Podman. Default: the files of the host.
	Root string
	// Tree is a directory whose subdirectory usr is added to the root file system, see [Install].
	Tree string
	// TempDir is the directory in which the machine keeps its writes. Default: os.TempDir.
	TempDir string
	// Disk gives the machine an ext4 of its own for these writes, in a sparse file. It is a size for mkfs, such as "32G".
	// Default: the machine shares the free space of TempDir.
	Disk string
	// Env has additional variables for Run, as NAME=VALUE.
	Env []string
	// Files maps absolute paths in the machine to files that are written before the boot.
	Files map[string]File
	// Programs maps absolute paths in the machine to files of the host.
	Programs map[string]string
	// Devices maps absolute paths in the machine to device nodes of the host.
	Devices map[string]string
	// Host is the place of the machine in a simulated network. Default: a network without other
	// machines.
	Host *netlab.Host
	// Cmdline contains additional parameters for the kernel command line of the machine.
	Cmdline []string
}

// File is a file of a machine.
type File struct {
	Content string
	// Mode holds permission bits; 0 is 0644.
	Mode os.FileMode
}

// Errors of Boot if the host cannot boot machines.
var (
	ErrNotRoot = errors.New("machinelab: booting machines needs root")
	ErrNoTools = errors.New("machinelab: booting machines needs systemd-nspawn, dbus-daemon, nsenter, mount, ip and nft")
)

// Available returns ErrNotRoot or ErrNoTools if the host cannot boot machines, else nil.
func Available() error {
	if os.Geteuid() != 0 {
		return ErrNotRoot
	}
	for _, program := range []string{"systemd-nspawn", "dbus-daemon", "nsenter", "mount", "ip", "nft"} {
		if _, err := exec.LookPath(program); err != nil {
			return ErrNoTools
		}
	}
	return nil
}

// Boot boots a machine and returns when systemd has reached its target. If ctx ends during the
// boot, Boot kills the machine. After Boot has returned, ctx has no effect.
func Boot(ctx context.Context, c Config) (*Machine, error) {
	if err := Available(); err != nil {
		return nil, err
	}
	c.Name = cmp.Or(c.Name, "machine")
	dir, err := os.MkdirTemp(c.TempDir, "strake-machine-")
	if err != nil {
		return nil, err
	}
	m := &Machine{cfg: c, dir: dir}
	if err := m.boot(ctx, c); err != nil {
		err = fmt.Errorf("machinelab: boot %s: %w", c.Name, err)
		if out := m.output.String(); out != "" {
			err = fmt.Errorf("%w\n%s", err, out)
		}
		m.Close()
		return nil, err
	}
	return m, nil
}

func (m *Machine) boot(ctx context.Context, c Config) error {
	for _, name := range []string{"disk/upper", "disk/work", "disk/containers", "root"} {
		if err := os.MkdirAll(filepath.Join(m.dir, name), 0o755); err != nil {
			return err
		}
	}
	if err := m.prepare(c); err != nil {
		return err
	}
	if c.Disk != "" {
		if err := m.makeDisk(ctx, c.Disk); err != nil {
			return err
		}
	}
	var err error
	if m.groups, err = makeCgroups(filepath.Base(m.dir)); err != nil {
		return err
	}
	return m.PowerOn(ctx)
}

// makeDisk moves the writable files of the machine into an image.
func (m *Machine) makeDisk(ctx context.Context, size string) error {
	dir := filepath.Join(m.dir, "disk")
	out, err := exec.CommandContext(ctx, "mkfs.ext4", "-q", "-m", "0", "-E", "lazy_journal_init", "-d", dir, dir+".img", size).CombinedOutput()
	if err != nil {
		return fmt.Errorf("mkfs.ext4: %w: %s", err, out)
	}
	return errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o755))
}

// PowerOff kills all processes of the machine. Its files remain.
func (m *Machine) PowerOff() {
	if p := m.running.Load(); p != nil {
		_ = p.shell.Kill() // fails if the machine is off
		<-p.ended
	}
}

// PowerOn boots the machine after PowerOff, and returns when systemd has reached its target.
func (m *Machine) PowerOn(ctx context.Context) error {
	ready, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: filepath.Join(m.dir, "notify"), Net: "unixgram"})
	if err != nil {
		return err
	}
	defer ready.Close()
	defer os.Remove(ready.LocalAddr().String())
	p, err := m.start(m.cfg)
	if err != nil {
		return err
	}
	m.running.Store(p)
	stop := context.AfterFunc(ctx, func() { _ = ready.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	go func() { // ends with the machine
		<-p.ended
		_ = ready.Close()
	}()
	return p.await(ctx, ready)
}

// await reads the notifications of systemd-nspawn until the machine has booted.
func (p *process) await(ctx context.Context, ready *net.UnixConn) error {
	message := make([]byte, 4096)
	for {
		n, err := ready.Read(message)
		if err != nil {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			<-p.ended
			return fmt.Errorf("systemd-nspawn ended: %w", p.err)
		}
		for line := range strings.Lines(string(message[:n])) {
			line = strings.TrimSpace(line)
			if line == "READY=1" {
				return nil
			}
		}
	}
}

// PID returns the process ID of the machine's systemd on the host, for nsenter. It fails while the
// machine is off or reboots.
func (m *Machine) PID() (int, error) {
	pid := m.running.Load().shell.Pid
	for range 2 { // from the shell to systemd-nspawn, and from there to systemd
		children, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", pid))
		pid, _ = strconv.Atoi(strings.TrimSpace(string(children)))
	}
	// Until the process has become systemd, it can still see the files of the host.
	if name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid)); string(name) != "systemd\n" {
		return 0, fmt.Errorf("machinelab: %s is not running", m.cfg.Name)
	}
	return pid, nil
}

// BelowOverlay returns the path on the host of a file that the running machine has written.
func (m *Machine) BelowOverlay(path string) string {
	return filepath.Join(fmt.Sprint("/proc/", m.running.Load().shell.Pid, "/root"), m.dir, "disk/upper", path)
}

// PidsFile turns off Podman's default limit on processes, because the host may keep the pids controller in cgroup v1.
// Config.Files can replace it with an empty file. On such a host, a container with a limit then fails to start.
const PidsFile = "/etc/containers/containers.conf.d/lab.conf"

// prepare writes files to the upper layer of the overlay. There they replace files of the host
// that have the same path.
func (m *Machine) prepare(c Config) error {
	if c.Tree != "" {
		if out, err := exec.Command("cp", "--recursive", "--preserve=mode", c.Tree+"/usr", filepath.Join(m.dir, "disk/upper")).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
	}
	id := make([]byte, 16)
	if _, err := rand.Read(id); err != nil {
		return err
	}
	files := map[string]File{
		"/etc/machine-id":  {Content: hex.EncodeToString(id) + "\n"},
		"/etc/hostname":    {Content: c.Name + "\n"},
		"/etc/hosts":       {Content: "127.0.0.1 localhost\n"},
		"/etc/resolv.conf": {Content: "nameserver 127.0.0.53\n"},
		"/etc/fstab":       {},
		PidsFile:           {Content: "[containers]\npids_limit = 0\n"},
		// With cgroup v1, systemd in a container can miss the end of a service, and waits this long.
		"/etc/systemd/system.conf.d/lab.conf": {Content: "[Manager]\nDefaultTimeoutStopSec=20s\n"},
		// The boot target starts only the journal and D-Bus.
		"/etc/systemd/system/lab.target": {Content: "[Unit]\nDescription=Machine of a lab\n" +
			"Requires=basic.target dbus.socket\nAfter=basic.target dbus.socket\nAllowIsolate=yes\n"},
	}
	maps.Copy(files, c.Files)
	for path, file := range files {
		at := filepath.Join(m.dir, "disk/upper", path)
		if err := os.MkdirAll(filepath.Dir(at), 0o755); err != nil {
			return err
		}
		file.Mode = cmp.Or(file.Mode, 0o644)
		if err := os.WriteFile(at, []byte(file.Content), file.Mode); err != nil {
			return err
		}
	}
	for _, unit := range masked {
		if err := os.Symlink("/dev/null", filepath.Join(m.dir, "disk/upper/etc/systemd/system", unit)); err != nil {
			return err
		}
	}
	return nil
}

// masked lists units of the host that are useless or fail in a container.
var masked = []string{
	"systemd-resolved.service", "systemd-timesyncd.service", "systemd-udevd.service",
	"systemd-udev-trigger.service", "systemd-update-utmp.service", "systemd-pcrphase.service", "systemd-firstboot.service",
	"apparmor.service", "getty.target", "remote-fs.target", "timers.target", "e2scrub_reap.service",
	"networking.service", "systemd-networkd-wait-online.service", "dpkg-db-backup.timer",
	// These would change settings of the kernel, which belongs to the host.
	"systemd-sysctl.service", "systemd-binfmt.service", "systemd-modules-load.service", "systemd-pstore.service",
}

// start starts systemd-nspawn and the goroutine that waits for its end.
func (m *Machine) start(c Config) (*process, error) {
	// /run/systemd/nspawn contains locks by machine name. Each machine gets its own copy of this
	// directory, so that two tests can use the same name.
	const script = `set -e
dir=$1 lower=$2; shift 2
mount -t proc proc /proc
[ ! -e "$dir/disk.img" ] || mount -o loop,noinit_itable "$dir/disk.img" "$dir/disk"
mount -t overlay overlay -o "lowerdir=$lower,upperdir=$dir/disk/upper,workdir=$dir/disk/work" "$dir/root"
mkdir -p /run/systemd/nspawn
mount -t tmpfs tmpfs /run/systemd/nspawn
boot() (
	while [ "$1" != -- ]; do echo 0 >"$1/cgroup.procs" || exit; shift; done; shift
	if [ -n "$ENTER" ]; then # the network namespace has outlived the last boot
		$ENTER nft flush ruleset
		for link in $($ENTER ip -brief link | sed -E '/^(lo|eth0|eth1)[@ ]/d; s/[@ ].*//'); do $ENTER ip link delete "$link"; done
		$ENTER ip address flush dev eth0 dynamic
		$ENTER ip address flush dev lo scope global
		$ENTER ip route flush table local proto 144 # the private addresses of containers
	fi
	exec $ENTER systemd-nspawn "$@"
)
until boot "$@"; do [ $? = 133 ]; done # 133 means reboot`
	args := append([]string{"-c", script, "sh", m.dir, cmp.Or(c.Root, "/")}, m.groups...)
	args = append(args, "--",
		"--directory="+filepath.Join(m.dir, "root"), "--machine="+c.Name, "--register=no", "--keep-unit",
		"--notify-ready=yes", "--console=pipe", "--resolv-conf=off", "--timezone=off", "--capability=CAP_NET_ADMIN",
	)
	if c.Host == nil {
		args = append(args, "--private-network")
	}
	env := []string{"NOTIFY_SOCKET=" + filepath.Join(m.dir, "notify"), "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=0", "ENTER="}
	if c.Root != "" {
		// Podman needs cgroup v2, more system calls, the settings of the network, and a file system
		// that is not an overlay.
		env = append(env, "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1", "SYSTEMD_NSPAWN_API_VFS_WRITABLE=1")
		args = append(args, "--system-call-filter=@keyring bpf",
			"--bind="+filepath.Join(m.dir, "disk/containers")+":/var/lib/containers")
	}
	for there, here := range c.Programs {
		args = append(args, "--bind-ro="+here+":"+there)
	}
	for there, here := range c.Devices {
		args = append(args, "--bind="+here+":"+there)
	}
	args = append(args, "--boot", "systemd.unit=lab.target", "systemd.show_status=no", "quiet")
	args = append(args, c.Cmdline...)
	cmd := exec.Command("/bin/sh", args...)
	cmd.Env = append(os.Environ(), env...)
	if c.Host != nil {
		cmd.ExtraFiles = []*os.File{c.Host.Namespace()} // becomes file descriptor 3
		cmd.Env = append(cmd.Env, "ENTER=nsenter --net=/proc/self/fd/3")
	}
	cmd.Stdout, cmd.Stderr = &m.output, &m.output
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Cloneflags: syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS, Setsid: true}
	started, p := make(chan error), &process{ended: make(chan struct{})}
	go func() {
		runtime.LockOSThread() // never unlocked: Pdeathsig refers to this thread
		err := cmd.Start()
		started <- err
		if err == nil {
			p.err = cmd.Wait()
			close(p.ended)
		}
	}()
	if err := <-started; err != nil {
		return nil, err
	}
	p.shell = cmd.Process
	return p, nil
}

// Close kills the machine and deletes the files that it has written.
func (m *Machine) Close() {
	m.close.Do(func() {
		m.PowerOff()
		_ = m.groups.remove()
		_ = os.RemoveAll(m.dir)
	})
}

// Run runs a program in the machine and returns its stdout. The error contains its stderr.
func (m *Machine) Run(ctx context.Context, stdin, program string, args ...string) (string, error) {
	pid, err := m.PID()
	if err != nil {
		return "", err
	}
	argv := append([]string{"--target", strconv.Itoa(pid), "--all", "--", program}, args...)
	cmd := exec.CommandContext(ctx, "nsenter", argv...)
	cmd.Env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root", "LANG=C.UTF-8"}
	cmd.Env = append(cmd.Env, m.cfg.Env...)
	// Linux shares the processors by session. The caller needs its share to forward the packets of netlab.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Stdin = strings.NewReader(stdin)
	var out, errors bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errors
	if err := runNsenter(cmd); err != nil {
		return out.String(), fmt.Errorf("%s: %s %s: %w: %s", m.cfg.Name, program, strings.Join(args, " "), err, bytes.TrimSpace(errors.Bytes()))
	}
	return out.String(), nil
}

// runNsenter is cmd.Run for nsenter, which stops itself when its child is stopped. At a shutdown, systemd
// stops all processes for a moment, but cannot continue nsenter. The machine would then never end,
// because nothing reaps that child.
func runNsenter(cmd *exec.Cmd) error {
	if err := cmd.Start(); err != nil {
		return err
	}
	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(time.Second):
			_ = cmd.Process.Signal(syscall.SIGCONT) // fails only if it has ended
		}
	}
}

// lockedBuffer is a bytes.Buffer for concurrent use.
type lockedBuffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.String()
}
