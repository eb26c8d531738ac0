package flagtext_test

import (
	"errors"
	"fmt"
	"io/fs"
	"testing"

	"github.com/strakeproject/strake/internal/text/flagtext"
)

func TestOnlyAProgramNamesItsFlags(t *testing.T) {
	inner := flagtext.Errorf("{Config.File|--file} %s: %w", "{a|b}", fs.ErrNotExist)
	err := fmt.Errorf("open: %w", errors.Join(flagtext.Errorf("%w; set {Force|--force}", inner), flagtext.Errorf("{Name|-n} is empty")))
	if got, want := err.Error(), "open: Config.File {a|b}: file does not exist; set Force\nName is empty"; got != want {
		t.Errorf("for an importer: got %q, want %q", got, want)
	}
	if got, want := flagtext.Of(err), "open: --file {a|b}: file does not exist; set --force\n-n is empty"; got != want {
		t.Errorf("for a program: got %q, want %q", got, want)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("got %v, want the wrapped error", err)
	}
}
