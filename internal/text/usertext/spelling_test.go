package usertext_test

import (
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/text/usertext"
)

func TestSuggestReturnsTheNearestWord(t *testing.T) {
	known := []string{"MachineOf", "MachineID", "MachineMetadata", "Global", "id"}
	for word, want := range map[string]string{
		"MachinOf":                 "MachineOf",
		"MachineFo":                "MachineOf", // two letters are swapped
		"machineid":                "MachineID",
		"Machine":                  "MachineOf", // MachineID is equally similar; the first one is returned
		"Metadata":                 "",
		"Gobla":                    "",
		"ip":                       "id",
		"":                         "",
		"x":                        "",
		strings.Repeat("x", 1<<20): "",
	} {
		if got := usertext.Suggest(word, known); got != want {
			t.Errorf("%.20q: got %q, want %q", word, got, want)
		}
	}
}
