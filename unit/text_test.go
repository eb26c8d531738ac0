package unit_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/strakeproject/strake/unit"
)

func TestALineThatSystemdRejectsIsRefusedOnlyInANewFile(t *testing.T) {
	long := strings.Repeat(strings.Repeat("x", 400<<10)+"\\\n", 3) + "x"
	for text, want := range map[string]string{
		"[Service]\nA=b\nEnvironment=A=\uFFFF":   `line 3: "Environment" has the noncharacter U+FFFF`,
		"[Service]\nExecStart=a \\\n \uFDD0":     `line 2: "ExecStart" has the noncharacter U+FDD0`,
		"[X-Own]\nA=\U0001FFFE":                  `line 2: "A" has the noncharacter U+1FFFE`,
		"[Unit]\nDescription=M\xfcller":          `line 2: "Description" is not text in UTF-8`,
		"[X-It's]\nA=b":                          `line 2: the section "X-It's" has a quote`,
		"[Service]\nExecStart=" + long:           `line 2: "ExecStart" has more than 1048576 bytes`,
		"[Unit]\nDescription=Müller \uFFFD 😀":    "<nil>",
		"[Unit]\n# M\xfcller\nA=b\\\n#\xfc\\\nc": "<nil>",
		"[X-File it's]\nLine=\"a\"":              "<nil>",
	} {
		f, err := unit.Parse([]byte(text))
		if err != nil {
			t.Fatalf("%.50q: %v", text, err)
		}
		if got := fmt.Sprint(unit.CheckLevel(f, 0)); !strings.HasPrefix(got, want) || len(got) > 200 {
			t.Errorf("%.50q: got %.300q, want %q", text, got, want)
		}
	}
}
