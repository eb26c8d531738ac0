package fleetd

import (
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/record"
)

func loadArgs(stderr io.Writer, args ...string) (*settings, error) {
	return (&process{args: args, stdout: io.Discard, stderr: stderr}).load()
}

func TestSettingsWithoutEffectAreLogged(t *testing.T) {
	file := filepath.Join(t.TempDir(), "fleet.conf")
	if err := os.WriteFile(file, []byte("verify_units=true\nagent_ttl=\nmetadate=disk=ssd\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var log strings.Builder
	s, err := loadArgs(&log, "--config="+file)
	if err != nil || s.AgentTTL != 30*time.Second {
		t.Fatalf("got %+v, %v, want the default TTL", s, err)
	}
	for _, want := range []string{"Config option verify_units is no longer supported - ignoring", "key=metadate"} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("the log does not contain %q:\n%s", want, &log)
		}
	}
}

func TestIgnoredLinesOfTheFileAreNamed(t *testing.T) {
	file := filepath.Join(t.TempDir(), "fleet.conf")
	if err := os.WriteFile(file, []byte("\ufeffmetadata=a=b\r\nmetadata=big,disk=ssd # fast\r\n[fleet]\r\ncpu=1\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var log strings.Builder
	if s, err := loadArgs(&log, "--config="+file); err != nil || s.Metadata != "big,disk=ssd" {
		t.Fatalf("got %+v, %v, want the metadata without the comment", s, err)
	}
	for _, want := range []string{"line=1 key=metadata", "line=2 key=metadata text=big", "line=4 key=cpu section=[fleet]"} {
		if !strings.Contains(log.String(), file+" "+want) {
			t.Errorf("the log does not contain %q:\n%s", want, &log)
		}
	}
}

func TestFleetdTakesNoArguments(t *testing.T) {
	for arg, want := range map[string]string{
		"version": "0 fleetd version 1.0.0",
		"start":   "1 fleetd: takes no arguments. Did you mean to invoke fleetctl instead?",
		"--bogus": "2 fleetd: unknown flag --bogus, see fleetd --help",
	} {
		var out strings.Builder
		status := run([]string{arg}, &out, &out)
		if first, _, _ := strings.Cut(out.String(), "\n"); fmt.Sprint(status, " ", first) != want {
			t.Errorf("fleetd %s: got %d %s, want %s", arg, status, first, want)
		}
	}
}

func TestFlagsOverrideTheEnvironmentAndThatTheFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "fleet.conf")
	text := `# A file of fleet 1.0.
verbosity=1
etcd_servers=["http://a:2379", "http://b:2379"]
metadata = "disk=ssd, zone = a"
agent_ttl = '1m'
public_ip=192.0.2.1

[section]
metadata=ignored
`
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("FLEET_AGENT_TTL", "2m")
	t.Setenv("FLEET_PUBLIC_IP", "192.0.2.2")
	s, err := loadArgs(io.Discard, "--config="+file, "--public-ip=192.0.2.3", "--cpu=1.5", "--port-range=20000-20999")
	if err != nil {
		t.Fatal(err)
	}
	if s.Verbosity != 1 || s.AgentTTL != 2*time.Minute || s.EngineReconcileInterval != 2 {
		t.Errorf("got %+v", s)
	}
	c, err := s.etcd(s.logger(io.Discard))
	if err != nil || strings.Join(c.Endpoints(), " ") != "http://a:2379 http://b:2379" {
		t.Errorf("got endpoints %v, %v", c.Endpoints(), err)
	}
	var m record.Machine
	if err := s.describe(&m); err != nil {
		t.Fatal(err)
	}
	if m.PublicIP.String() != "192.0.2.3" || m.Metadata["disk"] != "ssd" || m.Metadata["zone"] != "a" || len(m.Metadata) != 2 ||
		m.Capacity.CPU != 1500 || m.PortRange != [2]uint16{20000, 20999} {
		t.Errorf("got %+v, capacity %+v", m, m.Capacity)
	}
}

func TestInvalidSettingsAreNamed(t *testing.T) {
	file := filepath.Join(t.TempDir(), "fleet.conf")
	for text, want := range map[string]string{
		"a=b\n:\n":        file + `: line 2: want KEY=VALUE, got ":"`,
		"agent_ttl=zzz\n": file + `: line 1: --agent-ttl: expected duration but got "zzz"`,
		"":                "unable to use config file /none: open /none: no such file or directory",
	} {
		path := "/none"
		if text != "" {
			path = file
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := loadArgs(io.Discard, "--config="+path); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got error %v, want %s", text, err, want)
		}
	}
	for _, tt := range []struct {
		s    settings
		want string
	}{
		{settings{PublicIP: "x"}, "--public-ip: "},
		{settings{Memory: "x"}, "--memory: "},
		{settings{PortRange: "9-8"}, "--port-range: "},
		{settings{PortRange: "80"}, "--port-range: "},
	} {
		if err := tt.s.describe(&record.Machine{}); err == nil || !strings.HasPrefix(err.Error(), tt.want) {
			t.Errorf("%+v: got %v, want %s", tt.s, err, tt.want)
		}
	}
	if _, err := (&settings{Listen: "0.0.0.0:1"}).remoteAPI(slog.New(slog.DiscardHandler)); err == nil {
		t.Error("--listen without TLS and token: got no error")
	}
}
