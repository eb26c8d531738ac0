package fleetctl

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/strakeproject/strake/schedule/deploy/appdir"
	"github.com/strakeproject/strake/schedule/record"
)

func TestTheExampleMakesThePlanOfApply(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	example := filepath.Join(root, "deploy")
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-ldflags=-s", "-o", example, "../../../examples/deploy").CombinedOutput(); err != nil {
		t.Fatalf("build the example: %v\n%s", err, out)
	}
	ok := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	service := &fstest.MapFile{Data: []byte("[Service]\nExecStart=/bin/sleep 1000\n")}
	before := &fstest.MapFile{Data: []byte("services: {web: {image: web}, old: {image: old}}")}
	after := &fstest.MapFile{Data: []byte("services: {web: {image: web}}")}
	ok(os.CopyFS(root, fstest.MapFS{
		"before/units/web.service": service,
		"before/units/old.service": service,
		"before/shop/compose.yaml": before,
		"before/both/compose.yaml": before,
		"units/web.service":        service,
		"shop/compose.yaml":        after,
		"both/compose.yaml":        after,
		"both/side.service":        service,
		"new/compose.yaml":         after,
		"new/side.service":         service,
	}))
	c, err := newCluster(filepath.Join(root, "s"))
	ok(err)
	defer func() { ok(c.close()) }()
	ok(c.join("1", nil))
	for _, name := range []string{"units", "shop", "both"} {
		dir, err := appdir.Read(t.Context(), filepath.Join(root, "before", name), appdir.Options{})
		ok(err)
		for _, u := range dir.Units {
			ok(c.reg.CreateUnit(t.Context(), u.Name, u.File, record.Inactive))
			ok(c.reg.SetApplication(t.Context(), u.Name, name))
		}
		if name == "units" {
			ok(c.reg.CreateUnit(t.Context(), "x.service", dir.Units[0].File, record.Inactive)) // in no application
		}
	}

	const refusal = "both-old.container is a service of the skipped Compose file"
	const stranger = "the folder shares no unit with the application both"
	plan := func(dir, flags, program string, args ...string) string {
		var stderr strings.Builder
		cmd := exec.CommandContext(t.Context(), program, append(args, strings.Fields(flags)...)...)
		cmd.Dir = filepath.Join(root, dir)
		cmd.Env = append(cmd.Environ(), "FLEETCTL_ENDPOINT=unix://"+c.socket)
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		switch {
		case err != nil && strings.Contains(stderr.String(), refusal):
			return refusal
		case err != nil && strings.Contains(stderr.String(), stranger):
			return stranger
		case err != nil:
			return fmt.Sprint(err, ": ", stderr.String())
		}
		changes, _, _ := strings.Cut(strings.TrimPrefix(string(out), "changes: ["), "]")
		return strings.Join(strings.Fields(changes), " ")
	}
	for _, test := range []struct{ dir, flags, want string }{
		{"units", "", "start web.service"},
		{"units", "--prune", "start web.service destroy old.service"},
		{"shop", "", "start shop-web.container"},
		{"shop", "--prune", "start shop-web.container destroy shop-old.container"},
		{"new", "", "start side.service"},
		{"new", "--prune", "start side.service"},
		{"both", "", refusal},
		{"both", "--prune", refusal},
		{"both", "--compose", "start both-web.container start side.service"},
		{"both", "--compose --prune", "start both-web.container start side.service destroy both-old.container"},
		{"both", "--compose=false", "start side.service"},
		{"both", "--compose=false --prune", stranger},
	} {
		ofCommand := plan(test.dir, test.flags, "fleetctl", "apply", ".", "-n")
		ofExample := plan(test.dir, test.flags, example, "-n")
		if ofCommand != test.want || ofExample != test.want {
			t.Errorf("%s %s:\nfleetctl: %s\nexample:  %s\nwant:     %s", test.dir, test.flags, ofCommand, ofExample, test.want)
		}
	}
}
