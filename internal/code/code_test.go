package code_test

import (
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/strakeproject/strake/internal/code"
)

const constant = `(?m)^(?:\t|const )\w+ += "(.+)"`

// find returns the first group of each match in a file.
func find(t *testing.T, file, pattern string) (all []string) {
	t.Helper()
	text, err := os.ReadFile(file)
	for _, match := range regexp.MustCompile(pattern).FindAllSubmatch(text, -1) {
		all = append(all, string(match[1]))
	}
	if all == nil {
		t.Fatalf("%s: got no match of %s, and the error %v", file, pattern, err)
	}
	return all
}

func TestTheManualHasEachCodeWithItsNextStep(t *testing.T) {
	want := slices.Concat(find(t, "code.go", constant), find(t, "hold.go", constant))
	slices.Sort(want)
	got := find(t, "../../docs/findings.md", "(?m)^\\| `(\\S+)` \\| .+ \\| .+ \\| .+ \\|$")
	if !slices.Equal(got, want) {
		t.Errorf("got the rows\n%s\nwant\n%s", got, want)
	}
}

func TestAllHoldsOfAUnitAreOneFault(t *testing.T) {
	for _, hold := range find(t, "hold.go", constant) {
		if got := (code.ID{Code: hold}).Fault().Code; got != code.UnitDown {
			t.Errorf("got the fault %s, want %s", got, code.UnitDown)
		}
	}
}
