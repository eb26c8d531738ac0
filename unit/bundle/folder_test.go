package bundle_test

import (
	"fmt"
	"io/fs"
	"testing"
	"testing/fstest"

	"github.com/strakeproject/strake/unit/bundle"
)

// countingFS counts the files that are read.
type countingFS struct {
	fstest.MapFS
	reads int
}

func (c *countingFS) ReadFile(name string) ([]byte, error) {
	c.reads++
	return c.MapFS.ReadFile(name)
}

func (c *countingFS) Open(name string) (fs.File, error) {
	c.reads++
	return c.MapFS.Open(name)
}

func TestTheSourcesOfAProgramAreNotAllRead(t *testing.T) {
	service := &fstest.MapFile{Data: []byte("[Service]\nExecStart=/bin/true\n")}
	read := func(sources int) int {
		dir := &countingFS{MapFS: fstest.MapFS{"web.service": service, "src/z/deep.service": service, "web.servcie": service}}
		for i := range sources {
			dir.MapFS[fmt.Sprintf("src/%d.py", i)] = &fstest.MapFile{Data: []byte("pass\n")}
			dir.MapFS[fmt.Sprintf(".venv/%d.py", i)] = &fstest.MapFile{Data: []byte("pass\n")}
		}
		entries, skipped, err := bundle.ReadFolder(dir)
		if err != nil || len(entries) != 2 || len(skipped) != 1 || skipped[0].Path != "web.servcie" {
			t.Fatalf("%d sources: got %d units, the skipped files %v and the error %v; want two units, and web.servcie", sources, len(entries), skipped, err)
		}
		return dir.reads
	}
	if few, many := read(400), read(2000); many != few {
		t.Errorf("got %d reads beside 400 sources, and %d beside 2000; want as many", few, many)
	}
}
