//go:build linux

package restic_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/porttest"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
)

// wrapped returns a repository whose restic is a shell script. The script finds the real one in its PATH.
func wrapped(t *testing.T, r restic.Repository, script string) restic.Repository {
	programs := t.TempDir()
	// A process of another test could inherit the open file, and make it busy.
	cmd := exec.CommandContext(t.Context(), "sh", "-c", `cat >"$0" && chmod 700 "$0"`, programs+"/restic")
	cmd.Stdin = strings.NewReader("#!/bin/sh -e\nPATH=${PATH#*:}\n" + script + "\n")
	ok(t, cmd.Run())
	r.Env = []string{"PATH=" + programs + ":" + os.Getenv("PATH")}
	return r
}

// restoreLoss requires a loss, and returns it with the restored files.
func restoreLoss(t *testing.T, r restic.Repository, s restic.Snapshot) (*restic.LossError, string) {
	t.Helper()
	to := t.TempDir()
	err := r.Restore(t.Context(), s, to, func(restic.Step) {})
	loss, isLoss := errors.AsType[*restic.LossError](err)
	if !isLoss {
		t.Fatalf("got %v, want a loss", err)
	}
	entries, err := os.ReadDir(to)
	ok(t, err)
	var names []string
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return loss, strings.Join(names, "|")
}

func TestTheErrorOfAnInterruptedResticIsPlainText(t *testing.T) {
	needRestic(t)
	ctx, interrupt := context.WithCancel(t.Context())
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		interrupt()
		<-r.Context().Done()
	}))
	defer server.Close()
	err := restic.Repository{Address: "rest:" + server.URL, Password: "hush"}.Reach(ctx)
	wantError(t, err, "interrupt")
	if strings.Contains(err.Error(), "\x1b") {
		t.Errorf("got %q, want no escape sequence", err)
	}
}

func TestAnUnreadableFileCostsOnlyItself(t *testing.T) {
	needRestic(t)
	ctx := t.Context()
	dir := t.TempDir()
	r := restic.Repository{Address: emptyRepository(t), Password: "hush"}
	const bad = `b[a]d *,$HOME\: "x"`
	ok(t, os.WriteFile(dir+"/good", []byte("a"), 0o600), os.WriteFile(dir+"/"+bad, []byte("b"), 0))
	limited := r
	if os.Geteuid() == 0 {
		limited = wrapped(t, r, `exec setpriv --bounding-set=-dac_override,-dac_read_search restic "$@"`)
	}
	o := rowsAt(time.Now())

	_, err := limited.Save(ctx, dir, o)
	wantError(t, err, "could not be read")
	if all := list(t, r); len(all) != 0 {
		t.Fatalf("got %v without MayLack, want no backup", all)
	}

	o.MayLack = true
	saved, err := limited.Save(ctx, dir, o)
	ok(t, err)
	all := list(t, r)
	if len(all) != 1 || !slices.Equal(all[0].Lacks, []string{bad}) || !slices.Equal(saved.Lacks, all[0].Lacks) {
		t.Fatalf("saved %v and got %v, want one backup that lacks %s", saved, all, bad)
	}
	loss, names := restoreLoss(t, r, all[0])
	if loss.Count != 1 || loss.Files[0] != bad || loss.Cause != nil || names != "good" {
		t.Errorf("got %+v and the files %s, want only the loss of %s", *loss, names, bad)
	}

	ok(t, r.Forget(ctx, saved.ID)) // as if Save had been interrupted
	if loss, _ := restoreLoss(t, r, list(t, r)[0]); loss.Count != 1 {
		t.Errorf("got %+v from the unmarked backup, want one lost file", *loss)
	}
}

func TestABadByteInTheRepositoryCostsOneFile(t *testing.T) {
	needRestic(t)
	ctx := t.Context()
	dir := t.TempDir()
	r := restic.Repository{Address: emptyRepository(t), Password: "hush"}
	content := make([]byte, 10<<20) // restic cuts it into several chunks
	rand.Read(content)
	ok(t, os.WriteFile(dir+"/big", content, 0o600), os.Link(dir+"/big", dir+"/link"), os.WriteFile(dir+"/good", []byte("a"), 0o600))
	s, err := r.Save(ctx, dir, rowsAt(time.Now()))
	ok(t, err)
	if size := s.Size(); size < 10<<20 || size > 11<<20 {
		t.Errorf("got the size %d, want 10 MiB", size)
	}
	packs, err := filepath.Glob(r.Address + "/data/*/*")
	ok(t, err)
	var largest string
	var data []byte
	for _, pack := range packs {
		if text, _ := os.ReadFile(pack); len(text) > len(data) {
			largest, data = pack, text
		}
	}
	data[len(data)/2] ^= 1
	ok(t, os.Remove(largest), os.WriteFile(largest, data, 0o600))

	loss, names := restoreLoss(t, r, s)
	if got := fmt.Sprint(loss.Count, loss.Files, " ", names); got != "2 [big link] big.damaged|good|link.damaged" {
		t.Errorf("got %s, want the loss of big and of its hard link", got)
	}
	if !errors.Is(loss, restic.ErrDamaged) {
		t.Errorf("got %v, want ErrDamaged", loss)
	}

	ok(t, os.Remove(largest))
	if err := r.Verify(ctx); !errors.Is(err, restic.ErrDamaged) {
		t.Errorf("got %v without a pack, want ErrDamaged", err)
	}
}

func TestThinLeavesOtherHistoriesAlone(t *testing.T) {
	needRestic(t)
	r := restic.Repository{Address: emptyRepository(t), Password: "hush"}
	start := time.Date(2024, 5, 1, 12, 0, 0, 0, time.UTC)
	for _, history := range []string{"", "second"} {
		for _, after := range []time.Duration{0, time.Minute, 24 * time.Hour, 72 * time.Hour} {
			o := rowsAt(start.Add(after))
			o.History = history
			_, err := r.Save(t.Context(), "testdata", o)
			ok(t, err)
		}
	}
	if deleted, err := r.Thin(t.Context(), "second", time.Now()); deleted != 1 || err != nil {
		t.Errorf("got %d deletions and %v, want 1", deleted, err)
	}
	counts := map[string]int{}
	for _, s := range list(t, r) {
		counts[s.History]++
	}
	if got, want := fmt.Sprint(counts), "map[second:3 strake:4]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestSaveSurvivesALostParentAndARefusedFeature(t *testing.T) {
	needRestic(t)
	r := wrapped(t, restic.Repository{Address: emptyRepository(t), Password: "hush"}, `
		[ -z "$RESTIC_FEATURES" ] || { echo 'unknown feature flag "device-id-for-hardlinks"' >&2; exit 1; }
		exec restic "$@"`)
	o := rowsAt(time.Now())
	o.Parent = strings.Repeat("0", 64)
	_, err := r.Save(t.Context(), "testdata", o)
	ok(t, err)
}

// serveAppendOnly starts a server for a new repository, and returns its URL.
func serveAppendOnly(t *testing.T) *url.URL {
	if _, err := exec.LookPath("rclone"); err != nil {
		t.Skip(err)
	}
	addr := porttest.Addr(t)
	server := exec.CommandContext(t.Context(), "rclone", "serve", "restic", "--append-only", "--config=", "--addr="+addr, emptyRepository(t))
	ok(t, server.Start())
	t.Cleanup(func() { _ = server.Wait() }) // the context kills it
	ok(t, wait.Until(t.Context(), func() error {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			return err
		}
		return conn.Close()
	}))
	return &url.URL{Scheme: "http", Host: addr}
}

func TestAnAppendOnlyRepositoryRefusesOnlyTheThinning(t *testing.T) {
	if testing.Short() {
		t.Skip("restic 0.14 retries a refused request for 45 s")
	}
	needRestic(t)
	ctx := t.Context()
	r := restic.Repository{Address: "rest:" + serveAppendOnly(t).String(), Password: "hush"}
	start := time.Date(2024, 5, 1, 12, 0, 0, 0, time.UTC)
	for _, after := range []time.Duration{0, time.Minute, 24 * time.Hour, 72 * time.Hour} {
		_, err := r.Save(ctx, "testdata", rowsAt(start.Add(after)))
		ok(t, err)
	}
	_, err := r.Thin(ctx, "", time.Now())
	wantError(t, err, "403")
	all := list(t, r)
	if len(all) != 4 {
		t.Fatalf("got %d backups, want 4", len(all))
	}
	ok(t, r.Verify(ctx), r.Restore(ctx, all[0], t.TempDir(), func(restic.Step) {}))
}

func TestARestoreReportsItsSteps(t *testing.T) {
	needRestic(t)
	var failures atomic.Int32
	proxy := httputil.NewSingleHostReverseProxy(serveAppendOnly(t))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/data/") && failures.Add(-1) >= 0 {
			http.Error(w, "busy", http.StatusServiceUnavailable)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	defer server.Close()
	r := restic.Repository{Address: "rest:" + server.URL, Password: "hush"}
	s, err := r.Save(t.Context(), "testdata", rowsAt(time.Now()))
	ok(t, err, r.Dump(t.Context(), io.Discard, s.ID, "empty/config"))

	failures.Store(1)
	var mu sync.Mutex
	var steps []restic.Step
	ok(t, r.Restore(t.Context(), s, t.TempDir(), func(step restic.Step) {
		mu.Lock()
		defer mu.Unlock()
		steps = append(steps, step)
	}))
	if want := []restic.Step{restic.Downloading, restic.Retrying, restic.Verifying}; !slices.Equal(steps, want) {
		t.Errorf("got the steps %v, want %v", steps, want)
	}
}

func TestResticReturnsTheBackupsInTheOrderOfTheirSaves(t *testing.T) {
	needRestic(t)
	r := restic.Repository{Address: emptyRepository(t), Password: "hush"}
	future := time.Now().Add(8 * 24 * time.Hour).Truncate(time.Second)
	_, errFirst := r.Save(t.Context(), "testdata", rowsAt(future))
	second, errSecond := r.Save(t.Context(), "testdata", rowsAt(time.Now()))
	ok(t, errFirst, errSecond)
	if got, err := restic.Find(list(t, r), "rows", time.Time{}); !strings.HasPrefix(got.ID, second.ID) || !second.Ahead.Equal(future) {
		t.Errorf("got %v and %v, want %v, behind %v", got, err, second, future)
	}
}

func TestALockStaysWhileTheClocksDiffer(t *testing.T) {
	needRestic(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	r := restic.Repository{Address: emptyRepository(t), Password: "hush"}
	lock := leaveLock(t, r, "backup", "--stdin")
	asked := 0
	r.ClocksAgree = func(context.Context) bool {
		if _, err := os.Stat(lock); err != nil {
			t.Errorf("the lock has gone while the clocks differed: %v", err)
		}
		asked++
		return asked > 1
	}
	if _, err := r.Thin(ctx, "", time.Now()); err != nil || asked != 2 {
		t.Errorf("got %v after %d questions, want a thinning after 2", err, asked)
	}
}

func TestABackupFailsIfItsFolderHasGoneMeanwhile(t *testing.T) {
	needRestic(t)
	r := restic.Repository{Address: emptyRepository(t), Password: "hush"}
	go func() {
		for locks := []string(nil); locks == nil && t.Context().Err() == nil; time.Sleep(time.Millisecond) {
			locks, _ = filepath.Glob(r.Address + "/locks/*")
		}
		_ = os.Remove(r.Address + "/config") // Save would succeed otherwise
	}()
	if _, err := r.Save(t.Context(), "testdata", rowsAt(time.Now())); !errors.Is(err, restic.ErrUnreachable) {
		t.Errorf("got %v, want ErrUnreachable", err)
	}
}

func TestAStalledConnectionEndsResticAndOnlyThat(t *testing.T) {
	needRestic(t)
	dir := t.TempDir()
	ok(t, os.WriteFile(dir+"/file", []byte(rand.Text()), 0o600))
	r := restic.Repository{Address: t.TempDir(), Password: "hush"}
	ok(t, r.Init(t.Context()))
	silent, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0") // the kernel accepts, and no program reads
	ok(t, err)
	defer silent.Close()
	stalled := restic.Repository{Address: "rest:http://" + silent.Addr().String(), Password: "hush"}.WithSilence(2 * time.Second)
	wantError(t, stalled.Verify(t.Context()), "no data has moved for 2s")
	_, err = r.WithSilence(2*time.Second).Save(t.Context(), dir, restic.SaveOptions{Time: time.Now()})
	ok(t, err)
}
