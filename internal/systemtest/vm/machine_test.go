//go:build linux && vm

package vm_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"time"

	"golang.org/x/crypto/ssh"
)

// machine is a virtual machine with UEFI, a watchdog and a disk of 8 GiB. Each boot is a process of QEMU.
type machine struct {
	*site
	name, addr, mac, disk string
	// devices returns further arguments of QEMU. Its argument counts the boots since powerOn, from 0.
	devices func(boot int) []string
	// parameters is like devices, for kernel parameters.
	parameters func(boot int) string

	powerOff func() // cuts the power
	client   *ssh.Client
}

// emulation has the kernel parameters that suit an emulated processor, which is some thirty times slower.
const emulation = "console=ttyS0 mitigations=off norandmaps init_on_alloc=0 cryptomgr.notests systemd.watchdog_sec=120 " +
	"systemd.default_timeout_start_sec=300 systemd.default_device_timeout_sec=180"

// virtioDisk attaches the disk as /dev/vda.
func virtioDisk(int) []string {
	return []string{"-m", "1024", "-device", "virtio-blk-pci,drive=disk,bootindex=1"}
}

// add returns a machine with an empty disk. The number is the last part of its addresses.
func (s *site) add(name string, number int) *machine {
	m := &machine{
		site: s, name: name, addr: fmt.Sprint(subnet, number), mac: mac(number), disk: s.write(name+".img", ""),
		devices: virtioDisk, parameters: func(int) string { return "" }, powerOff: func() {},
	}
	check(s.t, os.Truncate(m.disk, 8<<30))
	s.run("cp", "/usr/share/OVMF/OVMF_VARS_4M.fd", s.path(name+".vars"))
	s.run("sh", "-ec", "ip tuntap add $0 mode tap; ip link set $0 master switch up", name)
	s.t.Cleanup(func() {
		if s.t.Failed() {
			console := m.console()
			journal, _ := m.try("journalctl -q -n 60 --no-pager; systemctl --failed; strake status; strake os status")
			s.t.Logf("console of %s:\n%s\n%s", name, console[max(0, len(console)-3000):], journal)
		}
		m.powerOff()
	})
	return m
}

// install runs coreos-install on the disk image.
func (m *machine) install(config string) {
	start := time.Now()
	m.run(path("coreos-install"), "-d", m.disk, "-C", m.channel, "-b", "http://"+server+"/"+m.channel, "-k", path("releases", m.channel, "key.asc"),
		"-c", m.write(m.name+".yaml", config))
	m.t.Logf("%s is installed on an image file: after %v", m.name, time.Since(start).Round(time.Second))
}

// powerOn boots the machine, and boots it again after each reset.
func (m *machine) powerOn() {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	m.powerOff = func() { cancel(); running.Wait(); m.disconnect() }
	running.Go(func() {
		for boot := 0; ctx.Err() == nil; boot++ {
			var out strings.Builder
			cmd := exec.CommandContext(ctx, "qemu-system-x86_64", append([]string{
				"-accel", "tcg", "-M", "q35", "-smp", fmt.Sprint(m.processors), "-nodefaults", "-display", "none", "-no-reboot",
				"-drive", "if=pflash,format=raw,readonly=on,file=/usr/share/OVMF/OVMF_CODE_4M.fd",
				"-drive", "if=pflash,format=raw,file=" + m.path(m.name+".vars"),
				"-drive", "if=none,id=disk,format=raw,discard=unmap,detect-zeroes=unmap,file=" + m.disk,
				"-netdev", "tap,id=net,script=no,downscript=no,ifname=" + m.name,
				"-device", "virtio-net-pci,netdev=net,addr=3,romfile=,bootindex=2,mac=" + m.mac,
				"-chardev", "file,id=console,append=on,path=" + m.path(m.name+".log"), "-serial", "chardev:console",
				"-smbios", "type=11,value=io.systemd.stub.kernel-cmdline-extra=" + emulation + " " + m.parameters(boot),
				"-device", "virtio-rng-pci", "-device", "i6300esb",
			}, m.devices(boot)...)...)
			cmd.Stderr = &out
			before := len(m.console())
			p, err := m.host.Start(cmd, nil)
			if err == nil {
				<-p.Done()
				err = p.Err()
			}
			if _, oops, found := strings.Cut(m.console()[before:], "Oops: "); found {
				m.t.Errorf("the kernel of %s has crashed: %.3000s", m.name, oops)
			}
			if err != nil && ctx.Err() == nil {
				m.t.Errorf("QEMU of %s: %v\n%s", m.name, err, &out)
				return
			}
		}
	})
}

// The offsets of the two partitions of /usr.
const firstUsr, secondUsr = (1 + 512 + 32) << 20, (1 + 512 + 32 + 2048 + 32) << 20

// damage changes one byte of the disk.
func (m *machine) damage(offset int64) {
	disk, err := os.OpenFile(m.disk, os.O_WRONLY, 0)
	check(m.t, err)
	defer disk.Close()
	_, err = disk.WriteAt([]byte{1}, offset)
	check(m.t, err)
}

var escape = regexp.MustCompile(`\x1b[\[(][0-9;?=!]*[A-Za-z]|[\r\x1b]`)

func (m *machine) console() string {
	text, _ := os.ReadFile(m.path(m.name + ".log")) // it is missing before the first boot
	return escape.ReplaceAllString(string(text), "")
}

// boots counts how often a version has left its initrd.
func (m *machine) boots(version string) int {
	return strings.Count(m.console(), "Welcome to Strake "+version+" ")
}

func (m *machine) disconnect() {
	if m.client != nil {
		m.client.Close()
		m.client = nil
	}
}

func (m *machine) connect() error {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	conn, err := m.host.DialContext(ctx, "tcp", m.addr+":22")
	if err != nil {
		return err
	}
	defer time.AfterFunc(time.Minute, func() { conn.Close() }).Stop()
	c, channels, requests, err := ssh.NewClientConn(conn, m.addr, &ssh.ClientConfig{
		User: "core", Auth: []ssh.AuthMethod{ssh.PublicKeys(m.key)},
		HostKeyCallback: ssh.InsecureIgnoreHostKey(), // the first boot makes the key
	})
	if err == nil {
		m.client = ssh.NewClient(c, channels, requests)
	}
	return err
}

// try runs a script as root, through SSH as the user core.
func (m *machine) try(script string) (string, error) {
	isNew := m.client == nil
	if isNew {
		if err := m.connect(); err != nil {
			return "", err
		}
	}
	client := m.client
	limit := time.AfterFunc(time.Minute, func() { client.Close() })
	defer limit.Stop()
	session, err := client.NewSession()
	if err != nil {
		if m.disconnect(); !isNew { // the machine may have rebooted since the last script
			return m.try(script)
		}
		return "", err
	}
	defer session.Close()
	limit.Reset(10 * time.Minute)
	out, err := session.CombinedOutput("sudo sh -ec '" + strings.ReplaceAll(script, "'", `'\''`) + "'")
	if err != nil {
		err = fmt.Errorf("%s: %s: %w\n%s", m.name, script, err, out)
	}
	return strings.TrimSpace(string(out)), err
}

// sh runs a script that must succeed.
func (m *machine) sh(script string) string {
	m.t.Helper()
	out, err := m.try(script)
	check(m.t, err)
	return out
}

// matches returns an error unless the output of a script matches a pattern.
func (m *machine) matches(script, pattern string) error {
	out, err := m.try(script)
	if err == nil && !regexp.MustCompile("(?s)"+pattern).MatchString(out) {
		err = fmt.Errorf("%s: %s: got\n%s\nwant %s", m.name, script, out, pattern)
	}
	return err
}

func (m *machine) want(script, pattern string) {
	m.t.Helper()
	if err := m.matches(script, pattern); err != nil {
		m.t.Error(err)
	}
}

func (m *machine) awaitOutput(what string, limit time.Duration, script, pattern string) {
	m.t.Helper()
	m.await(m.name+" "+what, limit, func() error { return m.matches(script, pattern) })
}

// awaitBoot waits until the machine runs a version, and has no failed unit.
func (m *machine) awaitBoot(version string, limit time.Duration) {
	m.t.Helper()
	m.awaitOutput("has booted version "+version, limit, "cat /etc/version; echo; systemctl is-system-running --wait || systemctl --failed", "^"+version+"\n(running|degraded)")
	m.want("systemctl --failed --no-legend", "^$")
}

// reboot is a script that returns before the machine goes down.
const reboot = "systemd-run --on-active=1 --timer-property=AccuracySec=1s systemctl reboot"

// kernels is a script that lists the versions on the disk, with their counters.
const kernels = "echo $(ls $(bootctl -x)/EFI/Linux)"
