//go:build linux

package hostinfo_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/schedule/internal/machine/hostinfo"
)

// A timeline has a character for each look. The device is idle ".", quick "q", slow "s", or has requests that do not
// end "x". With "r", ext4 has given up. The result has the first letter of each fault after "is" or "does".
func TestADiskThatHangsOrCrawlsHasAFault(t *testing.T) {
	for timeline, want := range map[string]string{
		"..qqqq..":    "........",
		"qxxq.xxxxq":  ".......nn.",
		"qssssssssq":  ".......ss.",
		"qsssqsssssq": "...........",
		"qrr.":        ".rr.",
	} {
		synctest.Test(t, func(t *testing.T) {
			dir := t.TempDir()
			var info unix.Stat_t
			ok := func(err error) {
				if err != nil {
					t.Fatal(err)
				}
			}
			ok(unix.Stat(dir, &info))
			for _, name := range []string{"dev/block", "sda1", "fs/ext4/sda1"} {
				ok(os.MkdirAll(filepath.Join(dir, name), 0o700))
			}
			ok(os.Symlink("../../sda1", fmt.Sprintf("%s/dev/block/%d:%d", dir, unix.Major(info.Dev), unix.Minor(info.Dev))))
			w, path := &hostinfo.DiskWatcher{Patience: 10 * time.Second, Sys: dir, Proc: dir}, filepath.Join(dir, "not", "yet")
			got, done, spent := "", 0, 0
			for _, c := range timeline {
				done, spent = done+map[rune]int{'q': 100, 's': 2}[c], spent+map[rune]int{'q': 300, 's': 5000}[c]
				ok(os.WriteFile(dir+"/sda1/stat", fmt.Appendf(nil, "0 0 0 0 %d 0 0 %d %d 0 0", done, spent, map[rune]int{'q': 1, 'x': 3}[c]), 0o600))
				ok(os.WriteFile(dir+"/fs/ext4/sda1/options", []byte(map[rune]string{'r': "rw\nemergency_ro\n"}[c]), 0o600))
				w.Look(path)
				time.Sleep(5 * time.Second)
				switch fault := w.State(path).Fault; {
				case fault == "":
					got += "."
				case fault[0] == 'i':
					got += fault[3:4]
				default:
					got += fault[5:6]
				}
			}
			if got != want {
				t.Errorf("%s: got %s, want %s", timeline, got, want)
			}
		})
	}
}
