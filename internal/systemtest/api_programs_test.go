//go:build linux

package systemtest

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.yaml.in/yaml/v4"

	"github.com/strakeproject/strake/internal/testing/porttest"
)

// addCommands adds the command line of each program, as its parser knows it. Each program passes
// its parser to package completion, so the build replaces this package with one that prints the
// parser. addCommands returns the directory of the programs.
func (a *api) addCommands(t *testing.T) (bin string) {
	bin = t.TempDir()
	write(t, bin+"/completion.go", read(t, recordDir+"/probes/completion.go"))
	replace := map[string]string{}
	for _, p := range a.packages {
		if p.Name == "completion" {
			for _, name := range p.GoFiles {
				replace[filepath.Join(p.Dir, name)] = ""
			}
			replace[filepath.Join(p.Dir, p.GoFiles[0])] = bin + "/completion.go"
		}
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	must(t, err)
	write(t, bin+"/overlay.json", string(overlay))
	// strake contains the other programs, and linking each of them is slow. So is optimizing them again.
	runGo(t, a.root, "build", "-ldflags=-s", "-gcflags=./cmd/...=-N -l", "-overlay", bin+"/overlay.json", "-o", bin, "./cmd/strake")
	for _, name := range a.find(`^program (.*)`) {
		if name != "strake" {
			must(t, os.Symlink("strake", filepath.Join(bin, name)))
		}
		out := output(t, bin, "PRINT_API=1", name, "--help")
		if !strings.HasPrefix(out, "command "+name+"\n") {
			t.Fatalf("strake must contain %s, which must call completion.Print; got:\n%s", name, out)
		}
		for line := range strings.Lines(out) {
			a.add("%s", strings.TrimSpace(line))
		}
	}
	return bin
}

// addSettings adds the keys of the configuration files, and the flags that etcd ignores.
func (a *api) addSettings(t *testing.T, bin string) {
	a.addYAML(t, output(t, bin, "", "strake", "config", os.DevNull))

	// A program knows a name if it prints the same as for the first name. None of these command
	// lines starts a daemon.
	try := func(kind string, names []string, run func(name string) string) {
		silent := run(names[0])
		if run("REBOOT_UNKNOWN") == silent {
			t.Fatalf("%s: got the same output for %s and an unknown name:\n%s", kind, names[0], silent)
		}
		for _, name := range names {
			if run(name) == silent {
				a.add("%s%s", kind, name)
			}
		}
	}
	try("command etcd --", strings.Fields(joinLines(readLines(t, recordDir+"/probes/etcd-flags.txt"))), func(name string) string {
		return output(t, bin, "", "etcd", "--"+name+"=1", "--version")
	})
	keys := append([]string{"name"}, a.find(`^command etcd --([\w-]+)$`)...)
	for key := range strings.FieldsSeq("cert-file key-file client-cert-auth trusted-ca-file auto-tls allowed-cn allowed-hostname") {
		keys = append(keys, "client-transport-security."+key, "peer-transport-security."+key)
	}
	try("setting etcd.yaml ", keys, func(key string) string {
		write(t, bin+"/etcd.yaml", strings.ReplaceAll(key, ".", ":\n  ")+":\n")
		return output(t, bin, "", "etcd", "--config-file=etcd.yaml", "--version")
	})
	keys = strings.Fields(strings.ToLower(joinLines(a.find(`^command fleetd .*: env FLEET_(.*)`))))
	try("setting fleet.conf ", keys, func(key string) string {
		write(t, bin+"/fleet.conf", key+"=\n")
		return output(t, bin, "", "fleetd", "--config=fleet.conf", "--etcd-cafile=missing", "--public-ip=invalid")
	})
	try("setting update.conf ", a.find(`^command locksmithd .*: env (.*)`), func(key string) string {
		write(t, bin+"/etc/coreos/update.conf", key+"=\n")
		return output(t, bin, "LOCKSMITH_ROOT="+bin, "locksmithd", "--help")
	})
}

// addYAML adds the keys of strake.yaml with their defaults.
func (a *api) addYAML(t *testing.T, text string) {
	var walk func(prefix string, section map[string]any)
	walk = func(prefix string, section map[string]any) {
		for key, value := range section {
			a.add("setting strake.yaml %s%s", prefix, key)
			if inner, ok := value.(map[string]any); ok {
				walk(prefix+key+".", inner)
			} else if value != "" {
				a.add("setting strake.yaml %s%s: default %v", prefix, key, value)
			}
		}
	}
	var settings map[string]any
	must(t, yaml.Unmarshal([]byte(text), &settings))
	walk("", settings)
}

// addRoutes sends the requests "SERVER PATH METHOD...", and adds each request that reaches a handler.
func (a *api) addRoutes(t *testing.T, urls map[string]string, probes []string) {
	for _, probe := range probes {
		f := strings.Fields(probe)
		for _, method := range f[2:] {
			_, unknown, err := request(method, urls[f[0]]+"/no/such/route/exists")
			must(t, err)
			status, body, err := request(method, urls[f[0]]+f[1])
			must(t, err)
			if status == http.StatusMethodNotAllowed || status == http.StatusNotFound && body == unknown {
				t.Logf("%s does not serve %s %s", f[0], method, f[1])
				continue
			}
			a.add("route %s %s %s", f[0], f[1], method)
			if status < 300 {
				a.add("route %s %s %s: succeeds", f[0], f[1], method)
			}
		}
	}
}

// startServers starts the servers that need no root on the loopback interface, and returns their URLs.
func startServers(t *testing.T, root, bin string) map[string]string {
	write(t, bin+"/servers.go", read(t, recordDir+"/probes/servers.go"))
	runGo(t, root, "build", "-ldflags=-s", "-o", bin, bin+"/servers.go")
	addr, url := map[string]string{}, map[string]string{}
	for name := range strings.FieldsSeq("etcd peer metrics proxy discovery fleet fleetlock") {
		addr[name] = porttest.Addr(t)
		url[name] = "http://" + addr[name]
	}
	start := func(ready, name string, args ...string) {
		var log strings.Builder
		cmd := command(t.Context(), bin, "", name, args...)
		cmd.Stderr = &log
		must(t, cmd.Start())
		stop := func() { _, _ = cmd.Process.Kill(), cmd.Wait() }
		t.Cleanup(stop)
		for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
			if status, _, err := request("GET", ready); err == nil && status < 500 {
				return
			}
		}
		stop()
		t.Fatalf("%s does not serve %s:\n%s", name, ready, &log)
	}
	cluster := "--initial-cluster=a=" + url["peer"]
	start(url["etcd"]+"/health", "etcd", "--name=a", cluster, "--enable-pprof", "--listen-metrics-urls", url["metrics"],
		"--listen-client-urls", url["etcd"], "--advertise-client-urls", url["etcd"],
		"--listen-peer-urls", url["peer"], "--initial-advertise-peer-urls", url["peer"])
	start(url["proxy"]+"/v2/keys", "etcd", "--name=proxy", cluster, "--proxy=on", "--listen-client-urls", url["proxy"])
	start(url["discovery"]+"/health", "discovery", "--addr", addr["discovery"], "--etcd", url["etcd"])
	start(url["fleetlock"], "servers", addr["fleet"], addr["fleetlock"])
	return url
}

func request(method, url string) (status int, body string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, method, url, nil)
	if err != nil {
		return 0, "", err
	}
	response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(r) // no proxy and no redirects
	if err != nil {
		return 0, "", err
	}
	defer response.Body.Close()
	b, err := io.ReadAll(response.Body)
	return response.StatusCode, string(b), err
}

// command returns a command that runs in bin, with at most one environment variable.
func command(ctx context.Context, bin, env, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, filepath.Join(bin, name), args...)
	cmd.Dir, cmd.Env, cmd.SysProcAttr = bin, []string{env}, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

// output returns all output of a program, with any exit status.
func output(t *testing.T, bin, env, name string, args ...string) string {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cmd := command(ctx, bin, env, name, args...)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() < 0 {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return string(out)
}

// find returns the first group of a pattern in each feature that matches.
func (a *api) find(pattern string) (found []string) {
	re := regexp.MustCompile(pattern)
	for _, line := range a.except(nil) {
		if m := re.FindStringSubmatch(line); m != nil {
			found = append(found, m[1])
		}
	}
	return found
}
