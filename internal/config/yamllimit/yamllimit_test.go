package yamllimit_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/config/yamllimit"
)

func TestExtremeTextsAreRefusedWithTheirLine(t *testing.T) {
	bomb := "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n"
	for i := 1; i < 9; i++ {
		bomb += fmt.Sprintf("a%d: &a%[1]d [%s]\n", i, strings.Repeat(fmt.Sprintf("*a%d, ", i-1), 10))
	}
	for name, c := range map[string]struct{ text, want string }{
		"usual":     {"a: &a {b: [c]}\nd: *a\n---\ne: f\n", "<nil>"},
		"invalid":   {"a: [", "<nil>"},
		"long text": {"a: |\n" + strings.Repeat("  some-words http://x\n", 50_000), "<nil>"},
		"flow":      {"a: b\nc: " + strings.Repeat("[", 9000) + strings.Repeat("]", 9000), "line 2: the YAML is nested more than 100 levels deep"},
		"block":     {"a:\n" + strings.Repeat("- ", 9000) + "x", "line 2: the YAML is nested more than 100 levels deep"},
		"list":      {"a: b\nc: [" + strings.Repeat("x,", 2<<20) + "]", "line 2: the YAML has more than 100000 values"},
		"documents": {strings.Repeat("--- [x, x, x]\n", 20_001), "line 20001: the YAML has more than 100000 values"},
		"keys":      {"a:\n" + strings.Repeat("  b: c\n", 5001), "line 2: a mapping of the YAML has more than 5000 keys"},
		"bomb":      {bomb, "line 5: the YAML has more than 100000 values with its aliases"},
		"circle":    {"a: &a [*a]", "line 1: the YAML is nested more than 100 levels deep with its aliases"},
		"copies":    {"a: &a " + strings.Repeat("x", 1<<20) + "\nb: [" + strings.Repeat("*a,", 99) + "]", "line 2: the YAML has more than 33554432 bytes with its aliases"},
	} {
		if got := fmt.Sprint(yamllimit.Check([]byte(c.text))); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func FuzzCheckEnds(f *testing.F) {
	f.Add("a: &a {<<: *a}\n--- [b]")
	f.Fuzz(func(t *testing.T, text string) {
		if yamllimit.CheckWithoutAliases([]byte(text)) != nil && yamllimit.Check([]byte(text)) == nil {
			t.Errorf("%q passes only with its aliases", text)
		}
	})
}
