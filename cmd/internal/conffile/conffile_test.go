package conffile_test

import (
	"testing"

	"github.com/strakeproject/strake/cmd/internal/conffile"
)

func TestParseFindsTheValue(t *testing.T) {
	for text, want := range map[string]string{
		"\ufeffA=b\r\n":       "b",
		"# c\rA=b\r":          "b",
		"export  A = 'b' # c": "b",
		"[s] # c\nA=b\t# c's": "b",
		"A= # c":              "",
		"A=#b#c":              "#b#c",
		`A="b # c"`:           "b # c",
		`A=grep ' #' f ; b`:   "grep ' #' f ; b",
	} {
		got, err := conffile.Parse(text, "#")
		if err != nil || len(got) != 1 || got[0].Key != "A" || got[0].Value != want {
			t.Errorf("%q: got %+v, %v, want A with the value %q", text, got, err, want)
		}
	}
}
