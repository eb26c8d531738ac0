//go:build linux

package quadlet_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
)

const notesData = "notes.container/data"

// write acts as the container. The list is as for ship.
func (b *bench) write(list string) {
	for file := range strings.FieldsSeq(list) {
		name, text, _ := strings.Cut(file, "=")
		name = b.dataPath(notesData + "/" + name)
		b.must(errors.Join(os.RemoveAll(name), os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text+"\n"), 0o600)))
	}
}

// goBack loads a unit that no user is deploying.
func (b *bench) goBack(u unit.Unit) {
	b.t.Helper()
	b.cfg.Deploys = deployOf{b.notesWith("", "failed=1").File}
	b.open()
	b.must(b.replace(u))
	b.cfg.Deploys = nil
	b.open()
}

func (b *bench) overwriting(list string) unit.Unit {
	u := b.notesWith("", list)
	u.File = u.File.WithOverwrite(true)
	return u
}

// conflicts returns what the machine tells a plan.
func (b *bench) conflicts(u unit.Unit) (names []string) {
	files := quadlet.ShippedFiles(u, unit.ProfileOf(u.Name, u.File).Volumes[0])
	found, err := friend.Of(b.Runner).FindVolumes(b.t.Context(), slices.Collect(maps.Values(files)))
	b.must(err)
	for name, question := range files {
		if found[question].HasConflict {
			names = append(names, name)
		}
	}
	return names
}

func TestOnlyAnOverwriteReplacesTheFileOfAContainer(t *testing.T) {
	for _, c := range []struct{ name, first, written, next, conflict, stays string }{
		{"made", "a=1", "db=mine", "a=2 db=2", "db", "db=mine"},
		{"changed", "a=1 db=1", "db=mine", "a=2 db=2", "db", "db=mine"},
		{"made as large as no shipped file", "a=1", "db=" + strings.Repeat("x", 2<<20), "a=2 db=2", "db", "db=" + strings.Repeat("x", 2<<20)},
		{"made where a folder comes", "a=1", "db=mine", "a=2 db/x=2", "db/x", "db=mine"},
		{"made in a folder where a file comes", "a=1 db/x=1", "db/y=mine", "a=2 db=2", "db", "db="},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := newBench(t)
			b.must(b.ship(c.first))
			b.write(c.written)
			next := b.notesWith("", c.next)
			if got := b.conflicts(next); !slices.Equal(got, []string{c.conflict}) {
				t.Errorf("a plan sees the conflicts %q, want %q", got, c.conflict)
			}
			_, errSupply := b.Supply(t.Context(), next, unit.SupplyOptions{})
			for _, err := range []error{errSupply, b.Fetch(t.Context(), next), b.replace(next)} {
				if got := fmt.Sprint(err); !strings.Contains(got, notesData+"/db") || !strings.Contains(got, "--overwrite") {
					t.Errorf("got %s, want the file and the way on", got)
				}
			}
			b.wantFiles("after the refusal", notesData, "a=1 "+c.stays)
			b.must(b.ship(c.first))

			b.must(b.replace(b.overwriting(c.next)))
			if text, err := os.ReadFile(b.dataPath(notesData + "/" + c.conflict)); string(text) != "2\n" {
				t.Errorf("after the overwrite: got %q, %v, want the shipped file", text, err)
			}
			b.wantFiles("after the overwrite", ".kept/"+notesData, c.stays)
		})
	}
}

func TestAFileAndAFolderOfTheBundleReplaceEachOther(t *testing.T) {
	b := newBench(t)
	for _, step := range [][2]string{{"a=1", "a=1"}, {"a/b=1", "a="}, {"a=2", "a=2"}} {
		b.must(b.ship(step[0]))
		b.wantFiles("with "+step[0], notesData, step[1])
	}
}

func TestTheWayBackLeavesTheFilesOfAContainer(t *testing.T) {
	b := newBench(t)
	b.must(b.ship("a=1 db=1 sub/x=1"))
	b.must(b.ship("a=2 db=2 sub/x=2"))
	b.write("db=mine sub=mine")
	b.goBack(b.overwriting("a=1 db=1 sub/x=1")) // the permission was for the deploy of that version
	b.wantFiles("rollback", notesData, "a=1 db=mine sub=mine")

	b.must(b.shipWith("User=1000\n", "a=3 db=1 sub/x=1"))
	b.wantFiles("deploy of another file", notesData, "a=3 db=mine sub=mine")
}

func TestTheWayBackUndoesAnOverwrite(t *testing.T) {
	b := newBench(t)
	b.must(b.ship("changed=1"))
	b.write("changed=mine made=mine")
	b.must(b.replace(b.overwriting("changed=2 made=2")))
	b.goBack(b.notesWith("", "changed=1"))
	b.wantFiles("rollback", notesData, "changed=mine made=mine")
}

func TestAShippedCopyLeavesTheFileToTheContainer(t *testing.T) {
	b := newBench(t)
	b.must(b.ship("a=1"))
	b.write("key=mine")
	b.must(b.ship("a=1 key=mine"))
	b.must(b.ship("a=1"))
	b.wantFiles("without the copy", notesData, "a=1 key=mine")
}

func TestAMovedFolderIsGuardedAsBefore(t *testing.T) {
	source, target := newBench(t), newBench(t)
	source.must(source.ship("a=1 db=1"))
	source.write("db=mine")
	v := unit.Volume{Name: notesData, Source: "./data"}
	place, settings, err := source.InspectVolume(t.Context(), v)
	target.must(errors.Join(err, os.CopyFS(target.dataPath(notesData), os.DirFS(place)), target.DefineVolume(t.Context(), v, settings)))
	target.must(target.ship("a=2 db=1"))
	if err := target.ship("a=2 db=2"); err == nil {
		t.Error("Load reports no error")
	}
	target.wantFiles("after the move", notesData, "a=2 db=mine")
}

// deployOf says that a user deploys one file to each unit.
type deployOf struct{ file *unit.File }

func (d deployOf) Deployed(context.Context, string) *unit.File { return d.file }
