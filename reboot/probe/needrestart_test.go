//go:build linux

package probe_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/reboot/probe"
)

func TestAnOutdatedUnitAsksForOneRebootAfterAnUpdate(t *testing.T) {
	root, boot := t.TempDir(), time.Now().Add(-time.Hour)
	put := func(name, text string) {
		t.Helper()
		path := filepath.Join(root, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o755)); err != nil {
			t.Fatal(err)
		}
	}
	put("proc/stat", fmt.Sprintln("btime", boot.Unix()))
	put("proc/1/stat", "1 (a b) S"+strings.Repeat(" 0", 18)+" 6000 0") // a minute after the kernel
	put("var/lib/dpkg/status", "")
	put("etc/needrestart/conf.d/strake.conf", "")
	put("usr/sbin/needrestart", "#!/bin/sh\ntest \"$STRAKE_UNITS_ONLY $*\" = '1 -b -l -r l' && cat "+root+"/answer\n")
	const outdated = "NEEDRESTART-VER: 3.11\nNEEDRESTART-SVC: web.service\n"
	required := probe.RebootRequired(root)
	for _, c := range []struct {
		about  string
		update time.Duration // after the boot of the kernel
		answer string
		want   bool
	}{
		{"an update before the boot", 30 * time.Second, outdated, false},
		{"an update that no unit uses", 2 * time.Minute, "NEEDRESTART-VER: 3.11\n", false},
		{"no further update", 2 * time.Minute, outdated, false},
		{"an update of a library", 3 * time.Minute, outdated, true},
	} {
		put("answer", c.answer)
		if err := os.Chtimes(filepath.Join(root, "var/lib/dpkg/status"), time.Time{}, boot.Add(c.update)); err != nil {
			t.Fatal(err)
		}
		if err := required(t.Context()); (err == nil) != c.want {
			t.Errorf("%s: got %v, want a reboot: %v", c.about, err, c.want)
		}
	}
}
