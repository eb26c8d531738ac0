package systemtest

import (
	"go/parser"
	"go/token"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
)

func TestTheManualSortsEachPublicPackageOnce(t *testing.T) {
	public := map[string]bool{}
	for name, text := range filesEndingIn(t, ".go") {
		dir := path.Dir(name)
		if strings.HasSuffix(name, "_test.go") || slices.Contains(strings.Split(dir, "/"), "internal") {
			continue
		}
		if _, err := os.Stat(path.Join("../..", dir, "go.mod")); err == nil {
			continue // a nested module has only tests
		}
		f, err := parser.ParseFile(token.NewFileSet(), name, text, parser.PackageClauseOnly)
		if err != nil {
			t.Fatal(err)
		}
		if f.Name.Name != "main" {
			public[dir] = true
		}
	}

	_, tables, _ := strings.Cut(read(t, "../../docs/embedding-reference.md"), "\n## Packages\n")
	tables, _, _ = strings.Cut(tables, "\n## ")
	listed := map[string]int{}
	for _, row := range submatches(`(?m)^(\| .*)`, tables) {
		for _, name := range submatches("`([^`]+)`", row) {
			listed[name]++
		}
	}
	if len(public) == 0 {
		t.Fatal("found no public package")
	}
	for _, dir := range slices.Sorted(maps.Keys(public)) {
		if listed[dir] != 1 {
			t.Errorf("the tables of embedding-reference.md have %s %d times, want once", dir, listed[dir])
		}
	}
}
