//go:build linux

package systemtest

import (
	"crypto/sha256"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// The files in recordDir list the API, one feature a line: "KIND NAME" or "KIND NAME: PROPERTY".
// The lines are chosen so that a compatible change only adds lines, and a break loses one.
const (
	recordDir = "testdata/api"
	// promisedRecord has what the last release has promised: its commands, settings and routes, and the Go names that its
	// user docs show.
	promisedRecord = "promised.txt"
	// otherRecord has all other features. They may change, and the flag -update rewrites the file.
	otherRecord = "other.txt"
)

// A promise says how to read promisedRecord.
type promise struct {
	// checksum is the SHA-256 of the record. Only a release changes it.
	checksum string
	// moved has the types that have a new home, and whose old name no user doc shows.
	moved map[string]string
	// dropped has the features that are gone; one without a property stands for all its lines.
	// The changelog has the upgrade step of each that a program can notice.
	dropped []string
}

// lastRelease is the promise of 0.5.0.
var lastRelease = promise{
	checksum: "e78ed68792502ff32b099c7bb7c56713e3c173d70e89f53935990044abb90ccb",
}

var (
	update   = flag.Bool("update", false, "rewrite "+otherRecord)
	checkout = flag.String("record", "", "write "+promisedRecord+" into this `checkout` of a release, and compare nothing")
)

func TestAPIKeepsAllRecordedFeatures(t *testing.T) {
	t.Parallel()
	if *checkout != "" {
		write(t, filepath.Join(*checkout, promisedRecord), joinLines(readAPI(t, *checkout).promised(t)))
		return
	}
	for _, problem := range readAPI(t, "../..").check(t, recordDir, lastRelease, *update) {
		t.Error(problem)
	}
}

func readAPI(t *testing.T, root string) *api {
	a := loadModule(t, root)
	a.addGo(t)
	a.addConstants(t)
	bin := a.addCommands(t)
	a.addSettings(t, bin)
	a.addRoutes(t, startServers(t, root, bin), readLines(t, recordDir+"/probes/routes.txt"))
	return a
}

// check compares the API with the records in dir. It updates only if the promise holds.
func (a *api) check(t *testing.T, dir string, p promise, update bool) (problems []string) {
	promisedFile := filepath.Join(dir, promisedRecord)
	if checksum(read(t, promisedFile)) != p.checksum {
		return []string{"wrong checksum, only a release may change " + promisedRecord}
	}
	var kept []string
	for _, line := range readLines(t, promisedFile) {
		today := a.resolve(line, p.moved)
		subject, _, _ := strings.Cut(line, ": ")
		isDropped := slices.Contains(p.dropped, line) || slices.Contains(p.dropped, subject)
		if !a.features[today] && !isDropped {
			problems = append(problems, "promised, and removed or changed: "+line)
		}
		kept = append(kept, today)
	}
	if len(problems) > 0 {
		return problems
	}

	otherFile := filepath.Join(dir, otherRecord)
	others := a.except(kept)
	if update {
		write(t, otherFile, joinLines(others))
		return nil
	}
	recorded := readLines(t, otherFile)
	for _, line := range without(others, recorded) {
		problems = append(problems, "new: "+line)
	}
	for _, line := range without(recorded, others) {
		problems = append(problems, "gone: "+line)
	}
	if len(problems) > 0 {
		problems = append(problems, "Export only what an importer needs. Then run: go test ./internal/systemtest -run TestAPIKeeps -update")
	}
	return problems
}

// except returns the features other than some, sorted.
func (a *api) except(some []string) []string {
	return without(slices.Sorted(maps.Keys(a.features)), some)
}

func without(all, some []string) []string {
	some = slices.Sorted(slices.Values(some))
	return slices.DeleteFunc(slices.Clone(all), func(line string) bool {
		_, found := slices.BinarySearch(some, line)
		return found
	})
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
