//go:build linux

package systemtest

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"
)

func TestAPIUpdateAcceptsNoBreak(t *testing.T) {
	t.Parallel()
	text := read(t, recordDir+"/breaks.txtar")
	change := regexp.MustCompile(`«(.*?)¦(.*?)»`)
	record := joinLines(exampleAPI(t, change.ReplaceAllString(text, "$1")).except(nil))
	after := exampleAPI(t, change.ReplaceAllString(text, "$2"))
	_, files, _ := strings.Cut(text, "\n\n")

	for file, releases := range map[string]map[string]string{"1.txt": {"1.txt": checksum(record)}, nextRecord: nil} {
		dir := t.TempDir()
		write(t, filepath.Join(dir, nextRecord), "")
		write(t, filepath.Join(dir, file), record)
		for _, update := range []bool{true, false} {
			problems := after.check(t, dir, releases, update)
			for _, m := range regexp.MustCompile(`// (.*)`).FindAllStringSubmatch(files, -1) {
				if want := file + ": removed or changed: " + m[1]; !slices.Contains(problems, want) {
					t.Errorf("update=%v: got no problem %q", update, want)
				}
			}
			for _, p := range problems {
				if strings.Contains(strings.ToLower(p), "kept") && !strings.Contains(p, "command tool") {
					t.Errorf("update=%v: got %q for a compatible change", update, p)
				}
			}
		}
	}
}

func TestAPIUpdateOnlyAddsAndNoticesEditedRecords(t *testing.T) {
	dir, releases := t.TempDir(), map[string]string{"1.txt": checksum("go a\ngo b\n")}
	a := &api{features: map[string]bool{"go a": true, "go b": true, "go c": true, "go d": true}}
	expect := func(update bool, problem, next string) {
		t.Helper()
		if got := strings.Join(a.check(t, dir, releases, update), "\n"); !strings.HasPrefix(got, problem) || problem == "" && got != "" {
			t.Errorf("got the problems %q, want %q", got, problem)
		}
		if got := read(t, filepath.Join(dir, nextRecord)); got != next {
			t.Errorf("got %q in %s, want %q", got, nextRecord, next)
		}
	}
	write(t, dir+"/1.txt", "go a\ngo b\n")
	write(t, filepath.Join(dir, nextRecord), "go d\n")
	expect(false, "new features:\ngo c\n", "go d\n")
	expect(true, "", "go c\ngo d\n")
	expect(false, "", "go c\ngo d\n")

	delete(a.features, "go b")
	write(t, dir+"/1.txt", "go a\n")
	expect(true, "wrong checksum", "go c\ngo d\n")
	must(t, os.Remove(dir+"/1.txt"))
	expect(true, "missing record", "go c\ngo d\n")
}

func TestAPITableMustNameEachBreak(t *testing.T) {
	const page = "| `gone` | the package | none |\n| `p` | `Removed` | `New` |\n| | `Changed` | other |\n"
	listed := []string{"go gone", "go gone.A", "go p.Removed", "go p.Removed.A: field int", "go p.Changed: comparable"}
	for _, line := range []string{"go p.New", "go p.Changed.A: field int", "go q.Removed", "go p"} {
		if got, want := checkTable(page, append(listed, line)), []string{"no row for " + line}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// exampleAPI returns the API of the module in an archive.
func exampleAPI(t *testing.T, archive string) *api {
	root := t.TempDir()
	must(t, txtar.Write(txtar.Parse([]byte(archive)), root))
	write(t, root+"/go.mod", read(t, "../../go.mod"))
	write(t, root+"/go.sum", read(t, "../../go.sum"))
	mux := http.NewServeMux()
	for _, line := range readLines(t, root+"/served") {
		mux.HandleFunc(strings.Join(strings.Fields(line)[:2], " "), func(http.ResponseWriter, *http.Request) {})
	}
	server := httptest.NewServer(mux)
	defer server.Close()

	a := loadModule(t, root)
	a.addGo(t)
	a.addConstants(t)
	a.addCommands(t)
	a.addYAML(t, read(t, root+"/strake.yaml"))
	a.addRoutes(t, map[string]string{"test": server.URL}, []string{"test /kept GET", "test /a PUT", "test /b GET"})
	return a
}
