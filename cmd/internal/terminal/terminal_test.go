package terminal_test

import (
	"testing"

	"github.com/strakeproject/strake/cmd/internal/terminal"
)

func TestControlCharactersBecomeText(t *testing.T) {
	const in, want = "grün\x1b[2J\r\u009b\x9b\u202e\\", `grün\x1b[2J\x0d\u009b\x9b\u202e\`
	if got := terminal.Text(in + "\t\n"); got != want+"\t\n" {
		t.Errorf("Text: got %q, want %q with a tab and a newline", got, want)
	}
	if got := terminal.Cell(in + "\t\n"); got != want+`\x09\x0a` {
		t.Errorf("Cell: got %q, want %q with two more escapes", got, want)
	}
}
