package terminal_test

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/cmd/internal/terminal"
)

func TestOnlyYesConfirms(t *testing.T) {
	for input, want := range map[string]error{
		"yes\n":     nil,
		"yes":       nil,
		" yes\r\n":  nil,
		"":          terminal.ErrNotConfirmed,
		"\nyes\n":   terminal.ErrNotConfirmed,
		"no\nyes\n": terminal.ErrNotConfirmed,
		"y\n":       terminal.ErrNotConfirmed,
		"yes no\n":  terminal.ErrNotConfirmed,
	} {
		in := strings.NewReader(input)
		if got := terminal.Confirm(t.Context(), in, io.Discard); !errors.Is(got, want) {
			t.Errorf("%q: got %v, want %v", input, got, want)
		}
		if _, rest, _ := strings.Cut(input, "\n"); in.Len() != len(rest) {
			t.Errorf("%q: %d bytes are unread, want %d", input, in.Len(), len(rest))
		}
	}
}

func TestASilentInputIsNoAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in, silent := io.Pipe()
		defer silent.Close()
		start := time.Now()
		if err := terminal.Confirm(t.Context(), in, io.Discard); !errors.Is(err, terminal.ErrNotConfirmed) || time.Since(start) != time.Minute {
			t.Errorf("got %v after %v, want a refusal after a minute", err, time.Since(start))
		}
	})
}
