package terminal

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/term"
)

// The time limits for an answer. A script may have an input that stays open and silent, and even a terminal.
const (
	terminalPatience = 10 * time.Minute
	pipePatience     = time.Minute
)

// ErrNotConfirmed means that the answer was not yes.
var ErrNotConfirmed = errors.New("nothing has changed. To go on, add --yes")

// Confirm asks whether to go on, with or without a terminal. It reads one line, and returns nil only for "yes".
// Each other line, the end of the input, and a long silence give ErrNotConfirmed.
func Confirm(ctx context.Context, in io.Reader, out io.Writer) error {
	patience := pipePatience
	file, isFile := in.(*os.File)
	isTerminal := isFile && term.IsTerminal(int(file.Fd()))
	if isTerminal {
		patience = terminalPatience
	}
	fmt.Fprint(out, "Type yes to go on: ")
	lines := make(chan string, 1)
	go func() { lines <- ReadLine(in) }()
	var line string
	select {
	case line = <-lines:
	case <-time.After(patience):
	case <-ctx.Done():
	}
	if isEchoed := isTerminal && strings.HasSuffix(line, "\n"); !isEchoed {
		fmt.Fprintln(out)
	}
	if strings.TrimSpace(line) != "yes" {
		return ErrNotConfirmed
	}
	return nil
}

// maxLine ends a line of an input that has no line breaks.
const maxLine = 64 << 10

// ReadLine returns the next line with its line break, or the rest of the input. It reads byte by byte, because the
// later lines may belong to another question, a remote command or a shell.
func ReadLine(in io.Reader) string {
	var line []byte
	for b := make([]byte, 1); b[0] != '\n' && len(line) < maxLine; {
		if _, err := io.ReadFull(in, b); err != nil {
			break
		}
		line = append(line, b[0])
	}
	return string(line)
}
