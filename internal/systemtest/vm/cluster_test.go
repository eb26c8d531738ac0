//go:build linux && vm

package vm_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

const webUnit = `[Service]
ExecStart=/bin/busybox httpd -f -p 8081 -h /etc
[X-Fleet]
Conflicts=web@*
HealthCheck=http://127.0.0.1:8081/version
`

// cloudConfig returns the configuration of a machine that reboots at any time and has a short soak.
func (s *site) cloudConfig(more string) string {
	return fmt.Sprintf(`#cloud-config
ssh_authorized_keys: [%s]
write_files:
  - path: /etc/strake.yaml
    content: |
      reboot: {windows: ""}
      machine: {ttl: 80s}
      store: {election-timeout: 10s, replace-after: 1h}
  - path: /etc/coreos/update.conf
    content: SOAK=30s
%s
`, s.publicKey(), more)
}

func TestClusterInstallsUpdatesAndSurvivesBadVersions(t *testing.T) {
	build(t, 1)
	s := newSite(t, "stable")
	s.processors = 2
	all := []*machine{s.add("m1", 11), s.add("m2", 12), s.add("m3", 13)}
	m1 := all[0]
	buildAllDuring(t, func() { form(m1, all[1], all[2]) })
	m1.sh("cat >web@.service <<EOF\n" + webUnit + "EOF\nfleetctl start web@1 web@2; etcdctl set /kept yes")
	m1.want("! strake upgrade /usr/bin/true 2>&1", "strake os update")
	stop := s.watchService(all)
	defer stop()

	cut := s.interruptDownload(all)
	s.promote("2")
	m1.sh("strake os update")
	var canary *machine
	select {
	case canary = <-cut:
	case <-time.After(5 * time.Minute):
		t.Fatal("no machine downloads version 2")
	}
	canary.powerOff()
	canary.powerOn()
	canary.awaitBoot("1", 10*time.Minute)
	s.await("all machines have booted version 2", 45*time.Minute, func() error {
		if slices.ContainsFunc(all, func(m *machine) bool { return m.boots("2") == 0 }) {
			return errors.New("one has not")
		}
		return nil
	})
	m1.awaitOutput("reports the end of the rollout", 10*time.Minute, "strake os status", `(m\d +2 [^\n]*up to date\n){3}.*stable: idle`)
	for _, m := range all {
		m.want(kernels+"; cat /etc/shop.conf; id -un shop; etcdctl get /kept", `^strake_1.efi strake_2.efi\nnew in 2\nshop\nyes$`)
		if n := m.boots("2"); n != 1 {
			t.Errorf("%s has booted version 2 %d times, want once", m.name, n)
		}
	}
	m1.awaitOutput("reports a healthy cluster", 3*time.Minute, "strake status", "")

	for _, version := range []string{"3", "4"} { // 3 has a strake that crashes, and 4 has no network
		tryBadVersion(all, version)
	}
	m1.want("etcdctl get /kept", "^yes$")
}

// form installs two machines on image files, and the third one through the network.
func form(m1, m2, m3 *machine) {
	m1.install(m1.cloudConfig("hostname: m1\nstrake: {up: true}"))
	m1.powerOn()
	m1.awaitBoot("1", 10*time.Minute)
	m1.awaitOutput("has started the cluster", 5*time.Minute, "strake status", "m1")
	m1.want("ls -A /opt; readlink /proc/$(systemctl show -P MainPID strake)/exe; pgrep -c locksmithd || true", "^/usr/bin/strake\n0$")
	m1.want("cat /proc/modules", "tcp_diag") // the gateway has loaded it before its first client

	invite := strings.Fields(m1.sh("strake token"))
	m2.install(m2.cloudConfig(fmt.Sprintf("hostname: m2\nstrake: {join: %q, token: %s}", invite[2], invite[3])))
	m2.powerOn()

	m1.sh(fmt.Sprintf("mkdir /srv/boot; cd /srv/boot; cat >m3.yaml <<EOF\n%sEOF\necho %s m3 /dev/vda m3.yaml >machines\n", m3.cloudConfig(""), m3.mac) +
		"systemd-run --unit=netboot strake netboot --kernel-args='" + emulation + "' /srv/boot/machines")
	m1.awaitOutput("serves network boots", 3*time.Minute, "ss -Hlun", ":69 ")
	m3.devices = func(boot int) []string {
		if boot == 0 {
			return append(virtioDisk(boot), "-m", "2048") // for the live system
		}
		return virtioDisk(boot)
	}
	m2.awaitBoot("1", 10*time.Minute)
	m3.powerOn()
	m3.await("m3 has booted from the network, and then from its disk", 20*time.Minute, func() error {
		if m3.boots("1") < 2 {
			return errors.New("it has not")
		}
		return nil
	})
	m3.awaitBoot("1", 10*time.Minute)
	m1.awaitOutput("has three members", 5*time.Minute, "etcdctl cluster-health; strake status", `(member \w+ is healthy.*){3}`)
	for _, m := range []*machine{m1, m2, m3} {
		m.t.Logf("idle memory of %s in MB:\n%s", m.name, m.sh("free --mega; ps -o rss,comm -C strake"))
	}
}

// interruptDownload stalls the first download of /usr at 30 %, and sends its machine.
func (s *site) interruptDownload(all []*machine) <-chan *machine {
	cut := make(chan *machine, 1)
	stall := func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method != http.MethodGet || !strings.HasSuffix(r.URL.Path, ".usr") {
			return false
		}
		s.intercept.Store(nil)
		content, err := os.ReadFile(path("releases", r.URL.Path))
		if err != nil {
			return false
		}
		w.Header().Set("Content-Length", fmt.Sprint(len(content)))
		_, _ = w.Write(content[:len(content)*3/10]) // the machine may give up
		addr, _, _ := net.SplitHostPort(r.RemoteAddr)
		cut <- all[slices.IndexFunc(all, func(m *machine) bool { return m.addr == addr })]
		<-r.Context().Done()
		return true
	}
	s.intercept.Store(&stall)
	return cut
}

// tryBadVersion requires that one machine boots a version once, and that the status names this machine.
func tryBadVersion(all []*machine, version string) {
	s := all[0].site
	s.promote(version)
	_, _ = all[0].try("strake os update") // it fails during the halt of an earlier version
	var canary *machine
	s.await("a machine has booted version "+version, 15*time.Minute, func() error {
		i := slices.IndexFunc(all, func(m *machine) bool { return m.boots(version) > 0 })
		if i < 0 {
			return errors.New("none has")
		}
		canary = all[i]
		return nil
	})
	canary.disconnect()
	before := canary.boots("2")
	s.await(canary.name+" has left version "+version, 10*time.Minute, func() error {
		if canary.boots("2") == before {
			return errors.New("it has not")
		}
		return nil
	})
	canary.awaitBoot("2", 10*time.Minute)
	canary.awaitOutput("reports the halt", 5*time.Minute, "! strake os status 2>&1", "stable: halted.*"+canary.name+".*"+version)
	canary.want("! strake status 2>&1", "halt")
	time.Sleep(90 * time.Second) // longer than any machine waits for its turn
	boots := 0
	for _, m := range all {
		if boots += m.boots(version); m != canary {
			m.want(kernels, `^(strake_[^`+version+`]\S*\.efi ?)+$`) // it may have been the canary of an earlier version
		}
	}
	if boots != 1 {
		s.t.Errorf("version %s has booted %d times, want once", version, boots)
	}
	s.t.Log(canary.sh("strake os status 2>&1 || true"))
}

// watchService asks all machines each second, until stop is called. One of them must answer.
func (s *site) watchService(all []*machine) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	client := &http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DialContext: s.host.DialContext, DisableKeepAlives: true}}
	ask := func() bool {
		answers := make(chan bool, len(all))
		for _, m := range all {
			go func() {
				response, err := client.Get("http://" + m.addr + ":8081/version")
				if err == nil {
					_, err = io.ReadAll(response.Body)
					response.Body.Close()
				}
				answers <- err == nil && response.StatusCode == http.StatusOK
			}()
		}
		return slices.ContainsFunc(all, func(*machine) bool { return <-answers })
	}
	var asking sync.WaitGroup
	asking.Go(func() {
		rounds, lost := 0, 0
		for ; ctx.Err() == nil; time.Sleep(time.Second) {
			if rounds++; !ask() {
				lost++
			}
		}
		if s.t.Logf("the service has answered in %d of %d rounds", rounds-lost, rounds); lost > 0 {
			s.t.Fail()
		}
	})
	return func() { cancel(); asking.Wait() }
}
