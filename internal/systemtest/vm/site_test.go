//go:build linux && vm

// These tests build several versions of the operating system with examples/os/build, and boot them in QEMU
// under software emulation, in network namespaces of their own.
//
// They need root, take more than an hour, and have the build tag "vm". Run them with ".ci/run vm".
//
// A machine that gets only a part of a processor needs far more processor time, and its services time out.
// So a test with several machines runs alone. TestSmallSites runs the others, one per processor.
package vm_test

import (
	"bytes"
	"crypto/ed25519"
	"flag"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/strakeproject/strake/internal/lab/netlab"
)

var dir = flag.String("vm.dir", "", "folder that keeps the releases, disks and console logs; default: a temporary one")

const (
	subnet = "10.88.9."
	server = subnet + "1:8080"
)

// shortTrial saves time with the versions that must fail.
var shortTrial = [2]string{"usr/lib/systemd/system/strake-trial.timer.d/short.conf", "[Timer]\nOnBootSec=\nOnBootSec=4min\n"}

// versions has the further files of each version, from 1 on.
var versions = [][][2]string{
	{},
	{{"usr/lib/sysusers.d/shop.conf", "u shop -\n"}, {"etc/shop.conf", "new in 2\n"}},
	{{"usr/bin/strake", "#!/bin/sh\nkill -SEGV $$\n"}, shortTrial},
	{{"usr/lib/modprobe.d/no-network.conf", "blacklist virtio_net\n"}, shortTrial},
}

func TestMain(m *testing.M) {
	flag.Parse()
	if *dir == "" {
		var err error
		if *dir, err = os.MkdirTemp("/var/tmp", "strake-vm-"); err != nil {
			log.Fatal(err)
		}
		defer os.RemoveAll(*dir)
	}
	m.Run()
}

func path(parts ...string) string { return filepath.Join(*dir, filepath.Join(parts...)) }

// build makes the programs of the site, and the versions up to last in the channel alpha.
func build(t *testing.T, last int) {
	runHere(t, "env", "CGO_ENABLED=0", "go", "build", "-o", path()+"/", "../../../cmd/coreos-install", "../../../cmd/discovery")
	buildAlpha(t, last)
}

func buildAlpha(t *testing.T, last int) {
	for i, files := range versions[:last] {
		buildVersion(t, "alpha", fmt.Sprint(i+1), files, small()...)
	}
}

// buildAllDuring makes the versions of all tests in the processor time that f leaves.
func buildAllDuring(t *testing.T, f func()) {
	var building sync.WaitGroup
	defer building.Wait()
	building.Go(func() {
		t.Run("builds", func(t *testing.T) {
			buildAlpha(t, len(versions))
			buildForNewKey(t)
			buildVersion(t, "metal", metalVersion, nil)
		})
	})
	f()
	if building.Wait(); t.Failed() {
		t.FailNow()
	}
}

// small returns the options of a quick build.
func small() []string {
	return []string{"--virtual", "--package", "busybox-static", "--reuse", path("trees")}
}

var signing sync.Mutex

// runWithKey is runHere for a program that stops the agent of the key at its end.
func runWithKey(t *testing.T, program string, args ...string) {
	signing.Lock()
	defer signing.Unlock()
	runHere(t, program, args...)
}

// buildVersion does nothing if the channel has the version.
func buildVersion(t *testing.T, channel, version string, files [][2]string, options ...string) {
	if _, err := os.Stat(path("releases", channel, "strake_"+version+".efi")); err == nil {
		return
	}
	for _, f := range append(files, [2]string{"etc/version", version}) {
		name, mode := path("files", version, f[0]), os.FileMode(0o644)
		if strings.HasPrefix(f[1], "#!") {
			mode = 0o755
		}
		check(t, os.MkdirAll(filepath.Dir(name), 0o755))
		check(t, os.WriteFile(name, []byte(f[1]), mode))
	}
	options = append([]string{"--keys", path("keys")}, options...)
	runWithKey(t, "../../../examples/os/build", append(options, "--channel", channel, "--version", version, "--files", path("files", version),
		"--server", "http://"+server, path("releases"))...)
}

// runHere runs a program that yields its processor to any machine.
func runHere(t *testing.T, program string, args ...string) {
	cmd := exec.CommandContext(t.Context(), "chrt", append([]string{"--idle", "0", program}, args...)...)
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	check(t, cmd.Run())
}

// site is a network with a switch, a DHCP server, and a web server for one channel.
type site struct {
	t       *testing.T
	host    *netlab.Host
	channel string
	key     ssh.Signer
	// processors is the number for each machine. A test that runs alone sets 2: mostly, only one of its machines is busy.
	processors int
	// intercept may answer a request in place of the web server. It returns true then.
	intercept atomic.Pointer[func(http.ResponseWriter, *http.Request) bool]
}

// newSite returns a site whose channel has version 1. Each test needs its own channel.
func newSite(t *testing.T, channel string) *site {
	network, err := netlab.New(1)
	check(t, err)
	t.Cleanup(network.Close)
	s := &site{t: t, channel: channel, processors: 1}
	s.host, err = network.AddHost("site")
	check(t, err)
	_, private, err := ed25519.GenerateKey(nil)
	check(t, err)
	s.key, err = ssh.NewSignerFromKey(private)
	check(t, err)
	check(t, os.RemoveAll(path("releases", channel)))
	check(t, os.RemoveAll(s.path()))
	check(t, os.MkdirAll(s.path(), 0o755))
	s.promote("1")

	s.run("sh", "-ec", "ip link add switch up type bridge; ip address add "+subnet+"1/24 dev switch")
	dhcp := exec.Command("dnsmasq", "--keep-in-foreground", "--conf-file=", "--pid-file=", "--user=root", "--group=root", "--leasefile-ro",
		"--port=0", "--no-ping", "--interface=switch", "--dhcp-range="+subnet+"0,static")
	for n := 11; n <= 14; n++ {
		dhcp.Args = append(dhcp.Args, fmt.Sprintf("--dhcp-host=%s,%s%d", mac(n), subnet, n))
	}
	_, err = s.host.Start(dhcp, nil)
	check(t, err)

	l, err := s.host.Listen(t.Context(), "tcp", server)
	check(t, err)
	web := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if f := s.intercept.Load(); f == nil || !(*f)(w, r) {
			http.FileServer(http.Dir(path("releases"))).ServeHTTP(w, r)
		}
	})}
	go web.Serve(l)
	t.Cleanup(func() { web.Close() })
	return s
}

func mac(n int) string { return fmt.Sprintf("52:54:00:00:00:%d", n) }

func (s *site) path(parts ...string) string { return path(s.t.Name(), filepath.Join(parts...)) }

func (s *site) publicKey() string {
	return string(bytes.TrimSpace(ssh.MarshalAuthorizedKey(s.key.PublicKey())))
}

func (s *site) promote(version string) {
	s.t.Helper()
	signing.Lock() // promote stops the agent of the key at its end
	defer signing.Unlock()
	s.run("../../../examples/os/promote", "--keys", path("keys"), path("releases"), "alpha", s.channel, version)
}

// run runs a program in the site's network namespace.
func (s *site) run(args ...string) string {
	s.t.Helper()
	var out bytes.Buffer
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stdout, cmd.Stderr = &out, &out
	p, err := s.host.Start(cmd, nil)
	check(s.t, err)
	defer time.AfterFunc(10*time.Minute, p.Kill).Stop()
	if <-p.Done(); p.Err() != nil {
		s.t.Fatalf("%s: %v\n%s", strings.Join(args, " "), p.Err(), &out)
	}
	return out.String()
}

// write creates a file, and returns its path.
func (s *site) write(name, text string) string {
	s.t.Helper()
	check(s.t, os.MkdirAll(filepath.Dir(s.path(name)), 0o755))
	check(s.t, os.WriteFile(s.path(name), []byte(text), 0o644))
	return s.path(name)
}

// await repeats a check until it succeeds, and logs the time.
func (s *site) await(what string, limit time.Duration, check func() error) {
	s.t.Helper()
	start := time.Now()
	for err := check(); err != nil; err = check() {
		if time.Since(start) > limit {
			s.t.Fatalf("%s: not within %v: %v", what, limit, err)
		}
		time.Sleep(3 * time.Second) // each check costs an emulated machine much time
	}
	s.t.Logf("%s: after %v", what, time.Since(start).Round(time.Second))
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
