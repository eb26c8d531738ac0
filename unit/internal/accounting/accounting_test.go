//go:build linux

package accounting_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/accounting"
)

func TestAServiceCountsWithAllItsCgroups(t *testing.T) {
	// Each line is a file. G is the mount point of cgroup v2, and | is a newline.
	const web = `G/cgroup.controllers cpu memory
		G/system.slice/web.service/cpu.stat usage_usec 3000000|user_usec 1
		G/system.slice/web.service/memory.current 5000
		G/system.slice/web.service/memory.stat active_file 7|inactive_file 1000
		`
	for name, c := range map[string]struct {
		files string
		want  unit.Usage // zero if unknown
	}{
		"plain":           {web + "proc/7/cgroup 0::/system.slice/web.service", unit.Usage{CPU: 3 * time.Second, Memory: 4000}},
		"escaped name":    {strings.ReplaceAll(web+"proc/7/cgroup 0::/system.slice/web.service", "web", "_web"), unit.Usage{CPU: 3 * time.Second, Memory: 4000}},
		"split container": {web + "proc/7/cgroup 0::/system.slice/web.service/runtime\nproc/7/comm conmon", unit.Usage{CPU: 3 * time.Second, Memory: 4000}},
		"kube": {web + `proc/7/cgroup 0::/system.slice/web.service
			proc/7/comm conmon
			G/system.slice/web.service/cgroup.procs 7
			proc/7/task/7/children 8 9 10
			proc/8/cgroup 0::/machine.slice/libpod-1.scope/container
			proc/9/cgroup 0::/machine.slice/libpod-1.scope
			proc/10/cgroup 0::/system.slice/web.service
			G/machine.slice/libpod-1.scope/cpu.stat usage_usec 1000000
			G/machine.slice/libpod-1.scope/memory.current 500`, unit.Usage{CPU: 4 * time.Second, Memory: 4500}},
		"no memory controller": {`proc/7/cgroup 4:memory:/other|0::/web.service/runtime
			G/unified/web.service/cpu.stat usage_usec 1000000
			G/unified/web.service/cgroup.stat nr_descendants 2
			G/unified/web.service/runtime/cgroup.procs 7
			G/unified/web.service/payload/cgroup.procs 8|9
			proc/7/statm 100 2 1
			proc/8/statm 100 3 1`, unit.Usage{CPU: time.Second, Memory: 5 * int64(os.Getpagesize())}},
		"client of Docker": {files: web + "proc/7/cgroup 0::/system.slice/web.service\nproc/7/comm docker"},
		"reused PID":       {files: web + "proc/7/cgroup 0::/system.slice/other.service"},
		"ended":            {files: web},
		"only cgroup v1":   {files: "proc/7/cgroup 1:name=systemd:/web.service|0::/web.service"},
	} {
		root := t.TempDir()
		for line := range strings.Lines(strings.TrimSpace(c.files)) {
			file, text, _ := strings.Cut(strings.TrimSpace(line), " ")
			file = filepath.Join(root, strings.Replace(file, "G/", "sys/fs/cgroup/", 1))
			check(t, os.MkdirAll(filepath.Dir(file), 0o700))
			check(t, os.WriteFile(file, []byte(strings.ReplaceAll(text, "|", "\n")+"\n"), 0o600))
		}
		if got, ok := accounting.NewReader(root).Service("web.service", 7); got != c.want || ok != (c.want != unit.Usage{}) {
			t.Errorf("%s: got %+v and %v, want %+v", name, got, ok, c.want)
		}
	}
}

// BenchmarkFiftyServices reads real cgroups in the layout of Quadlet's containers. It needs root.
func BenchmarkFiftyServices(b *testing.B) {
	mount := "/sys/fs/cgroup"
	if _, err := os.Stat(mount + "/unified"); err == nil {
		mount += "/unified"
	}
	slice, err := os.MkdirTemp(mount, "strake-benchmark-")
	if err != nil {
		b.Skip(err)
	}
	b.Cleanup(func() { check(b, os.Remove(slice)) })
	mkdir := func(dir string) string {
		check(b, os.Mkdir(dir, 0o755))
		b.Cleanup(func() { check(b, os.Remove(dir)) })
		return dir
	}
	pids := map[string]int{}
	for i := range 50 {
		name := fmt.Sprintf("web@%d.service", i)
		service := mkdir(filepath.Join(slice, name))
		for _, part := range []string{"payload", "runtime"} {
			dir, err := os.Open(mkdir(filepath.Join(service, part)))
			check(b, err)
			sleep := exec.Command("sleep", "600")
			sleep.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(dir.Fd())}
			check(b, sleep.Start())
			dir.Close()
			b.Cleanup(func() { _, _ = sleep.Process.Kill(), sleep.Wait() })
			pids[name] = sleep.Process.Pid
		}
	}
	cpuTime := func() time.Duration {
		var u syscall.Rusage
		check(b, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	before := cpuTime()
	for b.Loop() {
		r := accounting.NewReader("/")
		for name, pid := range pids {
			if u, ok := r.Service(name, pid); !ok || u.Memory == 0 || u.CPU == 0 {
				b.Fatalf("%s: got %+v and %v", name, u, ok)
			}
		}
	}
	b.ReportMetric(100*(cpuTime()-before).Minutes()/float64(b.N), "%core-at-1/min")
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
