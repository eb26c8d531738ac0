//go:build linux

package quadlet_test

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
)

// pullingPodman has the images named "here", and cannot pull those named "bad".
const pullingPodman = `#!/bin/sh
case "$*" in
"image inspect "*here* | "image inspect "*pulled*) echo '[{"Id": "pulled", "Digest": "sha256:1", "RepoTags": ["images.example/a:1"]}]'; exit;;
"image inspect "*) echo "Error: image not known" >&2; exit 125;;
images* | tag*) exit;;
esac
shift 3; echo "$*" >>"$0.log"
case "$*" in *bad*) exit 125;; esac
echo pulled
`

func TestFetchPullsWhatTheStartWouldPull(t *testing.T) {
	b, dir := newBench(t), t.TempDir()
	if err := os.WriteFile(dir+"/podman", []byte(pullingPodman), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)
	const web = "-- web.container --\n[Container]\nImage="
	for _, c := range [][2]string{
		{web + "a", "a"},
		{web + "bad", "bad fails"},
		{web + "here", ""},
		{web + "here-bad\nPull=never", ""},
		{web + "bad\nPodmanArgs=--pull never", " fails"},
		{web + "here-bad\nPull=always", "here-bad fails"},
		{web + "here-bad\nPull=newer", "here-bad"},
		{web + "a\nPodmanArgs=--tls-verify=false --authfile /etc/a", "--tls-verify=false --authfile=/etc/a a"},
		{web + "bad\nPodmanArgs=--authfile %d/auth", "bad"},
		{web + "bad:${TAG}", ""},
		{web + "oci-archive:/bad", ""},
		{web + "bad\n[Service]\nExecStartPre=/login", "bad"},
		{web + "bad\n[Service]\nExecStartPre=mkdir -p /srv/a", "bad fails"},
		{web + "bad\n[Service]\nExecStartPre=podman load -i /bad.tar", ""},
		{web + "localhost/a", " fails"},
		{web + "bad\n[Unit]\nAfter=load.service", "bad"},
		{web + "images.example/bad\n[Unit]\nAfter=login.service", "images.example/bad"},
		{web + "a.image\n-- a.image --\n[Image]\nImage=b\nTLSVerify=no\nCreds=u:p", "--tls-verify=false --creds=u:p b"},
		{web + "a.build\n-- a.build --\n[Build]\nImageTag=bad\nFile=/Containerfile", ""},
		{"-- p.pod --\n[Pod]\nPodName=p\n" + web + "a\nPod=p.pod", "a"},
		{"-- k.kube --\n[Kube]\nYaml=k.yml\n-- k.yml --\nspec: {containers: [{image: a}, {image: here-bad, imagePullPolicy: Never}]}", "a"},
	} {
		name := strings.Fields(c[0])[1]
		f, err := bundle.ReadFile(files(c[0]+"\n"), name)
		if err != nil {
			t.Fatal(err)
		}
		os.Remove(dir + "/podman.log")
		err = b.Fetch(t.Context(), unit.Unit{Name: name, File: f})
		log, _ := os.ReadFile(dir + "/podman.log")
		got := strings.TrimSpace(string(log))
		if err != nil {
			got += " fails"
		}
		if got != c[1] {
			t.Errorf("%s\ngot %q (%v), want %q", c[0], got, err, c[1])
		}
	}
}

// Each Compose service with depends_on has such a dependency. A mistyped tag must not stop its running version.
func TestFetchExpectsNoImageFromALoadedContainer(t *testing.T) {
	b, dir := newBench(t), t.TempDir()
	b.must(b.load("db.container", web))
	b.must(b.load("web.container", web))
	b.must(os.WriteFile(dir+"/podman", []byte(pullingPodman), 0o700))
	t.Setenv("PATH", dir)
	for after, fails := range map[string]bool{"db.service": true, "db.container": true, "db.service login.service": false} {
		f, err := bundle.ReadFile(files("-- web.container --\n[Container]\nImage=bad\n[Unit]\nAfter="+after+"\n"), "web.container")
		b.must(err)
		if err := b.Fetch(t.Context(), unit.Unit{Name: "web.container", File: f}); (err != nil) != fails {
			t.Errorf("After=%s: got the error %v", after, err)
		}
	}
}

func TestUnitsThatAreLoadedTogetherShareOneListOfContainers(t *testing.T) {
	b, dir := newBench(t), t.TempDir()
	b.must(os.WriteFile(dir+"/podman", []byte("#!/bin/sh\necho \"$1\" >>\"$0.log\"; echo []\n"), 0o700))
	t.Setenv("PATH", dir)
	var units []unit.Unit
	for _, name := range []string{"a.container", "b.container"} {
		f, err := bundle.ReadFile(files("-- "+name+" --\n[Container]\nExec=/bin/true --name "+name+"\n"), name)
		b.must(err)
		units = append(units, unit.Unit{Name: name, File: f})
	}
	b.must(b.Load(t.Context(), units...))
	if log, _ := os.ReadFile(dir + "/podman.log"); string(log) != "ps\n" {
		t.Errorf("Podman has run %q", log)
	}
}

// twoArchitectures pulls the image for s390x by one digest, and the one for this machine by the other. The order of
// its digests changes with the image.
var twoArchitectures = `#!/bin/sh
describe() { echo '[{"Id": "'$1'", "Architecture": "'$2'", "Digest": "'$3'", "RepoDigests": ["images.example/a@sha256:index", "images.example/a@'$3'"]}]'; }
case "$*" in
"image inspect -- foreign") describe foreign s390x sha256:foreign;;
"image inspect -- native") describe native ` + runtime.GOARCH + ` sha256:index;;
"image inspect "*) echo "Error: image not known" >&2; exit 125;;
pull*sha256:index) echo native;;
pull*) echo foreign;;
esac
`

func TestAMachineTakesOnlyTheImageForItsArchitecture(t *testing.T) {
	b, dir := newBench(t), t.TempDir()
	b.must(os.WriteFile(dir+"/podman", []byte(twoArchitectures), 0o700))
	t.Setenv("PATH", dir)
	const name = "images.example/a"
	f, err := bundle.ReadFile(files("-- web.container --\n[Container]\nImage="+name+"\n"), "web.container")
	b.must(err)
	for _, c := range []struct {
		pin  unit.Image
		want string
	}{
		{unit.Image{Repository: name, ID: "foreign", Digests: []string{"sha256:foreign", "sha256:index"}}, "native"},
		{unit.Image{Repository: name, ID: "foreign", Digests: []string{"sha256:index", "sha256:foreign"}}, "native"},
		{unit.Image{Repository: name, ID: "foreign", Digests: []string{"sha256:foreign"}}, "is for s390x, and this machine is"},
		{unit.Image{Repository: name, IDs: map[string]string{"s390x": "foreign"}}, "is for s390x, and this machine is"},
		{unit.Image{Repository: name, IDs: map[string]string{runtime.GOARCH: "lost"}}, "the machines do not share images"},
	} {
		images, err := b.Supply(t.Context(), unit.Unit{Name: "web.container", File: f}, unit.SupplyOptions{Images: unit.Images{name: c.pin}})
		if got := fmt.Sprint(images[name].ID, err); !strings.Contains(got, c.want) {
			t.Errorf("%+v: got %s, want %s", c.pin, got, c.want)
		}
	}
}
