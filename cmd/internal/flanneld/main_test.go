package flanneld

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/testing/labtest"
)

var speed = flag.Bool("speed", false, "also run testdata/speed.sh, which needs an idle machine")

func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "5") // the tests mostly wait; the command line overrides this
	m.Run()
}

// TestScripts runs each script of testdata in network, mount and process namespaces of its own. The
// file testdata/lab has their commands.
//
//	sudo STRAKE_LAB=on go test ./cmd/internal/flanneld -v -run /speed -speed
func TestScripts(t *testing.T) {
	labtest.Require(t, "ip", "nft", "iptables-nft", "ping", "curl", "iperf3", "wireguard-go")
	bin := t.TempDir()
	if out, err := exec.Command("go", "build", "-ldflags=-s", "-o", bin, "../../flanneld", "../../etcd", "../../etcdctl", "../../../examples/overlay").CombinedOutput(); err != nil {
		t.Fatalf("%s%v", out, err)
	}
	scripts, _ := filepath.Glob("testdata/*.sh")
	for _, script := range scripts {
		name := strings.TrimSuffix(filepath.Base(script), ".sh")
		if name == "speed" && !*speed {
			continue
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cmd := exec.CommandContext(t.Context(), "unshare", "--net", "--pid", "--mount-proc", "--kill-child",
				"timeout", "10m", "bash", "-c", `. testdata/lab && . "$OLDPWD/$0"`, script)
			cmd.Env = []string{"PATH=" + bin + ":" + os.Getenv("PATH"), "WORK=" + t.TempDir()}
			out, err := cmd.CombinedOutput()
			if t.Logf("\n%s", out); err != nil {
				t.Error(err)
			}
		})
	}
}
