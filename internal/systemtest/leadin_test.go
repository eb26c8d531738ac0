package systemtest_test

import (
	"go/doc/comment"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
)

// The first screen of "go doc" shows the way into a package, and its index follows soon.
func TestEachPublicPackageLeadsInWithASample(t *testing.T) {
	const (
		firstScreen = 40
		maxLines    = 70
		// A sample quotes a test, and each use of this package changes /usr/bin and systemd.
		withoutSample = "schedule/node/install"
	)
	root := os.DirFS("../..")
	_, tests := readSnippets(t, root)
	comments := publicPackageComments(t, root)
	if len(comments) == 0 {
		t.Fatal("found no public package")
	}
	isSample := func(block comment.Block) bool {
		code, ok := block.(*comment.Code)
		if ok {
			_, ok = newGoText("", code.Text).excerptOf(tests)
		}
		return ok
	}
	for _, dir := range slices.Sorted(maps.Keys(comments)) {
		lines := slices.Collect(strings.Lines(comments[dir]))
		if len(lines) == 0 || len(lines) > maxLines {
			t.Errorf("%s: got a package comment of %d lines, want 1 to %d", dir, len(lines), maxLines)
		}
		screen := strings.Join(lines[:min(len(lines), firstScreen)], "")
		if dir != withoutSample && !slices.ContainsFunc(new(comment.Parser).Parse(screen).Content, isSample) {
			t.Errorf("%s: got no sample in the first %d lines of the package comment, want a block of Go that a test runs", dir, firstScreen)
		}
	}
}

// publicPackageComments returns the comment of each package that other modules can import, by folder.
func publicPackageComments(t *testing.T, root fs.FS) map[string]string {
	t.Helper()
	comments := map[string]string{}
	err := fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil || name == ".":
			return err
		case entry.IsDir() && !mayHavePublicPackages(root, name):
			return fs.SkipDir
		case path.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go"):
			return nil
		}
		source, err := fs.ReadFile(root, name)
		if err != nil {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, source, parser.PackageClauseOnly|parser.ParseComments)
		if err == nil && file.Name.Name != "main" {
			comments[path.Dir(name)] += file.Doc.Text()
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return comments
}

func mayHavePublicPackages(root fs.FS, dir string) bool {
	if _, err := fs.Stat(root, dir+"/go.mod"); err == nil {
		return false // a nested module has only tests
	}
	name := path.Base(dir)
	return !strings.ContainsAny(name[:1], "._") && !slices.Contains([]string{"cmd", "examples", "internal", "testdata"}, name)
}
