//go:build linux

package quadlet_test

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
	"github.com/strakeproject/strake/unit/quadlet"
)

const notes = "[Container]\nExec=/bin/sleep 1000\nVolume=./data:/data\n"

func (b *bench) dataPath(name string) string { return filepath.Join(b.cfg.Dir, ".data", name) }

// wantFiles compares the files of a directory with a list such as "a=text b=text".
func (b *bench) wantFiles(when, dir, want string) {
	b.t.Helper()
	entries, _ := os.ReadDir(b.dataPath(dir))
	var got []string
	for _, e := range entries {
		text, _ := os.ReadFile(filepath.Join(b.dataPath(dir), e.Name()))
		name, _, _ := strings.Cut(e.Name(), ".")
		got = append(got, name+"="+strings.TrimSpace(string(text)))
	}
	if strings.Join(got, " ") != want {
		b.t.Errorf("%s: %s has %q, want %q", when, dir, got, want)
	}
}

// ship replaces notes.container by a version with the given files, such as "a=text b=text".
func (b *bench) ship(list string) error { return b.shipWith("", list) }

func (b *bench) shipWith(lines, list string) error {
	return b.replace(b.notesWith(lines, list))
}

func (b *bench) notesWith(lines, list string) unit.Unit {
	shipped := regexp.MustCompile(`(\S+)=(\S+) ?`).ReplaceAllString(list, "-- data/$1 --\n$2\n")
	f, err := bundle.ReadFile(files("-- notes.container --\n"+notes+lines+shipped+"-- end --\n"), "notes.container")
	b.must(err)
	return unit.Unit{Name: "notes.container", File: f}
}

func (b *bench) replace(u unit.Unit) error {
	b.must(b.Unload(b.t.Context(), u.Name))
	for b.units(b) != "" {
		time.Sleep(time.Millisecond)
	}
	return b.Load(b.t.Context(), u)
}

func TestAFolderKeepsWhatTheContainerWrote(t *testing.T) {
	const dir, first = "notes.container/data", "both=1 deleted=1 dropped=1 edited=1 left=1 updated=1"
	b := newBench(t)
	b.must(b.ship(first))
	for _, name := range []string{"both", "edited", "left", "new"} {
		b.must(os.WriteFile(b.dataPath(dir+"/"+name), []byte("mine"), 0o600))
	}
	b.must(os.Remove(b.dataPath(dir + "/deleted")))
	b.open()

	b.must(b.ship("added=2 both=1 deleted=1 edited=1 updated=2"))
	b.wantFiles("new version", dir, "added=2 both=mine edited=mine left=mine new=mine updated=2")

	b.must(b.ship(first))
	b.wantFiles("rollback", dir, "both=mine dropped=1 edited=mine left=mine new=mine updated=1")
}

func TestAMissingFolderOfComposeDeletesNothing(t *testing.T) {
	b := newBench(t)
	for _, step := range [][2]string{{"a=1 b=1", "a=1 b=1"}, {"", "a=1 b=1"}, {"b=2 c=2", "a=1 b=2 c=2"}, {"b=2", "a=1 b=2"}} {
		b.must(b.shipWith("Label=strake.expects-lasting-volumes=true\n[X-Modes]\nCreate=./data\n", step[0]))
		b.wantFiles("with "+step[0], "notes.container/data", step[1])
	}
}

func TestShippedFilesDoNotFollowTheLinksOfAContainer(t *testing.T) {
	b := newBench(t)
	b.must(b.ship("sub/a=1"))
	b.must(os.Rename(b.dataPath("notes.container/data/sub"), b.dataPath("other")))
	b.must(os.Symlink("../../other", b.dataPath("notes.container/data/sub")))
	if err := b.ship("sub/a=2"); err == nil {
		t.Error("Load reports no error")
	}
	b.wantFiles("after Load", "other", "a=1")
}

func TestModesAndEmptyFoldersTravel(t *testing.T) {
	b := newBench(t)
	dir := fstest.MapFS{
		"notes.container": {Data: []byte(notes)},
		"data/empty":      {Mode: fs.ModeDir | 0o777}, "data/run.sh": {Mode: 0o775}, "data/key": {Mode: 0o600}, "data/plain": {Mode: 0o664},
	}
	f, err := bundle.ReadFile(dir, "notes.container")
	b.must(err)
	again, err := bundle.ReadFile(fstest.MapFS{"notes.container": {Data: []byte(f.String())}}, "notes.container")
	if b.must(err); again.Hash() != f.Hash() {
		t.Errorf("the printed unit becomes\n%s\nwant\n%s", again, f)
	}
	b.must(b.Load(t.Context(), unit.Unit{Name: "notes.container", File: f}))
	for name, want := range map[string]fs.FileMode{"empty": fs.ModeDir | 0o777, "run.sh": 0o755, "key": 0o600, "plain": 0o644} {
		info, err := os.Stat(b.dataPath("notes.container/data/" + name))
		if b.must(err); info.Mode() != want {
			t.Errorf("%s has the mode %v, want %v", name, info.Mode(), want)
		}
	}
}

func TestARecordOfTheFirstFormatIsRefusedAndKeepsItsData(t *testing.T) {
	b := newBench(t)
	b.must(os.CopyFS(b.cfg.Dir, files(`-- notes.container.json --
{"Main":"notes.service","Containers":["notes.service"],"Shared":null}
-- notes.container/0123456/data/b --
mine`)))
	const want = "with version 0.4.0 on this machine, run: fleetctl restart notes.container"
	if _, err := quadlet.Open(t.Context(), b.cfg); !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got %v, want %q", err, want)
	}
	if text, err := os.ReadFile(filepath.Join(b.cfg.Dir, "notes.container/0123456/data/b")); strings.TrimSpace(string(text)) != "mine" {
		t.Errorf("got %q, %v, want the file of the container", text, err)
	}
}

func TestDataFromElsewhereStaysAsItIs(t *testing.T) {
	b := newBench(t)
	b.must(os.CopyFS(b.dataPath("notes.container"), files("-- data/a --\nrestored")))
	b.must(b.ship("a=1 b=1"))
	b.wantFiles("first version", "notes.container/data", "a=restored b=1")
	b.must(b.load("backup.container", "[Container]\nExec=/bin/true\nVolume=./in:/in:ro\n[X-Fleet]\nData=./in:notes.container/data\n-- in/c --\n1"))
	b.wantFiles("with a unit of another folder", "notes.container/data", "a=restored b=1 c=1")
}

func TestOnlyTheFilesOfTheRunnerGetASharedLabel(t *testing.T) {
	mounts := [][2]string{
		{"Volume=./html:/a:ro", "Volume=./html:/a:ro,z"},
		{"Volume=./data:/b", "/data:/b:z"},
		{"Volume=%d/pw:/c:ro", "/credentials/pw:/c:ro,z"},
		{"Volume=./html:/d:Z,ro", "Volume=./html:/d:Z,ro"},
		{"Volume=./html:/e:O", "Volume=./html:/e:O"},
		{"Volume=/srv/own:/f", "Volume=/srv/own:/f"},
		{"Volume=named:/g", "Volume=named:/g"},
		{"Volume=%d/other:/h", "Volume=%d/other:/h"},
		{"Mount=type=bind,src=./html,dst=/i,ro", "Mount=type=bind,src=./html,dst=/i,ro,relabel=shared"},
		{"Mount=type=bind,src=./html,dst=/j,ro,relabel=private", "dst=/j,ro,relabel=private"},
		{"Mount=type=bind,src=/srv/own,dst=/k", "Mount=type=bind,src=/srv/own,dst=/k"},
	}
	text := "-- a.container --\n[Container]\nExec=/bin/true\n"
	for _, m := range mounts {
		text += m[0] + "\n"
	}
	f, err := bundle.ReadFile(files(text+"-- html/index.html --\nhello\n-- data/a --\n"), "a.container")
	b, u := newBench(t), unit.Unit{Name: "a.container", File: f}
	b.must(err)
	input, secrets := b.withOverlay(func(string) error { return nil }), map[string][]byte{"pw": []byte("secret")}
	b.must(b.Prepare(t.Context(), u, secrets))
	b.must(b.Load(t.Context(), u))
	got, err := os.ReadFile(input)
	b.must(err)
	for _, m := range mounts {
		if !strings.Contains(string(got), m[1]+"\n") {
			t.Errorf("%s: got\n%s\nwant a line that ends in %s", m[0], got, m[1])
		}
	}

	// The next Runner may be a later version. It leaves the services of a loaded unit as they are.
	b.must(os.Remove(input))
	b.open()
	b.must(b.Prepare(t.Context(), u, secrets))
	if _, err := os.Stat(input); err == nil {
		t.Error("the next Runner has compiled the unit again")
	}
}
