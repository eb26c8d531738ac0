//go:build linux

package systemtest

import (
	"net/http"
	"net/http/httptest"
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

	dir := t.TempDir()
	write(t, filepath.Join(dir, promisedRecord), record)
	for _, update := range []bool{true, false} {
		problems := after.check(t, dir, promise{checksum: checksum(record)}, update)
		for _, m := range regexp.MustCompile(`// (.*)`).FindAllStringSubmatch(files, -1) {
			if want := "promised, and removed or changed: " + m[1]; !slices.Contains(problems, want) {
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

func TestAPIFlagsEachChangeAndUpdatesNoPromise(t *testing.T) {
	const record = "go p.A: func() (p.Old)\ngo p.B\ngo p.Old.M\n"
	dir := t.TempDir()
	p := promise{checksum: checksum(record), moved: map[string]string{"p.Old": "q.New"}}
	a := &api{features: map[string]bool{"go p.A: func() (q.New)": true, "go p.B": true, "go q.New.M": true, "go p.C": true}}
	expect := func(update bool, problem, other string) {
		t.Helper()
		if got := strings.Join(a.check(t, dir, p, update), "\n"); !strings.HasPrefix(got, problem) || problem == "" && got != "" {
			t.Errorf("got the problems %q, want %q", got, problem)
		}
		if got := read(t, filepath.Join(dir, otherRecord)); got != other {
			t.Errorf("got %q in %s, want %q", got, otherRecord, other)
		}
	}
	write(t, filepath.Join(dir, promisedRecord), record)
	write(t, filepath.Join(dir, otherRecord), "go p.D\n")
	expect(false, "new: go p.C\ngone: go p.D\n", "go p.D\n")
	expect(true, "", "go p.C\n")
	expect(false, "", "go p.C\n")

	delete(a.features, "go p.B")
	expect(true, "promised, and removed or changed: go p.B", "go p.C\n")
	p.dropped = []string{"go p.B"}
	expect(false, "", "go p.C\n")
	write(t, filepath.Join(dir, promisedRecord), "go p.Old.M\n")
	expect(true, "wrong checksum", "go p.C\n")
}

func TestAPIPromisesOnlyTheNamesThatUsersAreShown(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	must(t, txtar.Write(txtar.Parse([]byte(read(t, recordDir+"/shown.txtar"))), root))
	write(t, root+"/go.mod", "module "+strings.TrimSuffix(module, "/")+"\n")
	a := loadModule(t, root)
	a.addGo(t)
	promised := a.promised(t)
	for _, feature := range a.except(nil) {
		name, _ := goName(feature)
		want := !strings.Contains(name, "Hidden") && !strings.HasSuffix(name, "Unnamed")
		if got := slices.Contains(promised, feature); got != want {
			t.Errorf("%s: got promised=%v, want %v", feature, got, want)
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
