package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

var netsUsed atomic.Int32

// testNet returns a new loopback network. It depends on the process ID, so that
// tests in other processes rarely use the same addresses.
func testNet() string {
	n := os.Getpid()*8 + int(netsUsed.Add(1))
	return fmt.Sprintf("127.%d.%d", 100+n>>8%100, n%256)
}

func TestDemoSucceedsTwiceInTheSameDirectory(t *testing.T) {
	t.Parallel()
	dir, network := t.TempDir(), testNet()
	for _, start := range []string{"first", "second"} {
		out := runDemo(t, dir, network)
		if !strings.Contains(out, "All steps succeeded.") {
			t.Errorf("%s start: the output does not report success:\n%s", start, out)
		}
		if want := "a conflict: the unit may not run beside web@"; !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
			t.Errorf("%s start: the output does not explain the unplaced unit with %q:\n%s", start, want, out)
		}
		for line := range strings.Lines(out) {
			if n := utf8.RuneCountInString(strings.TrimRight(line, "\n")); n > 80 {
				t.Errorf("%s start: line of %d columns: %s", start, n, line)
			}
		}
	}
}

func runDemo(t *testing.T, dir, network string) string {
	t.Helper()
	conf, err := loadConfig("", network)
	if err != nil {
		t.Fatal(err)
	}
	var log bytes.Buffer // guarded by the mutex of the slog handler
	c, err := newCluster(conf, dir, slog.New(slog.NewTextHandler(&log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	c.downtime = 50 * time.Millisecond
	var out strings.Builder
	d := &demo{cluster: c, printer: newPrinter(io.MultiWriter(&out, testWriter{t}))}
	err = d.run(t.Context())
	if err == nil {
		err = checkMetrics(t.Context(), c)
	}
	if closeErr := c.close(); err != nil || closeErr != nil {
		t.Fatalf("demo: %v; close: %v\n%s\nLog:\n%s", err, closeErr, out.String(), log.String())
	}
	return out.String()
}

// checkMetrics checks that all machines serve the metrics of their engine.
func checkMetrics(ctx context.Context, c *cluster) error {
	for _, m := range c.machines {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+net.JoinHostPort(m.ip.String(), apiPort)+"/metrics", nil)
		if err != nil {
			return err
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		body, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil {
			return err
		}
		if !strings.Contains(string(body), "\nschedule_engine_is_leader ") {
			return fmt.Errorf("metrics of %s have no schedule_engine_is_leader:\n%s", m.name, body)
		}
	}
	return nil
}

type testWriter struct{ t *testing.T }

func (w testWriter) Write(p []byte) (int, error) {
	w.t.Log(strings.TrimRight(string(p), "\n"))
	return len(p), nil
}

func TestInterruptedDemoFails(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	err := run(ctx, flags{Exit: true, Net: testNet(), Dir: t.TempDir()})
	if err == nil || !strings.Contains(err.Error(), "interrupted in step 1: Start the key-value store") {
		t.Errorf("got %v, want an error with the step", err)
	}
}

func TestSecondClusterFailsWithAHint(t *testing.T) {
	t.Parallel()
	network := testNet()
	l, err := net.Listen("tcp", network+".11:2380")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	err = run(t.Context(), flags{Exit: true, Net: network, Dir: t.TempDir()})
	if err == nil || !strings.Contains(err.Error(), "is another cluster running? try --net 127.1.0") {
		t.Errorf("got %v, want an error with the hint", err)
	}
}

func TestErrorOfAFailedUnitHasItsJournal(t *testing.T) {
	t.Parallel()
	conf, err := loadConfig("", testNet())
	if err != nil {
		t.Fatal(err)
	}
	c, err := newCluster(conf, t.TempDir(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := c.close(); err != nil {
			t.Error(err)
		}
	}()
	d := &demo{cluster: c, printer: newPrinter(testWriter{t})}
	bad, err := parseUnit("bad.service", []byte("[Service]\nExecStart=/no/such/program\n"))
	if err != nil {
		t.Fatal(err)
	}
	for _, step := range []func(context.Context) error{
		d.startStore, d.bootMachines, func(ctx context.Context) error { return d.submit(ctx, bad, registry.Launched) },
	} {
		if err := step(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if err := d.await(t.Context(), "the reason", func() string {
		text := d.notRunning(nil)
		if strings.HasPrefix(text, "bad.service on core") && strings.Contains(text, "is failed (failed); ") && strings.Contains(text, "/no/such/program") {
			return ""
		}
		return text
	}); err != nil {
		t.Error(err)
	}
}

func TestErrorsOfConfigFilesHaveFileAndLine(t *testing.T) {
	good, err := builtin.ReadFile("cloud-config.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name, net string
		files     map[string]string
		want      string
	}{
		{"no cloud-config", "127.0.0", map[string]string{}, "cloud-config.yaml"},
		{"malformed cloud-config", "127.0.0", map[string]string{"cloud-config.yaml": "#cloud-config\nhostname: [\n"}, "cloud-config.yaml: line 2"},
		{"no header", "127.0.0", map[string]string{"cloud-config.yaml": "hostname: x\n"}, "cloud-config.yaml: line 1"},
		{"malformed unit", "127.0.0", map[string]string{"cloud-config.yaml": string(good), "units/a.service": "[Service]\nExecStart=/x\n[Oops\n"}, "units/a.service: line 3"},
		{"bad unit name", "127.0.0", map[string]string{"cloud-config.yaml": string(good), "units/a.sevrice": "[Service]\n"}, `units/a.sevrice: invalid unit type: "sevrice"`},
		{"contradicting options", "127.0.0", map[string]string{"cloud-config.yaml": string(good), "units/a.service": "[X-Fleet]\nGlobal=true\nMachineID=x\n"}, "units/a.service: MachineID cannot be used with Global"},
		{"not loopback", "10.0.0", map[string]string{"cloud-config.yaml": string(good)}, "--net=10.0.0"},
	} {
		dir := t.TempDir()
		for name, text := range c.files {
			path := filepath.Join(dir, name)
			if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		err := run(context.Background(), flags{Config: dir, Net: c.net, Dir: filepath.Join(dir, "data")})
		if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s: %v, want one line with %q", c.name, err, c.want)
		}
		if _, err := os.Stat(filepath.Join(dir, "data")); err == nil {
			t.Errorf("%s: the data directory was created", c.name)
		}
	}
}

func TestUnitFilesOfTheExampleAreValid(t *testing.T) {
	conf, err := loadConfig("", "127.0.0")
	if err != nil {
		t.Fatal(err)
	}
	for _, u := range conf.units {
		_, warnings, err := unit.ParseOptions(u.Name, u.File)
		if err != nil || len(warnings) > 0 {
			t.Errorf("%s: %v %v", u.Name, warnings, err)
		}
	}
}
