//go:build linux

package restic_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/testing/porttest"
	"github.com/strakeproject/strake/schedule/internal/data/filetree"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
)

func ok(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// wantError also fails if the error has a password. All passwords contain "hush".
func wantError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hush") {
		t.Errorf("got the error %v, want %q and no password", err, want)
	}
}

func needRestic(t *testing.T) {
	t.Helper()
	if err := restic.Check(); err != nil {
		t.Skip(err)
	}
	t.Parallel()
}

func rowsAt(at time.Time) restic.SaveOptions {
	return restic.SaveOptions{Time: at, Tags: []string{"rows"}}
}

func list(t *testing.T, r restic.Repository) []restic.Snapshot {
	t.Helper()
	all, err := r.Snapshots(t.Context(), "rows", "other")
	ok(t, err)
	return all
}

// leaveLock kills a restic that has locked the repository, and waits for its input.
func leaveLock(t *testing.T, r restic.Repository, args ...string) (file string) {
	cmd := exec.CommandContext(t.Context(), "restic", append(args, "--no-cache", "--repo", r.Address)...)
	cmd.Env = []string{"RESTIC_PASSWORD=" + r.Password}
	_, err := cmd.StdinPipe()
	ok(t, err, cmd.Start())
	var locks []string
	for end := time.Now().Add(time.Minute); locks == nil && time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		locks, err = filepath.Glob(r.Address + "/locks/" + strings.Repeat("?", 64))
	}
	ok(t, err, cmd.Process.Kill())
	if err := cmd.Wait(); locks == nil {
		t.Fatalf("restic has made no lock: %v", err)
	}
	return locks[0]
}

// emptyRepository returns the address of a repository with the password "hush". It is the result of "restic init",
// but its key file has scrypt's N=128, r=1, p=1. With the usual values, each start of restic takes half a second.
func emptyRepository(t *testing.T) string {
	dir := t.TempDir()
	ok(t, os.CopyFS(dir, os.DirFS("testdata/empty")))
	return dir
}

func TestInitMakesARepositoryThatTakesABackup(t *testing.T) {
	needRestic(t)
	r := restic.Repository{Address: t.TempDir(), Password: "hush", Env: []string{"RESTIC_PASSWORD_FILE=/missing"}}
	ok(t, r.Init(t.Context()))
	_, err := r.Save(t.Context(), "testdata", rowsAt(time.Now()))
	ok(t, err)
}

func TestARepositoryReturnsTheFilesOfEachTime(t *testing.T) {
	needRestic(t)
	ctx, dir := t.Context(), t.TempDir()
	r := restic.Repository{Address: emptyRepository(t), Password: "hush", CacheDir: t.TempDir(), Env: []string{"RESTIC_PASSWORD_FILE=/missing", "TZ=Asia/Tokyo"}}
	ok(t, r.Init(ctx), unix.Mknod(dir+"/socket", unix.S_IFSOCK|0o600, 0), command.Stream{Dir: dir}.Run(ctx, time.Minute, "sh", "-ec", `
		mkdir -m 3770 dir empty; echo one >file; ln file dir/hard; ln -s /missing soft; mkfifo pipe; truncate -s 2M holes; echo end >>holes
		[ $(id -u) != 0 ] || chown -h 70:71 file soft dir
		chmod 4750 file; touch -h -d 2020-01-01 file soft`))
	for _, name := range []string{"/file", "/dir"} {
		if err := unix.Setxattr(dir+name, "user.a", []byte("b"), 0); !errors.Is(err, unix.ENOTSUP) {
			ok(t, err)
		}
	}
	start := time.Date(2024, 5, 1, 12, 0, 0, 0, time.FixedZone("", 2*3600))
	save := func(after time.Duration) string {
		s, err := r.Save(ctx, dir, restic.SaveOptions{Time: start.Add(after), Tags: []string{"group", "rows"}})
		ok(t, err)
		return s.ID
	}
	find := func(t *testing.T, at time.Time, want string) {
		t.Helper()
		if got, err := restic.Find(list(t, r), "rows", at); err != nil || !strings.HasPrefix(got.ID, want) {
			t.Errorf("Find(%v): got %v, %v, want %s", at, got, err, want)
		}
	}
	want, err := filetree.Sum(ctx, dir)
	// The history needs only the last backup of an hour.
	oldest, needless, hourly := save(-time.Hour), save(0), save(time.Minute)
	ok(t, err, os.WriteFile(dir+"/file", []byte("two\n"), 0))
	save(24 * time.Hour)
	latest := save(72 * time.Hour)

	t.Run("Find takes the last backup up to a time", func(t *testing.T) {
		find(t, start, needless)
		find(t, time.Time{}, latest)
		_, err := restic.Find(list(t, r), "group", start.Add(-2*time.Hour))
		wantError(t, err, "the oldest backup is from 2024-05-01 09:00:00 UTC")
	})
	t.Run("Thin removes a stale lock and a needless backup", func(t *testing.T) {
		leaveLock(t, r, "backup", "--stdin")
		ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
		defer cancel()
		_, err := r.Thin(ctx, "", time.Now())
		ok(t, err, r.Verify(ctx))
		find(t, start, oldest)
	})
	t.Run("Restore gives equal files", func(t *testing.T) {
		t.Parallel()
		to := t.TempDir()
		ok(t, r.Restore(ctx, restic.Snapshot{ID: hourly}, to, func(restic.Step) {}))
		if got, err := filetree.Sum(ctx, to); err != nil || !bytes.Equal(got, want) {
			t.Errorf("got the sum %x, %v, want %x", got, err, want)
		}
	})
	t.Run("Dump gives one file", func(t *testing.T) {
		t.Parallel()
		var got strings.Builder
		if err := r.Dump(ctx, &got, latest, "file"); err != nil || got.String() != "two\n" {
			t.Errorf("got %q, %v, want two", got.String(), err)
		}
	})
	t.Run("Init needs the password of an existing repository", func(t *testing.T) {
		t.Parallel()
		ok(t, r.Init(ctx))
		wantError(t, restic.Repository{Address: r.Address, Password: "hush-wrong"}.Init(ctx), "wrong password")
	})
}

// thinningRestic is a restic whose first restore loses against a thinning. It leaves a damaged folder.
const thinningRestic = `#!/bin/sh -e
PATH=${PATH#*:}
case " $* " in
*" restore "*)
	if mkdir "$0.thinned"; then
		restic --no-cache forget --keep-last=1 --prune --max-unused=0
		mkdir -p "$TARGET/file/partial"
		exit 1
	fi
esac
exec restic "$@"
`

func TestARestoreGivesTheLastBytes(t *testing.T) {
	needRestic(t)
	ctx := t.Context()
	dir := t.TempDir()
	r := restic.Repository{Address: emptyRepository(t), Password: "hush"}
	file, err := os.Create(dir + "/file")
	ok(t, err, r.Init(ctx))
	ok(t, file.Truncate(3))
	page, err := unix.Mmap(int(file.Fd()), 0, 3, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	ok(t, err, file.Close())
	var latest restic.Snapshot
	for i, content := range []string{"old", "new"} {
		copy(page, content) // only the first write to a page sets the times of the file
		latest, err = r.Save(ctx, dir, rowsAt(time.Now().Add(time.Duration(i)*time.Second)))
		ok(t, err)
	}
	ok(t, unix.Munmap(page))
	restore := func(t *testing.T, r restic.Repository, to string) {
		t.Helper()
		ok(t, r.Restore(ctx, latest, to, func(restic.Step) {}))
		if got, err := os.ReadFile(to + "/file"); string(got) != "new" {
			t.Errorf("got %q, %v, want the content of the last backup", got, err)
		}
	}

	t.Run("beside the exclusive lock of a dead restic", func(t *testing.T) {
		lock := leaveLock(t, r, "key", "passwd", "--new-password-file=/dev/stdin")
		restore(t, r, t.TempDir())
		if err := os.Remove(lock); err != nil {
			t.Errorf("the restore has written to the repository: %v", err)
		}
	})
	t.Run("beside a thinning", func(t *testing.T) {
		programs := t.TempDir()
		to := t.TempDir()
		ok(t, os.WriteFile(programs+"/restic", []byte(thinningRestic), 0o700))
		disturbed := r
		disturbed.Env = []string{"PATH=" + programs + ":" + os.Getenv("PATH"), "TARGET=" + to}
		restore(t, disturbed, to)
		ok(t, os.Remove(programs+"/restic.thinned"))
	})
}

func TestTheErrorOfAnUnreachableServerHasTheReasonAndNoPassword(t *testing.T) {
	needRestic(t)
	closed := porttest.Addr(t)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second) // newer versions of restic retry
	defer cancel()
	for _, c := range []struct{ password, want string }{{"hush%", "invalid"}, {"hush/hush", "invalid"}, {"hush hush", "invalid"}, {"hush", "connection refused"}} {
		r := restic.Repository{Address: "rest:http://user:" + c.password + "@" + closed + "/", Password: "hush"}
		err := r.Reach(ctx)
		wantError(t, err, c.want)
		if !errors.Is(err, restic.ErrUnreachable) {
			t.Errorf("got %v, want ErrUnreachable", err)
		}
	}
}

func TestRedactRemovesOnlyPasswords(t *testing.T) {
	for text, want := range map[string]string{
		"rest:https://me:hu@sh@host:8000/a": "rest:https://me:PASSWORD@host:8000/a",
		"s3:https://host:9000/a@b":          "s3:https://host:9000/a@b",
		"sftp://me@host:22//a":              "sftp://me@host:22//a",
	} {
		if got := restic.Redact(text); got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}
