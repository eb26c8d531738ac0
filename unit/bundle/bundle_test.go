package bundle_test

import (
	"io/fs"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
)

// files returns a directory from a text with a line "-- NAME --" before each file.
func files(text string) fstest.MapFS {
	dir := fstest.MapFS{}
	for part := range strings.SplitSeq("\n"+text, "\n-- ") {
		if name, content, ok := strings.Cut(part, " --\n"); ok {
			dir[name] = &fstest.MapFile{Data: []byte(content + "\n")}
		}
	}
	return dir
}

var app = files(`-- web.container --
# a comment
[Container]
Image=site.build
Volume=data.volume:/data
Volume=./html:/www:ro
Network=app.network
EnvironmentFile=web.env
EnvironmentFile=/etc/default/web
[X-Fleet]
Conflicts=web@*
-- data.volume --
[Volume]
-- app.network --
[Network]
-- site.build --
[Build]
ImageTag=localhost/site:1
File=Containerfile
-- Containerfile --
FROM scratch
-- html/index.html --
hello
-- html/css/a.css --
body {}
-- web.env --
A=1
-- web.container.d/10-port.conf --
[Container]
PublishPort=80:80
-- other.volume --
[Volume]
-- shop.pod --
[Pod]
Network=app.network
-- shop-db.container --
[Container]
Pod=shop.pod
Volume=data.volume:/data
-- README.md --
hello`)

func TestABundleContainsWhatTheFileRefersTo(t *testing.T) {
	for name, want := range map[string]string{
		"web.container": "Containerfile app.network data.volume html/css/a.css html/index.html site.build web.container.d/10-port.conf web.env",
		"shop.pod":      "app.network data.volume shop-db.container",
		"data.volume":   "",
	} {
		f, err := bundle.ReadFile(app, name)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		main, attached := f.SplitFiles()
		if got := strings.Join(slices.Sorted(maps.Keys(attached)), " "); got != want {
			t.Errorf("%s contains %q, want %q", name, got, want)
		}
		for file, text := range attached {
			if original, err := fs.ReadFile(app, file); err != nil || text != string(original) {
				t.Errorf("%s in %s is %q, want %q", file, name, text, original)
			}
		}
		original, err := unit.Parse(app[name].Data)
		if err != nil || main.Hash() != original.Hash() {
			t.Errorf("%s is\n%s\nwant\n%s", name, main, original)
		}
		// A user may print a stored unit and submit it again from another directory.
		again, err := bundle.ReadFile(fstest.MapFS{name: &fstest.MapFile{Data: []byte(f.String())}}, name)
		if err != nil || again.Hash() != f.Hash() {
			t.Errorf("%s changes when it is submitted again: %v\n%s", name, err, again)
		}
	}
}

func TestBundleRefusesFiles(t *testing.T) {
	for _, c := range []struct{ name, text, want string }{
		{"web.container", "[Container]\n\nVolume=data.volume:/data", "web.container: line 3: Volume=data.volume:/data: file data.volume does not exist"},
		{"web.container", "[Container]\nEnvironmentFile=web.env", "web.container: line 2: EnvironmentFile=web.env: file web.env does not exist"},
		{"web.container", "[Container]\nEnvironmentFile=../web.env", "web.container: line 2: EnvironmentFile=../web.env: a relative path must not leave the directory of the file"},
		{"web.container", "[Container]\nPod=app.pod", "web.container belongs to the pod app.pod: use app.pod instead"},
		{"web.container", "[Container", "web.container: line 1: unable to find end of section"},
		{"app.kube", "[Kube]\nYaml=big.yaml\n-- big.yaml --\n" + strings.Repeat("x", 1<<20), "app.kube: line 2: Yaml=big.yaml: the files of app.kube are larger than 1048576 bytes: use a volume or an image for large files"},
	} {
		_, err := bundle.ReadFile(files("-- "+c.name+" --\n"+c.text), c.name)
		if err == nil || err.Error() != c.want {
			t.Errorf("%s: got %v, want %s", c.text[:min(len(c.text), 100)], err, c.want)
		}
	}
}

func TestErrorsOfPodmanGetALineNumber(t *testing.T) {
	for text, want := range map[string]string{
		"m1: web.container: unsupported key 'Network' in group 'Container'": "m1: web.container: line 6: unsupported key 'Network' in group 'Container'",
		"web.container: unsupported key 'Foo' in group 'Container'":         "web.container: unsupported key 'Foo' in group 'Container'",
		"no.container: unsupported key 'Foo' in group 'Container'":          "no.container: unsupported key 'Foo' in group 'Container'",
		"web.container: no Image or Rootfs key specified":                   "web.container: no Image or Rootfs key specified",
	} {
		if got := bundle.AddLine(app, text); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

const shop = `# FileName=web
[Container]
Image=localhost/web:1
EnvironmentFile=web.env
Volume=data.volume:/data
---
# The data of the shop
# FileName=data
[Volume]
---
# FileName=db
[Unit]
After=network.target
[Container]
Image=localhost/db:1
`

func TestPartsOfAQuadletsFile(t *testing.T) {
	dir := files("-- web.env --\nA=1\n-- cache.container --\n[Container]")
	dir["shop.quadlets"] = &fstest.MapFile{Data: []byte(shop)}
	parts, err := bundle.Split(dir, "shop.quadlets")
	if err != nil {
		t.Fatal(err)
	}
	units, err := bundle.Units(parts)
	if want := "db.container web.container"; err != nil || strings.Join(units, " ") != want {
		t.Errorf("units are %q, %v, want %q", units, err, want)
	}
	f, err := bundle.ReadFile(parts, "web.container")
	if err != nil {
		t.Fatal(err)
	}
	if _, attached := f.SplitFiles(); attached["web.env"] != "A=1\n" || !strings.Contains(attached["data.volume"], "[Volume]") {
		t.Errorf("web.container contains %q", attached)
	}
	for text, want := range map[string]string{
		"[Container]": `a.quadlets: part at line 1: the comment "# FileName=NAME" is missing`,
		"# FileName=x\n[Volume]\n---\n\n[Network]":                 `a.quadlets: part at line 4: the comment "# FileName=NAME" is missing`,
		"# FileName=x\n[Volume]\n---\n#FileName=y\n[Service]\nA=1": "a.quadlets: part at line 4: no section such as [Container]",
		"# FileName=x\n[Volume]\n---\n#FileName=x\n[Volume]":       "a.quadlets: two parts are called x.volume",
		"# FileName=shop/web\n[Container]":                         `a.quadlets: part at line 1: "shop/web" cannot be the name of a unit`,
	} {
		_, err := bundle.Split(fstest.MapFS{"a.quadlets": &fstest.MapFile{Data: []byte(text)}}, "a.quadlets")
		if err == nil || err.Error() != want {
			t.Errorf("%q: got %v, want %s", text, err, want)
		}
	}
}

func TestAnErrorInAPartNamesTheLineOfTheWholeFile(t *testing.T) {
	text := "# FileName=x\n[Volume]\n---\n# FileName=y\n[Container]\nImage\n"
	parts, err := bundle.Split(fstest.MapFS{"a.quadlets": &fstest.MapFile{Data: []byte(text)}}, "a.quadlets")
	if err != nil {
		t.Fatal(err)
	}
	_, ofUnits := bundle.Units(parts)
	_, ofBundle := bundle.ReadFile(parts, "y.container")
	for _, err := range []error{ofUnits, ofBundle} {
		if err == nil || !strings.HasPrefix(err.Error(), "a.quadlets: line 6: ") {
			t.Errorf("got %v, want line 6 of a.quadlets", err)
		}
	}
}

func FuzzSplit(f *testing.F) {
	f.Add(shop)
	f.Add("#FileName=0\n[Container]\n0")
	f.Fuzz(func(t *testing.T, text string) {
		parts, err := bundle.Split(fstest.MapFS{"a.quadlets": &fstest.MapFile{Data: []byte(text)}}, "a.quadlets")
		if err != nil {
			return
		}
		units, err := bundle.Units(parts)
		if err != nil && !strings.HasPrefix(err.Error(), "a.quadlets: ") {
			t.Fatal(err)
		}
		for _, name := range units {
			_, _ = bundle.ReadFile(parts, name) // must not panic
		}
	})
}
