//go:build linux

package netboot_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/cloudconfig/install"
	"github.com/strakeproject/strake/cloudconfig/netboot"
	"github.com/strakeproject/strake/internal/host/oschannel/releasetest"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/unit"
)

const (
	mac     = "52-54-00-12-34-56"
	machine = "/machines/" + mac
	sshKey  = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl owner"
)

var token = "S1" + strings.Repeat("."+strings.Repeat("A", 26), 3)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o755)); err != nil {
		t.Fatal(err)
	}
}

func contains(t *testing.T, got string, want ...string) {
	t.Helper()
	for _, w := range want {
		if !strings.Contains(got, w) {
			t.Errorf("got %q, want %q in it", got, w)
		}
	}
}

func filesOf(version string) map[string]string {
	name := "strake_" + version
	return map[string]string{
		name + ".vmlinuz": "kernel " + version, name + ".initrd": strings.Repeat("initrd ", 100_000),
		name + ".cmdline": "root=tmpfs usrhash=" + version + "\n", name + ".img.zst": "image " + version,
	}
}

// site is a server with the listed machine node2, a channel with the versions 9 and 10, and a cluster.
type site struct {
	t       *testing.T
	cfg     netboot.Config
	key     *releasetest.Key
	channel string
	stop    func()

	invites     atomic.Int32
	member      atomic.Bool
	clusterDown atomic.Bool

	mu  sync.Mutex
	log bytes.Buffer
}

func newSite(t *testing.T) *site {
	t.Parallel()
	server := t.TempDir()
	s := &site{t: t, key: releasetest.SharedKey(t), channel: server + "/beta", stop: func() {}}
	s.key.Publish(s.channel, filesOf("9"))
	s.key.Publish(s.channel, filesOf("10"))
	s.cfg = netboot.Config{
		Machines: []netboot.Machine{{MAC: must(net.ParseMAC(mac)), Name: "node2", Disk: "/dev/sda"}},
		Addr:     netip.MustParseAddrPort("127.0.0.1:1"), Dir: t.TempDir(), Root: t.TempDir(),
		Server: server, Channel: "beta", Keyring: s.key.Keyring, Logger: slog.New(slog.NewTextHandler(s, nil)),
		Invite: func(context.Context) (string, string, error) {
			s.invites.Add(1)
			return "10.0.0.1", token, nil
		},
		IsMember: func(_ context.Context, name string) (bool, error) {
			if s.clusterDown.Load() {
				return false, errors.New("no quorum")
			}
			return name == "node2" && s.member.Load(), nil
		},
	}
	return s
}

// start starts or restarts the server.
func (s *site) start() *site {
	s.t.Helper()
	s.stop()
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	s.cfg.Addr = netip.MustParseAddrPort(l.Addr().String())
	server, err := netboot.Open(s.t.Context(), s.cfg)
	if err != nil {
		l.Close()
		s.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(s.t.Context())
	done := make(chan error)
	go func() { done <- server.Serve(ctx, l) }()
	s.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			s.t.Errorf("Serve: %v", err)
		}
	})
	s.t.Cleanup(s.stop)
	return s
}

func (s *site) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log.Write(p)
}

func (s *site) awaitLog(want string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 30*time.Second)
	defer cancel()
	if err := wait.Until(ctx, func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if !strings.Contains(s.log.String(), want) {
			return fmt.Errorf("got the log\n%swant %q in it", &s.log, want)
		}
		return nil
	}); err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) url() string { return "http://" + s.cfg.Addr.String() + "/netboot/v1" }

func (s *site) request(method, path string, status int) string {
	s.t.Helper()
	resp := must(http.DefaultClient.Do(must(http.NewRequestWithContext(s.t.Context(), method, s.url()+path, nil))))
	defer resp.Body.Close()
	body := string(must(io.ReadAll(resp.Body)))
	if resp.StatusCode != status {
		s.t.Fatalf("%s %s: got %s and %.200q, want %d", method, path, resp.Status, body, status)
	}
	return body
}

func (s *site) script() string { return s.request("GET", machine+"/boot.ipxe", 200) }

func (s *site) wantExit() {
	s.t.Helper()
	if got := s.script(); !strings.HasSuffix(got, "\nexit 1\n") || strings.Contains(got, "kernel") {
		s.t.Fatalf("got the script %q, want an exit", got)
	}
}

// live stands for the programs of a live system. Each field is the body of a shell script.
type live struct{ lsblk, wipefs, install string }

// outcome is the result of a boot.
type outcome struct {
	reboots        bool
	args, userData string // of coreos-install; empty if it has not run
}

// boot follows the iPXE script, and runs the installing script of the live system with curl and fake disk tools.
func (s *site) boot(l live) outcome {
	t := s.t
	t.Helper()
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("needs curl")
	}
	script := s.script()
	url := regexp.MustCompile(`cloud-config-url=(\S+)`).FindStringSubmatch(script)
	if url == nil {
		t.Fatalf("got the script %q, want one that boots", script)
	}
	text := []byte(s.request("GET", strings.TrimPrefix(url[1], s.url()), 200))
	if report := cloudconfig.Validate(text); len(report) > 0 {
		t.Fatalf("the config of the live system is invalid: %s", report)
	}
	config, dir := must(cloudconfig.Parse(text)), t.TempDir()
	service := must(unit.Parse([]byte(config.CoreOS.Units[0].Content)))
	for name, body := range map[string]string{
		"lsblk": l.lsblk, "wipefs": l.wipefs, "sleep": "", "coreos-install": `echo "$@" >args; cp "$8" installed; ` + l.install,
	} {
		writeFile(t, dir+"/bin/"+name, "#!/bin/sh\n"+body+"\n")
	}
	cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", config.WriteFiles[0].Content)
	cmd.Env = append(strings.Fields(service.Values("Service", "Environment")[0]), "PATH="+dir+"/bin:/usr/bin:/bin", "RUNTIME_DIRECTORY="+dir)
	if i := slices.Index(cmd.Env, "DISK=/dev/sda"); i >= 0 {
		writeFile(t, dir+"/sda", "")
		cmd.Env[i] = "DISK=sda"
	}
	out, err := cmd.CombinedOutput()
	t.Logf("console:\n%s", out)
	args, _ := os.ReadFile(dir + "/args")
	userData, _ := os.ReadFile(dir + "/installed")
	return outcome{err == nil, string(args), string(userData)}
}

func TestAListedMachineIsInstalledOnceAndJoins(t *testing.T) {
	s := newSite(t)
	s.cfg.KernelArgs = `console=ttyS0 sshkey="ssh-ed25519 AAAA"`
	s.start()
	contains(t, s.request("GET", "/boot.ipxe", 200), "#!ipxe\nchain ", s.url()+"/machines/${netX/mac:hexhyp}/boot.ipxe\n")
	want := strings.ReplaceAll(`#!ipxe
imgfree
kernel URL/release/strake_10.vmlinuz initrd=initrd cloud-config-url=URL/machines/52-54-00-12-34-56/live/10 root=tmpfs usrhash=10 console=ttyS0 sshkey="ssh-ed25519 AAAA"
initrd --name initrd URL/release/strake_10.initrd
boot
`, "URL", s.url())
	if got := s.script(); got != want || s.invites.Load() != 0 {
		t.Errorf("got %d tokens and the script\n%swant none and\n%s", s.invites.Load(), got, want)
	}

	got := s.boot(live{})
	if want := "-d sda -b " + s.url() + "/release -V 10 -c user-data --if-empty\n"; !got.reboots || got.args != want {
		t.Errorf("got %+v, want a reboot after coreos-install %s", got, want)
	}
	c := must(cloudconfig.Parse([]byte(got.userData)))
	if c.Hostname != "node2" || c.Strake.Token != token || !slices.Equal(c.Strake.Join, []string{"10.0.0.1"}) || c.CoreOS.Update != (cloudconfig.Update{Group: "beta"}) {
		t.Errorf("got the user-data\n%swant the name, the join and the channel", got.userData)
	}

	s.wantExit()
	s.start().wantExit()
	s.request("POST", machine+"/user-data", 409)
	if n := s.invites.Load(); n != 1 {
		t.Errorf("got %d tokens, want 1", n)
	}
	if err := os.Remove(s.cfg.Dir + "/" + mac); err != nil {
		t.Fatal(err)
	}
	contains(t, s.script(), "\nboot\n")
}

func TestAnUnknownMachineGetsNothing(t *testing.T) {
	s := newSite(t).start()
	for _, other := range []string{"52-54-00-12-34-57", "x%0Ashell", "..%2F..%2Fx"} {
		path := "/machines/" + other
		if got, want := s.request("GET", path+"/boot.ipxe", 200), "#!ipxe\necho Strake: this machine is not listed.\nexit 1\n"; got != want {
			t.Errorf("%s: got %q, want %q", other, got, want)
		}
		s.request("GET", path+"/live/10", 404)
		s.request("POST", path+"/user-data", 404)
		s.request("POST", path+"/result/installed", 404)
	}
	s.request("GET", machine+"/live/10%0AExecStart=x", 400)
	s.request("POST", machine+"/result/other", 404)
	s.awaitLog("mac=52:54:00:12:34:57")
	if records := must(os.ReadDir(s.cfg.Dir)); s.invites.Load() != 0 || len(records) != 0 {
		t.Errorf("got %d tokens and the records %v, want none", s.invites.Load(), records)
	}
}

func TestWithoutARecordTheClusterProtectsAMachine(t *testing.T) {
	s := newSite(t).start()
	s.member.Store(true)
	s.wantExit()
	s.request("POST", machine+"/user-data", 409)
	s.clusterDown.Store(true)
	s.wantExit()
	contains(t, s.request("POST", machine+"/user-data", 503), "no quorum")
}

func TestAServerThatStartsWithoutItsClusterInstallsLater(t *testing.T) {
	s := newSite(t)
	s.clusterDown.Store(true)
	s.start().wantExit()
	s.clusterDown.Store(false)
	contains(t, s.boot(live{}).userData, "hostname: node2")
}

func TestWithoutARecordTheDiskProtectsAMachine(t *testing.T) {
	for log, l := range map[string]live{
		"was installed before": {lsblk: `echo /dev/sdb3 strake_9`},
		`found="PMBR\ngpt"`:    {wipefs: `printf 'gpt\ngpt\nPMBR\n'`},
	} {
		t.Run(log, func(t *testing.T) {
			s := newSite(t).start()
			if got := s.boot(l); got != (outcome{reboots: true}) || s.invites.Load() != 0 {
				t.Errorf("got %+v and %d tokens, want only a reboot", got, s.invites.Load())
			}
			s.awaitLog(log)
			s.start().wantExit()
		})
	}
}

func TestAnUnreadableRecordProtectsAMachine(t *testing.T) {
	s := newSite(t).start()
	writeFile(t, s.cfg.Dir+"/"+mac+"/file", "")
	s.wantExit()
	s.awaitLog("is a directory")
}

func TestAFailureIsReportedAndTheNextBootTriesAgain(t *testing.T) {
	s := newSite(t).start()
	for log, l := range map[string]live{
		"disk too small": {install: "seq 100000; echo disk too small >&2; exit 1"},
		"I/O error":      {wipefs: "echo I/O error >&2; exit 1"},
		"no sysfs":       {lsblk: "echo no sysfs >&2; exit 1"},
	} {
		if got := s.boot(l); got.reboots || (got.args != "") != (l.install != "") {
			t.Errorf("%s: got %+v, want no further step", log, got)
		}
		s.awaitLog(log)
	}
	if got := s.boot(live{}); !got.reboots || got.userData == "" {
		t.Errorf("got %+v, want an installation", got)
	}
}

func TestAMissingDiskIsReportedWithTheOthers(t *testing.T) {
	s := newSite(t)
	s.cfg.Machines[0].Disk = "/dev/disk/by-id/none"
	if got := s.start().boot(live{lsblk: "echo /dev/vda 8G"}); got != (outcome{}) {
		t.Errorf("got %+v, want no installation and no reboot", got)
	}
	s.awaitLog(`/dev/disk/by-id/none does not exist. The disks are:\n/dev/vda 8G`)
}

func TestARefusalOfUserDataIsReported(t *testing.T) {
	s := newSite(t).start()
	if got := s.boot(live{wipefs: "touch " + s.cfg.Dir + "/" + mac}); got != (outcome{}) {
		t.Errorf("got %+v, want no installation and no reboot", got)
	}
	s.awaitLog(`409\nno user-data`)
}

func TestABootLoopEnds(t *testing.T) {
	s := newSite(t).start()
	for range 3 {
		contains(t, s.script(), "\nboot\n")
	}
	s.wantExit()
	s.awaitLog("booted 3 times without a result")
	contains(t, s.start().script(), "\nboot\n")
}

func TestSilenceIsReported(t *testing.T) {
	s := newSite(t)
	s.cfg.Timeout = 50 * time.Millisecond
	s.start().script()
	s.awaitLog("has reported no result")
	s.request("POST", machine+"/result/installed", 200)
	s.awaitLog("has not joined")
	s.member.Store(true)
	s.request("POST", machine+"/result/installed", 200)
	s.awaitLog("has joined the cluster")
}

func TestTheJoinIsMergedIntoTheOwnUserData(t *testing.T) {
	const own = "\ufeff#cloud-config\r\nssh_authorized_keys: [" + sshKey + "]\r\ncoreos: {update: {group: alpha}}\r\n" +
		"write_files:\r\n- path: /ip\r\n  content: $private_ipv4"
	s := newSite(t)
	s.cfg.Machines[0].UserData = []byte("Content-Type: multipart/mixed; boundary=b\n\n--b\n\n" + own + "\n--b\n\n#!/bin/sh\necho --b\n\n--b--\n")
	s.start()
	contains(t, s.request("GET", machine+"/live/10", 200), sshKey)
	text := []byte(s.request("POST", machine+"/user-data", 200))
	got := must(cloudconfig.Read(text, cloudconfig.Addresses{PrivateIPv4: netip.MustParseAddr("10.0.0.2")}))
	if c := got.Config; c.Hostname != "node2" || c.Strake.Token != token || c.CoreOS.Update.Group != "alpha" || c.SSHAuthorizedKeys[0] != sshKey ||
		c.WriteFiles[0].Content != "10.0.0.2" || !slices.Equal(got.Scripts, []string{"#!/bin/sh\necho --b\n"}) || len(cloudconfig.Validate(text)) > 0 {
		t.Errorf("got %+v and the scripts %q from\n%s\nwant the join and all of the own user-data", c, got.Scripts, text)
	}
}

func TestTheInstallerAcceptsTheFilesAndTheUserData(t *testing.T) {
	s := newSite(t)
	s.key.Publish(s.channel, map[string]string{"strake_10.img.zst": releasetest.Compress(t, releasetest.DiskImage(t, "10", nil))})
	s.cfg.Machines[0].UserData = []byte("#cloud-config\nssh_authorized_keys: [" + sshKey + "]\n")
	s.start()
	disk := t.TempDir() + "/disk"
	writeFile(t, disk, "")
	if err := os.Truncate(disk, 8<<30); err != nil {
		t.Fatal(err)
	}
	_, err := install.Run(t.Context(), install.Config{
		Device: disk, IfEmpty: true, BaseURL: s.url() + "/release", Version: "10", Keyring: s.key.Keyring,
		UserData: []byte(s.request("POST", machine+"/user-data", 200)), Root: t.TempDir(), TempDir: t.TempDir(),
	})
	if err != nil {
		t.Fatal(err)
	}
	if got := s.boot(live{wipefs: `exec /sbin/wipefs "$1" "$2" "$3" "$4" ` + disk}); got != (outcome{reboots: true}) {
		t.Errorf("got %+v for the installed disk, want only a reboot", got)
	}
	s.awaitLog("gpt")
}

func TestAChannelOnAWebServerIsPassedOn(t *testing.T) {
	s := newSite(t)
	web := httptest.NewServer(http.FileServer(http.Dir(s.cfg.Server)))
	defer web.Close()
	s.cfg.Server = web.URL + "/"
	if got := s.start().request("GET", "/release/strake_10.initrd", 200); len(got) != 700_000 {
		t.Errorf("got %d bytes, want 700000", len(got))
	}
	if got := s.request("POST", machine+"/user-data", 200); strings.Contains(got, "server") {
		t.Errorf("got %q, want no update server on the loopback address", got)
	}
	web.Close()
	s.wantExit()
	s.request("GET", "/release/strake_10.initrd", 502)
}

func TestWithoutAClusterThereIsNoJoin(t *testing.T) {
	s := newSite(t)
	s.cfg.Invite, s.cfg.IsMember = nil, nil
	if got, want := s.start().boot(live{}).userData, "#cloud-config\nhostname: node2\ncoreos:\n  update:\n    group: beta\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAnInvalidInviteIsNotPassedOn(t *testing.T) {
	s := newSite(t)
	s.cfg.Invite = func(context.Context) (string, string, error) { return "10.0.0.1", "x\nruncmd: [reboot]", nil }
	contains(t, s.start().request("POST", machine+"/user-data", 503), "malformed token")
}

func TestTheImageInstallsItsOwnChannelAndVersion(t *testing.T) {
	s := newSite(t)
	writeFile(t, s.cfg.Root+"/usr/lib/strake-os/marker", "")
	writeFile(t, s.cfg.Root+"/usr/lib/os-release", "IMAGE_ID=strake\nIMAGE_VERSION=9\n")
	writeFile(t, s.cfg.Root+"/etc/coreos/update.conf", "GROUP=beta\nSERVER="+s.cfg.Server+"\n")
	s.cfg.Server, s.cfg.Channel = "", ""
	contains(t, s.start().script(), "strake_9.vmlinuz", "usrhash=9")
	s.cfg.Version = "10"
	contains(t, s.start().script(), "strake_10.vmlinuz")
}

func TestOnlyVerifiedFilesOfTheChannelArrive(t *testing.T) {
	s := newSite(t).start()
	writeFile(t, s.channel+"/unlisted", "secret")
	for _, name := range []string{"SHA256SUMS", "SHA256SUMS.gpg", "strake_10.vmlinuz", "strake_10.initrd"} {
		if got, want := s.request("GET", "/release/"+name, 200), must(os.ReadFile(s.channel+"/"+name)); got != string(want) {
			t.Errorf("%s: got %d bytes that differ from the %d of the channel", name, len(got), len(want))
		}
	}
	s.request("GET", "/release/unlisted", 404)
	s.request("GET", "/release/..%2Fbeta%2Funlisted", 404)

	writeFile(t, s.channel+"/strake_10.vmlinuz", "changed")
	s.request("GET", "/release/strake_10.vmlinuz", 502)
	writeFile(t, s.channel+"/strake_10.initrd", strings.Repeat("INITRD ", 100_000))
	resp := must(http.Get(s.url() + "/release/strake_10.initrd"))
	defer resp.Body.Close()
	if n, err := io.Copy(io.Discard, resp.Body); !errors.Is(err, io.ErrUnexpectedEOF) || resp.ContentLength != 700_000 {
		t.Errorf("got %d of %d bytes and %v, want an incomplete file of 700000", n, resp.ContentLength, err)
	}
	s.awaitLog("strake_10.initrd: the SHA-256 differs")

	releasetest.NewKey(t).Publish(s.channel, nil)
	s.wantExit()
	s.awaitLog("unknown key")
}

func TestOpenRefusesMistakes(t *testing.T) {
	s := newSite(t)
	for version, cmdline := range map[string]string{"2": "quiet\nshell", "3": strings.Repeat("x", 5000)} {
		files := filesOf(version)
		files["strake_"+version+".cmdline"] = cmdline
		s.key.Publish(s.channel, files)
	}
	s.key.Publish(s.cfg.Server+"/empty", nil)
	for want, change := range map[string]func(*netboot.Config){
		"needs an IPv4 address":    func(c *netboot.Config) { c.Addr = netip.MustParseAddrPort("0.0.0.0:80") },
		"Dir is required":          func(c *netboot.Config) { c.Dir = "" },
		"no server":                func(c *netboot.Config) { c.Server = "" },
		"invalid channel":          func(c *netboot.Config) { c.Channel = "../beta" },
		"no version for network":   func(c *netboot.Config) { c.Channel = "empty" },
		"invalid version":          func(c *netboot.Config) { c.Version = "1 2" },
		"lacks strake_1.vmlinuz":   func(c *netboot.Config) { c.Version = "1" },
		`cannot pass "\n"`:         func(c *netboot.Config) { c.Version = "2" },
		"longer than":              func(c *netboot.Config) { c.Version = "3" },
		`cannot pass "||"`:         func(c *netboot.Config) { c.KernelArgs = "a || shell" },
		`cannot pass ";"`:          func(c *netboot.Config) { c.KernelArgs = "a ; shell" },
		`cannot pass "${"`:         func(c *netboot.Config) { c.KernelArgs = "a=${mac}" },
		"is not closed":            func(c *netboot.Config) { c.KernelArgs = `sshkey="a` },
		"machine 1: invalid disk":  func(c *netboot.Config) { c.Machines[0].Disk = "/dev/sda X=y" },
		"machine 2: the MAC":       func(c *netboot.Config) { c.Machines = append(c.Machines, c.Machines[0]) },
		"has a section strake":     func(c *netboot.Config) { c.Machines[0].UserData = []byte("#cloud-config\nstrake: {up: true}\n") },
		"no configuration for the": func(c *netboot.Config) { c.Dnsmasq = "dhcp" },
	} {
		cfg := s.cfg
		cfg.Machines = slices.Clone(cfg.Machines)
		change(&cfg)
		if _, err := netboot.Open(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestDnsmasqGivesOutNoAddresses(t *testing.T) {
	got := must(netboot.DnsmasqProxy.Config(netip.MustParseAddrPort("127.0.0.1:8069")))
	contains(t, got, "port=0\n", "\ndhcp-range=127.0.0.1,proxy\n", "tag:!ipxe,7,iPXE,snponly.efi\n", "tag:ipxe,7,Strake,http://127.0.0.1:8069/netboot/v1/boot.ipxe\n")
	if got := must(netboot.DnsmasqTFTP.Config(netip.MustParseAddrPort("127.0.0.1:8069"))); strings.Contains(got, "dhcp") || !strings.Contains(got, "enable-tftp") {
		t.Errorf("got %q, want only TFTP", got)
	}
	_, err := netboot.DnsmasqProxy.Config(netip.MustParseAddrPort("198.51.100.77:8069"))
	contains(t, fmt.Sprint(err), "no interface of this machine has the address 198.51.100.77")
}
