package deploy_test

import (
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/cockroachdb/datadriven"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// describe prints what Read makes of a folder.
func describe(dir fs.FS, cat string) string {
	f, err := deploy.Read(dir)
	var b strings.Builder
	for _, w := range f.Warnings {
		fmt.Fprintln(&b, "warning:", w)
	}
	if err != nil {
		fmt.Fprintln(&b, "error:", err)
	}
	for _, u := range f.Units {
		fmt.Fprintln(&b, u.Name, u.DesiredState)
		p := unit.ProfileOf(u.Name, u.File)
		for _, l := range append(p.Needs, p.Shares...) {
			fmt.Fprintf(&b, "  link %s %s\n", l.Key, l.Name)
		}
		for _, v := range p.Volumes {
			fmt.Fprintf(&b, "  data %s, read-only %v\n", v.Name, v.ReadOnly)
		}
		if o, _, _ := unit.ParseOptions(u.Name, u.File); len(o.Ports)+len(o.MachineMetadata)+len(o.Secrets)+len(p.Secrets) > 0 {
			fmt.Fprintln(&b, "  ports", o.Ports, "metadata", o.MachineMetadata, "secrets", o.Secrets, p.Secrets)
		}
		main, bundled := u.File.SplitFiles()
		if len(bundled) > 0 {
			fmt.Fprintln(&b, "  files", slices.Sorted(maps.Keys(bundled)))
		}
		for _, o := range main.Options() {
			if u.Name == cat {
				fmt.Fprintf(&b, "  [%s] %s=%q\n", o.Section, o.Name, o.Value)
			}
		}
	}
	return b.String()
}

// Each folder of testdata/read must give the same result after an editor of Windows has saved it.
func TestFoldersAreReadAsOnOneHost(t *testing.T) {
	datadriven.RunTest(t, "testdata/read", func(t *testing.T, d *datadriven.TestData) string {
		cat, dir := "", files(strings.ReplaceAll(d.Input, "␣", " "))
		d.MaybeScanArgs(t, "cat", &cat)
		want := describe(dir, cat)
		for _, f := range dir {
			f.Data = []byte("\uFEFF" + strings.ReplaceAll(string(f.Data), "\n", "\r\n"))
		}
		if got := describe(dir, cat); got != want {
			t.Errorf("%s: with a byte order mark and CRLF:\n%swant\n%s", d.Pos, got, want)
		}
		return want
	})
}

func FuzzRead(f *testing.F) {
	f.Add("-- a.container --\n[Container]\nVolume= \\\n./d:/d\nNetwork=b.container\n-- d/x --\n-- s/b.container --\n[Container]\nMount=src=../d\nPod=p.pod\n-- p.pod --\n")
	f.Add("-- k.kube --\n[Kube]\nYaml=y\nSetWorkingDirectory=yaml\n-- y --\nspec: {volumes: [{hostPath: {path: y}}]}\n-- t@.service --\n[Unit]\nA=b\n-- t@1.timer --\n[Timer]\nA=b")
	f.Fuzz(func(t *testing.T, text string) {
		dir := files(text)
		maps.DeleteFunc(dir, func(name string, _ *fstest.MapFile) bool { return !fs.ValidPath(name) || name == "." })
		folder, _ := deploy.Read(dir)
		for _, u := range folder.Units {
			if stored, err := unit.Parse([]byte(u.File.String())); err != nil || stored.Hash() != u.File.Hash() {
				t.Errorf("%s changes in the registry: %v\n%s", u.Name, err, u.File)
			}
		}
	})
}

// BenchmarkBundle reads a container with a list of hosts: from a folder, and as 0.1.0 has stored it.
func BenchmarkBundle(b *testing.B) {
	for _, lines := range []int{6250, 12500, 25000, 50000} {
		const container = "[Container]\nImage=x\nVolume=./hosts:/hosts:ro\n"
		hosts, stored := []byte{}, []byte(container+"[X-File hosts]\n")
		for i := range lines {
			hosts, stored = fmt.Appendf(hosts, "ad%d.example\n", i), fmt.Appendf(stored, "Line=\"ad%d.example\\n\"\n", i)
		}
		b.Run(fmt.Sprintf("folder/%dKB", len(hosts)/1000), func(b *testing.B) {
			for b.Loop() {
				if _, err := deploy.Read(fstest.MapFS{"dns.container": {Data: []byte(container)}, "hosts": {Data: hosts}}); err != nil {
					b.Fatal(err)
				}
			}
		})
		b.Run(fmt.Sprintf("stored/%dKB", len(hosts)/1000), func(b *testing.B) {
			for b.Loop() {
				f, err := unit.Parse(stored)
				if err == nil {
					_, err = registry.Unit{Name: "dns.container"}.WithFile(f)
				}
				if err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
