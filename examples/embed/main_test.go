//go:build linux

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

func TestACopyInAnotherModuleRunsWithoutRoot(t *testing.T) {
	dir := must(os.MkdirTemp("", "module")) // another user must reach it
	defer os.RemoveAll(dir)
	check(os.Chmod(dir, 0o777))
	const strake = "github.com/strakeproject/strake"
	// With the requirements of this module, the build needs no network.
	module := strings.Replace(string(must(os.ReadFile("../../go.mod"))), strake, "example.com/shop", 1)
	module += fmt.Sprintf("require %s v0.0.0\nreplace %[1]s => %q\n", strake, must(filepath.Abs("../..")))
	for name, content := range map[string][]byte{"go.mod": []byte(module), "go.sum": must(os.ReadFile("../../go.sum")), "main.go": must(os.ReadFile("main.go"))} {
		check(os.WriteFile(filepath.Join(dir, name), content, 0o644))
	}
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-C", dir, "-ldflags=-s").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	program := exec.CommandContext(t.Context(), filepath.Join(dir, "shop"))
	program.Dir, program.Env = dir, []string{"TMPDIR=" + dir}
	if os.Geteuid() == 0 {
		program.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	}
	out, err := program.CombinedOutput()
	if on := regexp.MustCompile(`is working on (.)`).FindAllString(string(out), -1); err != nil || len(on) != 2 || on[0] == on[1] {
		t.Errorf("got %v and\n%s\nwant the unit on two machines in turn", err, out)
	}
}
