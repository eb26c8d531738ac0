//go:build linux

package netboot

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// Dnsmasq selects the work of dnsmasq. The zero value runs no dnsmasq.
type Dnsmasq string

const (
	// DnsmasqProxy serves iPXE by TFTP, and directs machines to it by proxy DHCP. Another DHCP server
	// gives them their addresses.
	DnsmasqProxy Dnsmasq = "proxy"
	// DnsmasqTFTP only serves iPXE by TFTP, for a DHCP server that names the boot files itself.
	DnsmasqTFTP Dnsmasq = "tftp"
)

// ipxeFile drives the network card through the firmware, and uses only the card that has loaded it.
const ipxeFile = "/usr/lib/ipxe/snponly.efi"

var interfaceName = regexp.MustCompile(`^[A-Za-z0-9_.-]+$`)

// Config returns the configuration of dnsmasq for a [Server] at an address of this machine.
func (d Dnsmasq) Config(addr netip.AddrPort) (string, error) {
	if d != DnsmasqProxy && d != DnsmasqTFTP {
		return "", fmt.Errorf("dnsmasq has no configuration for the mode %q", d)
	}
	if err := checkAddr(addr); err != nil {
		return "", err
	}
	card, err := interfaceOf(addr.Addr())
	if err != nil {
		return "", err
	}
	text := fmt.Sprintf("port=0\ninterface=%s\nexcept-interface=lo\nbind-interfaces\nenable-tftp\ntftp-root=%s\n", card, filepath.Dir(ipxeFile))
	if d == DnsmasqTFTP {
		return text, nil
	}
	text += fmt.Sprintf("leasefile-ro\ndhcp-range=%s,proxy\ndhcp-userclass=set:ipxe,iPXE\n", addr.Addr())
	// Firmware for x86-64 calls itself 7 or 9. With exactly one matching service, dnsmasq sends no menu,
	// which many UEFI clients cannot show.
	for _, arch := range []int{7, 9} {
		text += fmt.Sprintf("pxe-service=tag:!ipxe,%d,iPXE,%s\n", arch, filepath.Base(ipxeFile))
		text += fmt.Sprintf("pxe-service=tag:ipxe,%d,Strake,%s\n", arch, baseURL(addr)+"/boot.ipxe")
	}
	return text, nil
}

func interfaceOf(addr netip.Addr) (string, error) {
	cards, err := net.Interfaces()
	if err != nil {
		return "", err
	}
	for _, card := range cards {
		addrs, err := card.Addrs()
		if err != nil {
			return "", err
		}
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err != nil || p.Addr() != addr {
				continue
			}
			if !interfaceName.MatchString(card.Name) {
				return "", fmt.Errorf("dnsmasq cannot use the interface name %q", card.Name)
			}
			return card.Name, nil
		}
	}
	return "", fmt.Errorf("no interface of this machine has the address %s", addr)
}

// runDnsmasq runs dnsmasq, and logs its output. It returns nil when ctx ends.
func (s *Server) runDnsmasq(ctx context.Context) error {
	if _, err := os.Stat(ipxeFile); err != nil {
		return fmt.Errorf("install the package ipxe: %w", err)
	}
	program, err := exec.LookPath("dnsmasq")
	if err != nil {
		program = "/usr/sbin/dnsmasq"
	}
	cmd := exec.CommandContext(ctx, program, "--conf-file=-", "--keep-in-foreground", "--pid-file=", "--log-facility=-")
	cmd.Stdin = strings.NewReader(s.dnsmasq)
	// dnsmasq must not outlive this process. It would lose Pdeathsig if it changed its user itself.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if os.Geteuid() == 0 {
		const nobody = 65534
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: nobody, Gid: nobody}
		cmd.SysProcAttr.AmbientCaps = []uintptr{unix.CAP_NET_BIND_SERVICE, unix.CAP_NET_ADMIN, unix.CAP_NET_RAW}
	}
	output, err := cmd.StderrPipe()
	if err != nil {
		return err
	}
	runtime.LockOSThread() // Pdeathsig fires when the starting thread ends
	defer runtime.UnlockOSThread()
	if err := cmd.Start(); errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("install the package dnsmasq-base: %w", err)
	} else if err != nil && ctx.Err() == nil {
		return fmt.Errorf("start dnsmasq: %w", err)
	} else if err != nil {
		return nil
	}
	last := ""
	for lines := bufio.NewScanner(output); lines.Scan(); {
		if line := strings.TrimSpace(lines.Text()); line != "" {
			last = line
			s.log.Info(line)
		}
	}
	if err = cmd.Wait(); ctx.Err() != nil {
		return nil
	}
	return fmt.Errorf("dnsmasq has ended (%w): %s", cmp.Or(err, errors.New("exit status 0")), last)
}
