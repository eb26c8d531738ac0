package deploy_test

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/cockroachdb/datadriven"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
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
		cat, dir := "", fakecluster.Files(strings.ReplaceAll(d.Input, "␣", " "))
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
	f.Add("-- environment.d/a.conf --\nA=${B:-${HOME}}\\$\nB='%'\n-- a.container --\n[Container]\nImage=${A}\nUIDMap=+1:@2:3\n[X-Fleet]\nOwner=ann:/a\n")
	f.Fuzz(func(t *testing.T, text string) {
		dir := fakecluster.Files(text)
		maps.DeleteFunc(dir, func(name string, _ *fstest.MapFile) bool { return !fs.ValidPath(name) || name == "." })
		folder, _ := deploy.Read(dir)
		for _, u := range folder.Units {
			if stored, err := unit.Parse([]byte(u.File.String())); err != nil || stored.Hash() != u.File.Hash() {
				t.Errorf("%s changes in the registry: %v\n%s", u.Name, err, u.File)
			}
		}
	})
}

func TestAFolderIsReadOnlyInside(t *testing.T) {
	parent := t.TempDir()
	const site = "[Container]\nImage=x\nVolume=./site:/www:ro\nEnvironmentFile=site.env\n"
	for name, text := range map[string]string{"private": "PASSWORD\n", "linked.container": "[Container]\nImage=x\n"} {
		if err := os.WriteFile(filepath.Join(parent, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for i, c := range []struct{ link, target, want string }{
		{"site/x", "../site.env", "files [site.env site/x]"},
		{"site/x", "DIR/site.env", "files [site.env site/x]"},
		{"site/x", "../../private", "k.container: line 3: Volume=./site:/www:ro: site/x is a link to ../../private, which is outside the folder"},
		{"site/x", parent + "/private", "site/x is a link to " + parent + "/private, which is outside"},
		{"site/x", "DIR/../private", "which is outside"},
		{"site/up", "../..", "site/up is a link to ../.., which is outside"},
		{"site.env", "../private", "line 4: EnvironmentFile=site.env: site.env is a link to ../private"},
		{"a.service", "../private", "error: a.service is a link to ../private, which is outside the folder\n"},
		{"a.container", "../linked.container", "warning: a.container: a.container is a link to ../linked.container, which is outside the folder\n"},
		{"environment.d/a.conf", "../../private", "environment.d/a.conf is a link to ../../private"},
	} {
		dir := filepath.Join(parent, fmt.Sprint(i))
		err := os.CopyFS(dir, fakecluster.Files("-- k.container --\n"+site+"-- site.env --\nA=b\n-- environment.d/b.conf --\n"))
		_ = os.Remove(filepath.Join(dir, c.link))
		if err := errors.Join(err, os.Mkdir(dir+"/site", 0o755), os.Symlink(strings.Replace(c.target, "DIR", dir, 1), filepath.Join(dir, c.link))); err != nil {
			t.Fatal(err)
		}
		if got := describe(os.DirFS(dir), ""); !strings.Contains(got, c.want) || strings.Contains(got, "PASSWORD") {
			t.Errorf("%s to %s: got\n%swant %s", c.link, c.target, got, c.want)
		}
	}
}

func TestSizesAreCheckedFirstAndAllNamesAndBytesFit(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"disk.image", "big.service"} {
		if err := errors.Join(os.WriteFile(filepath.Join(dir, name), nil, 0o600), os.Truncate(filepath.Join(dir, name), 1<<38)); err != nil {
			t.Fatal(err)
		}
	}
	if got := describe(os.DirFS(dir), ""); got != "error: big.service is larger than 8388608 bytes\n" {
		t.Errorf("got %s", got)
	}
	for length, want := range map[int]string{255: "launched", 256: "exceeds maximum length (255)"} {
		if got := describe(fakecluster.Files("-- "+strings.Repeat("a", length-8)+".service --\n[Service]\nExecStart=/bin/a"), ""); !strings.Contains(got, want) {
			t.Errorf("a name of %d bytes: got %s, want %s", length, got, want)
		}
	}
	for name, text := range map[string]string{"d/[id].js": "x", "d/zeros": strings.Repeat("\x00", 1e6)} {
		f, err := deploy.Read(fstest.MapFS{"a.container": {Data: []byte("[Container]\nImage=x\nVolume=./d:/d:ro\n")}, name: {Data: []byte(text)}})
		if err != nil {
			t.Fatal(err)
		}
		stored, err := unit.Parse([]byte(f.Units[0].File.String()))
		if _, bundled := stored.SplitFiles(); err != nil || bundled[name] != text {
			t.Errorf("%s: got %d bytes and %v, want %d bytes", name, len(bundled[name]), err, len(text))
		}
	}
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
					_, err = record.Unit{Name: "dns.container"}.WithFile(f)
				}
				if err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
