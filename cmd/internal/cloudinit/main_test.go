package cloudinit

import (
	"bytes"
	"compress/gzip"
	"errors"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/strakeproject/strake/cloudconfig/configdrive"
)

func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "6") // the tests mostly wait; the command line overrides this
	testscript.Main(m, map[string]func(){"coreos-cloudinit": Main})
}

// The scripts run the program on directories, images and local servers. They do not change
// the machine.
func TestTheProgramDoesWhatItsFlagsSay(t *testing.T) {
	t.Parallel()
	servers := http.NewServeMux()
	servers.HandleFunc("GET /discovery/new", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "http://%s/discovery/token%s\n", r.Host, r.FormValue("size"))
	})
	servers.HandleFunc("GET /broken/new", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "no") })
	servers.HandleFunc("GET /packet/{what}", func(w http.ResponseWriter, r *http.Request) {
		switch r.PathValue("what") {
		case "userdata":
			fmt.Fprint(w, "#cloud-config\nwrite_files: [{path: /etc/ip, content: $public_ipv4}]\n")
		case "metadata":
			fmt.Fprint(w, `{"hostname": "p1", "network": {"interfaces": [{"name": "eth0", "mac": "02:00:00:00:00:01"}],
 "addresses": [{"address_family": 4, "public": true, "address": "192.0.2.9", "cidr": 31, "gateway": "192.0.2.8"}]}}`)
		}
	})
	servers.HandleFunc("GET /packet/{$}", func(http.ResponseWriter, *http.Request) {})
	servers.HandleFunc("GET /ocean/metadata/{what...}", func(w http.ResponseWriter, r *http.Request) {
		switch r.PathValue("what") {
		case "v1.json":
			fmt.Fprint(w, `{"hostname": "drop", "dns": {"nameservers": ["192.0.2.53"]}, "interfaces": {"public": [
 {"mac": "02:00:00:00:00:02", "ipv4": {"ip_address": "192.0.2.20", "netmask": "255.255.255.0", "gateway": "192.0.2.1"}}]}}`)
		case "v1/user-data":
			http.NotFound(w, r)
		}
	})
	stack := map[string]string{
		"openstack/latest/user_data":      "#cloud-config\nwrite_files: [{path: /etc/ip, content: $private_ipv4}]\n",
		"openstack/latest/meta_data.json": `{"hostname": "stack1", "network_config": {"content_path": "/content/0000"}}`,
		"openstack/content/0000":          "iface eth0 inet dhcp\n",
		"2009-04-04/meta-data/local-ipv4": "10.0.0.9",
	}
	servers.HandleFunc("GET /stack/{what...}", func(w http.ResponseWriter, r *http.Request) {
		body, found := stack[r.PathValue("what")]
		if !found {
			http.NotFound(w, r)
			return
		}
		fmt.Fprint(w, body)
	})
	server := httptest.NewServer(servers)
	t.Cleanup(server.Close)
	testscript.Run(t, testscript.Params{
		Dir: "testdata/script",
		Setup: func(e *testscript.Env) error {
			e.Setenv("SERVER", server.URL)
			e.Setenv("TMPDIR", e.WorkDir)
			e.Setenv("ESCAPED", url.PathEscape(e.WorkDir))
			e.Setenv("GORACE", "atexit_sleep_ms=0") // otherwise the race detector delays each exit by one second
			if err := os.CopyFS(filepath.Join(e.WorkDir, "configs"), os.DirFS("../../../cloudconfig/testdata/configs")); err != nil {
				return err
			}
			var zipped bytes.Buffer
			w := gzip.NewWriter(&zipped)
			fmt.Fprint(w, "#cloud-config\nhostname: a: b\n")
			if err := w.Close(); err != nil {
				return err
			}
			if err := os.WriteFile(filepath.Join(e.WorkDir, "broken.gz"), zipped.Bytes(), 0o644); err != nil {
				return err
			}
			return os.WriteFile(filepath.Join(e.WorkDir, "cut.gz"), []byte("\x1f\x8b\x08"), 0o644)
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){"readiso": readISO, "exit": exit},
	})
}

// A metadata service that accepts connections but never answers must not block the boot.
// Users must still be able to log in.
func TestOneTimeLimitHoldsForAllDocuments(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ hangs, hostname string }{
		{"user-data", "from-meta-data"},
		{"meta-data/", "from-user-data"},
		{"meta-data/local-ipv4", "from-user-data"},
	} {
		t.Run(c.hangs, func(t *testing.T) {
			t.Parallel()
			service := http.NewServeMux()
			service.HandleFunc("GET /2009-04-04/{what...}", func(w http.ResponseWriter, r *http.Request) {
				switch what := r.PathValue("what"); {
				case strings.HasPrefix(what, c.hangs):
					<-r.Context().Done()
				case what == "user-data":
					fmt.Fprint(w, "#cloud-config\nhostname: from-user-data\nwrite_files: [{path: /etc/ip, content: $private_ipv4}]\n")
				case what == "meta-data/public-keys":
					fmt.Fprint(w, "0=ann")
				case what == "meta-data/public-keys/0/openssh-key":
					fmt.Fprint(w, "ssh-ed25519 AAAA ann")
				case what == "meta-data/hostname":
					fmt.Fprint(w, "from-meta-data")
				case what != "":
					http.NotFound(w, r)
				}
			})
			server := httptest.NewServer(service)
			t.Cleanup(server.Close)

			root := t.TempDir()
			began := time.Now()
			out, err := exec.Command("coreos-cloudinit", "-timeout", "4s", "-root", root, "-from-ec2-metadata", server.URL+"/").CombinedOutput()
			if took := time.Since(began); err == nil || took > 9*time.Second {
				t.Errorf("%s hangs: the program ends after %v with %v, want an error after 4s at most\n%s", c.hangs, took, err, out)
			}
			if name, err := os.ReadFile(filepath.Join(root, "etc/hostname")); string(name) != c.hostname+"\n" {
				t.Errorf("%s hangs: the host name is %q (%v), want %s\n%s", c.hangs, name, err, c.hostname, out)
			}
			if want := c.hangs != "meta-data/"; strings.Contains(string(out), "Authorizing 1 SSH keys") != want {
				t.Errorf("%s hangs: want the key of the meta-data: %v\n%s", c.hangs, want, out)
			}
			if _, err := os.Stat(filepath.Join(root, "etc/ip")); err == nil {
				t.Errorf("%s hangs: a file is written that lacks its address", c.hangs)
			}
		})
	}
}

// exit runs the program and checks its exit status: exit STATUS ARGS...
func exit(ts *testscript.TestScript, _ bool, args []string) {
	err := ts.Exec("coreos-cloudinit", args[1:]...)
	status := 0
	if e, ok := errors.AsType[*exec.ExitError](err); ok {
		status = e.ExitCode()
	} else if err != nil {
		ts.Fatalf("%v", err)
	}
	if want := args[0]; strconv.Itoa(status) != want {
		ts.Fatalf("got exit status %d, want %s", status, want)
	}
}

// readISO writes the files of an image to a text file: readiso IMAGE FILE.
func readISO(ts *testscript.TestScript, _ bool, args []string) {
	image, err := os.ReadFile(ts.MkAbs(args[0]))
	ts.Check(err)
	files, err := configdrive.ReadImage(bytes.NewReader(image))
	ts.Check(err)
	var text bytes.Buffer
	for _, name := range slices.Sorted(maps.Keys(files)) {
		fmt.Fprintf(&text, "== %s\n%s", name, files[name])
	}
	ts.Check(os.WriteFile(ts.MkAbs(args[1]), text.Bytes(), 0o644))
}
