//go:build linux

package systemtest

import (
	"crypto/sha256"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The files in recordDir list the API, one feature a line: "KIND NAME" or "KIND NAME: PROPERTY".
// The lines are chosen so that a compatible change only adds lines, and a break loses one.
const (
	recordDir = "testdata/api"
	// nextRecord has the features that no release has yet. The flag -update appends to it.
	nextRecord = "next.txt"
	// firstRecord has the Go names of the only release that a later one broke.
	firstRecord = "7bcf6c0.txt"
	// namesPage lists these breaks.
	namesPage = "../../docs/compatibility.md"
)

// releases has the SHA-256 of each release's record. Never change or remove an entry.
var releases = map[string]string{
	firstRecord:    "c7fbb8c8928e1039c7468683f456314d4698322fa6c22bfab1ab70df960dcafc",
	"5ace910.txt":  "d9412c13ec0c4e524d3233a47f139e150aa1c3019852b5c163db3a8d438821ff",
	"b4b5638.txt":  "677ed9a9f0c5b48c036a5ec4b211c59b3425d4a09ab51075bee8a55f0d222964",
	"762f4f21.txt": "2430cd5ff69d314bea9568a08ebd2a0c3193c57f452b2970f94168a565b6d5bf",
	"0.4.0.txt":    "fac8b8f711f2f1d3f5dba0f664be54dadc4331d02ef533379ca106cd3026507d",
}

// dropped has the recorded features that are gone. No user doc of their release relies on them, and the changelog
// names them.
var dropped = []string{
	"go kv/cluster.Config: comparable",
	"go kv/cluster.Node: comparable",
	"go schedule/node.RestoreOptions: comparable",
	"go schedule/registry.Config: comparable",
	"go schedule/registry.Options: comparable",
}

var (
	update   = flag.Bool("update", false, "append new features to "+nextRecord)
	checkout = flag.String("record", "", "write api.txt into this `checkout` of a release, and compare nothing")
)

func TestAPIKeepsAllRecordedFeatures(t *testing.T) {
	t.Parallel()
	if *checkout != "" {
		write(t, filepath.Join(*checkout, "api.txt"), joinLines(readAPI(t, *checkout).except(nil)))
		return
	}
	for _, problem := range readAPI(t, "../..").check(t, recordDir, releases, *update) {
		t.Error(problem)
	}
}

func TestAPIBreaksSinceTheFirstReleaseAreInTheManual(t *testing.T) {
	t.Parallel()
	a := loadModule(t, "../..")
	a.addGo(t)
	for _, problem := range checkTable(read(t, namesPage), a.lost(readLines(t, filepath.Join(recordDir, firstRecord)))) {
		t.Errorf("%s: %s", namesPage, problem)
	}
}

func readAPI(t *testing.T, root string) *api {
	a := loadModule(t, root)
	a.addGo(t)
	if a.features["program strake"] { // the first release has no strake
		a.addConstants(t)
		bin := a.addCommands(t)
		a.addSettings(t, bin)
		a.addRoutes(t, startServers(t, root, bin), readLines(t, recordDir+"/probes/routes.txt"))
	}
	return a
}

// check compares the API with the records in dir. It updates only if there is no other problem.
func (a *api) check(t *testing.T, dir string, releases map[string]string, update bool) (problems []string) {
	files, err := filepath.Glob(filepath.Join(dir, "*.txt"))
	must(t, err)
	for name := range releases {
		if !slices.Contains(files, filepath.Join(dir, name)) {
			problems = append(problems, "missing record: "+name)
		}
	}
	var recorded []string
	for _, file := range files {
		name := filepath.Base(file)
		if name != nextRecord && checksum(read(t, file)) != releases[name] {
			problems = append(problems, "wrong checksum, the record of a release must not change: "+name)
		}
		if name == firstRecord {
			continue
		}
		lines := readLines(t, file)
		for _, line := range a.lost(lines) {
			problems = append(problems, fmt.Sprintf("%s: removed or changed: %s", name, line))
		}
		recorded = append(recorded, lines...)
	}
	added := a.except(recorded)
	switch next := filepath.Join(dir, nextRecord); {
	case len(problems) > 0 || len(added) == 0:
	case update:
		write(t, next, joinLines(slices.Sorted(slices.Values(append(readLines(t, next), added...)))))
	default:
		return []string{"new features:\n" + joinLines(added) + "To promise them, run: go test ./internal/systemtest -run TestAPIKeeps -update"}
	}
	return problems
}

// lost returns the recorded features that the API does not have, except the dropped ones.
func (a *api) lost(recorded []string) []string {
	return slices.DeleteFunc(slices.Clone(recorded), func(line string) bool {
		return a.features[a.resolve(line)] || slices.Contains(dropped, line)
	})
}

// except returns the features that are not recorded, sorted.
func (a *api) except(recorded []string) []string {
	rest := maps.Clone(a.features)
	for _, line := range recorded {
		delete(rest, a.resolve(line))
	}
	return slices.Sorted(maps.Keys(rest))
}

// checkTable compares the rows "| package | old | new |" of a page with lost features. An empty
// first cell continues the package above. A removed package or type needs no rows for its contents.
func checkTable(page string, lost []string) (problems []string) {
	listed, pkg := map[string]bool{}, ""
	for _, row := range regexp.MustCompile("(?m)^\\| (?:`(\\S+)` )?\\| ([^|]+) \\| [^|]+ \\|$").FindAllStringSubmatch(page, -1) {
		if row[1] != "" {
			pkg = row[1]
		}
		listed[pkg] = listed[pkg] || row[2] == "the package"
		for _, name := range regexp.MustCompile("`(.*?)`").FindAllStringSubmatch(row[2], -1) {
			listed[pkg+"."+name[1]] = true
		}
	}
	for _, line := range lost {
		name := strings.TrimSuffix(strings.Fields(line)[1], ":")
		covered := listed[name]
		for i, c := range name {
			covered = covered || c == '.' && listed[name[:i]] && slices.Contains(lost, "go "+name[:i])
		}
		if !covered {
			problems = append(problems, "no row for "+line)
		}
	}
	return problems
}

func checksum(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }

func joinLines(lines []string) string { return strings.Join(lines, "\n") + "\n" }

// readLines returns the lines of a file, without empty lines and comments.
func readLines(t *testing.T, path string) []string {
	return slices.DeleteFunc(strings.Split(read(t, path), "\n"), func(line string) bool { return line == "" || line[0] == '#' })
}

func write(t *testing.T, path, text string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must(t, os.WriteFile(path, []byte(text), 0o644))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
