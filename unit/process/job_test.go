//go:build linux

package process_test

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/process"
)

func runJob(t *testing.T, options, command string) unit.State {
	t.Helper()
	r, err := process.Open(t.Context(), process.Config{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close(t.Context())
	if _, err := unit.WaitForEnd(t.Context(), r, "job.service"); !errors.Is(err, unit.ErrNotLoaded) {
		t.Errorf("got %v before the load, want ErrNotLoaded", err)
	}
	f, err := unit.Parse([]byte("[Service]\n" + options + "\nExecStart=" + command))
	if err != nil {
		t.Fatal(err)
	}
	if err := r.Load(t.Context(), unit.Unit{Name: "job.service", File: f}); err != nil {
		t.Fatal(err)
	}
	if s, err := unit.WaitForEnd(t.Context(), r, "job.service"); err == nil {
		t.Errorf("got %+v before the start, want an error", s)
	}
	if err := r.Start(t.Context(), "job.service"); err != nil {
		t.Fatal(err)
	}
	s, err := unit.WaitForEnd(t.Context(), r, "job.service")
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestAJobEndsWithTheExitCodeOfSystemd(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		options, command, result string
		code                     int
	}{
		{"", "/no/such", "exit-code", 203},
		{"Type=oneshot", "/no/such", "exit-code", 203},
		{"WorkingDirectory=/no/such", "/bin/true", "exit-code", 200},
		{"Type=oneshot", "/bin/sh -c 'sleep 0.1; exit 7'", "exit-code", 7},
		{"Type=oneshot\nRemainAfterExit=yes", "/bin/true", "success", 0},
	} {
		if s := runJob(t, c.options, c.command); s.Result != c.result || s.ExitCode != c.code {
			t.Errorf("%+v: got %s and %d", c, s.Result, s.ExitCode)
		}
	}
}

func TestACommandPassesItsArgumentsAsTheyAre(t *testing.T) {
	t.Parallel()
	out := t.TempDir() + "/out"
	args := []string{"", "a b", `"'\`, "$HOME", "${HOME}", "%n 100%", ";", "two\nlines", "ä\xff", "# no comment"}
	runJob(t, "Type=oneshot", unit.QuoteCommand("/bin/sh", append([]string{"-c", `printf '%s\0' "$@" >"$0"`, out}, args...)...))
	text, err := os.ReadFile(out)
	if got := strings.Split(strings.TrimSuffix(string(text), "\x00"), "\x00"); err != nil || !slices.Equal(got, args) {
		t.Errorf("got %q, %v, want %q", got, err, args)
	}
}
