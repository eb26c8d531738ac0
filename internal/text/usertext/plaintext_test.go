package usertext_test

import (
	"testing"

	"github.com/strakeproject/strake/internal/text/usertext"
)

func TestNormalizeKeepsTheNumberOfEachLine(t *testing.T) {
	for text, want := range map[string]string{
		"":                 "",
		"a\nb\n":           "a\nb\n",
		"\uFEFFa\r\nb\r\n": "a\nb\n",
		"a\rb\r":           "a\nb\n",
		"a\r\r\nb\n\rc":    "a\n\nb\n\nc",
		"a\uFEFFb":         "a\uFEFFb",
		"\xff\xfea":        "\xff\xfea",
	} {
		if got := usertext.Normalize(text); got != want {
			t.Errorf("Normalize(%q): got %q, want %q", text, got, want)
		}
	}
}
