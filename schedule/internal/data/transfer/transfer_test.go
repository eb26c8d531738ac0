//go:build linux

package transfer_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/testing/labtest"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/internal/data/transfer"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/testing/containertest"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

type disk struct {
	unit.Runner
	containertest.Base
	dir string
}

var _ unit.Containers = disk{}

func (d disk) InspectVolume(_ context.Context, v unit.Volume) (string, []byte, error) {
	return d.dir + "/" + v.Name, nil, nil
}

// source serves a request in the goroutine of its client.
type source struct {
	*transfer.Copier
	isOld bool // its summary has only the size
}

func (s source) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	s.ServeHTTP(w, r)
	if s.isOld && r.URL.Query().Get("part") == "summary" {
		text := regexp.MustCompile(`"inodes":\d+,"rounded":{.*?},`).ReplaceAllString(w.Body.String(), "")
		w.Body.Reset()
		w.Body.WriteString(text)
	}
	return w.Result(), nil
}

func TestMain(m *testing.M) { labtest.RunWithOwnMounts(m) }

// smallDisk returns a new tmpfs.
func smallDisk(t *testing.T, options string) string {
	dir := t.TempDir()
	if !labtest.HasOwnMounts() {
		t.Skip("needs root to make a mount namespace")
	}
	if err := unix.Mount("small", dir, "tmpfs", 0, options); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	return dir
}

func TestACopyLeavesTheReserveOfItsDisk(t *testing.T) {
	const files, reserve = 2000, 128 << 20 // 1.7 MB of work, and 8 MB of blocks
	for _, c := range []struct {
		name, disk string
		phase      record.MovePhase
		isOld      bool
		want       string
	}{
		{"too few blocks", "size=132m", record.MovePreparing, false, `needs \d+ MiB in .* has 132 MiB free`},
		{"too few inodes", "size=1g,nr_inodes=2500", record.MovePreparing, false, `needs 3001 inodes in .* has 2499 free`},
		{"no count of inodes", "size=1g,nr_inodes=0", record.MoveCopying, false, "<nil>"},
		{"an old source", "size=1g", record.MoveCopying, true, "<nil>"},
		{"blocks run out", "size=132m", record.MoveCopying, true, `down to its reserve: .* 128 MiB`},
		{"inodes run out", "size=1g,nr_inodes=2500", record.MoveCopying, true, `down to its reserve: .* 1000 inodes`},
	} {
		t.Run(c.name, func(t *testing.T) {
			ctx, store, from, to := t.Context(), memory.New(), smallDisk(t, ""), smallDisk(t, c.disk)
			defer store.Close()
			reg := recordstore.New(store, recordstore.Config{})
			m := record.Move{Cause: record.MoveVolume, From: "m1", To: "m2", Batch: "b", Phase: c.phase, Volumes: []unit.Volume{{Name: "rows"}}}
			_, err := reg.Join(ctx, record.Machine{ID: "m1", Endpoint: "https://m1"}, "1", time.Hour)
			err = errors.Join(err, reg.AddMove(ctx, m), os.Mkdir(from+"/rows", 0o700))
			for i := range files {
				err = errors.Join(err, os.WriteFile(fmt.Sprint(from, "/rows/", i), make([]byte, 600), 0o600))
			}
			if err != nil {
				t.Fatal(err)
			}
			target := transfer.New(reg, disk{dir: to}, "m2", source{transfer.New(reg, disk{dir: from}, "m1", nil), c.isOld})
			err = target.Copy(ctx, m, func(record.MoveProgress) {
				var d unix.Statfs_t
				if err := unix.Statfs(to, &d); err != nil || d.Bavail*uint64(d.Bsize) < reserve-2<<20 {
					t.Fatalf("got %d free blocks, %v, want about the reserve", d.Bavail, err)
				}
			})
			if !regexp.MustCompile(c.want).MatchString(fmt.Sprint(err)) {
				t.Errorf("got %v, want %s", err, c.want)
			}
			left, _ := os.ReadDir(to)
			copied, _ := os.ReadDir(to + "/rows")
			if err != nil && len(left) > 0 || err == nil && len(copied) != files {
				t.Errorf("after %v: got %v with %d files, want all or nothing", err, left, len(copied))
			}
		})
	}
}
