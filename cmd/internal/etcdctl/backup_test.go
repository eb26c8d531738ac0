package etcdctl

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/strakeproject/strake/cmd/internal/proctest"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
)

// etcdctl runs the program and returns its stderr.
func etcdctl(t *testing.T, args ...string) (stderr string, err error) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "etcdctl", args...)
	var b bytes.Buffer
	cmd.Stderr = &b
	err = cmd.Run()
	return b.String(), err
}

// started is a running server with a client.
type started struct {
	*client.Client
	proc *proctest.Process
	id   string
	peer string
}

func startOn(t *testing.T, dir, name, peer string) *started {
	t.Helper()
	url := freeURL(t)
	s := &started{peer: peer}
	s.proc = startServer(t, ourServer, dir, url, peer, "--name", name, "--initial-cluster", name+"="+peer)
	var err error
	if s.Client, err = client.New(client.Config{Endpoints: []string{url}}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	s.id = waitReady(t, s.Client)
	return s
}

func (s *started) stop(t *testing.T) { t.Helper(); s.proc.Stop(t, os.Interrupt) }

// count returns the number of keys /n/0, /n/1 and so on. The test fails if one is missing in
// between.
func (s *started) count(t *testing.T) int {
	t.Helper()
	ev, err := s.Get(t.Context(), "/n", kv.GetOptions{Quorum: true})
	if err != nil {
		t.Fatal(err)
	}
	exists := make(map[string]bool)
	for _, n := range ev.Node.Nodes {
		exists[n.Key] = true
	}
	for i := range ev.Node.Nodes {
		if !exists[fmt.Sprint("/n/", i)] {
			t.Errorf("of %d keys, /n/%d is missing", len(ev.Node.Nodes), i)
		}
	}
	return len(ev.Node.Nodes)
}

func TestABackupOfABusyMemberContainsAllAcknowledgedWrites(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	data, backup := filepath.Join(dir, "data"), filepath.Join(dir, "backup")
	s := startOn(t, data, "default", freeURL(t))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	wrote := make(chan int, 1) // number of acknowledged writes
	done := make(chan error, 1)
	go func() {
		for i := 0; ; i++ {
			if _, err := s.Set(ctx, fmt.Sprint("/n/", i), "v", kv.SetOptions{}); err != nil {
				done <- err
				return
			}
			select {
			case <-wrote:
			default:
			}
			wrote <- i + 1
		}
	}()
	for i := range 2 {
		var acknowledged int
		for acknowledged < 50*(i+1) {
			acknowledged = <-wrote
		}
		to := fmt.Sprint(backup, i)
		if stderr, err := etcdctl(t, "backup", "--data-dir", data, "--backup-dir", to); err != nil {
			t.Fatalf("backup: %v, %s", err, stderr)
		}
		copied := startOn(t, to, "default", freeURL(t))
		if got := copied.count(t); got < acknowledged {
			t.Errorf("the copy has %d keys of %d that were acknowledged", got, acknowledged)
		}
		if copied.id == s.id {
			t.Errorf("the copy has the member ID of the source, %s", s.id)
		}
		copied.stop(t)
	}
	cancel()
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

func TestABackupFileIsRestoredUnderAnotherName(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	data, file, restored := filepath.Join(dir, "data"), filepath.Join(dir, "file"), filepath.Join(dir, "restored")
	s := startOn(t, data, "default", freeURL(t))
	for i := range 10 {
		if _, err := s.Set(t.Context(), fmt.Sprint("/n/", i), "v", kv.SetOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.PutUser(t.Context(), "root", "pw"); err != nil {
		t.Fatal(err)
	}
	s.stop(t)

	if stderr, err := etcdctl(t, "backup", "--data-dir", data, "--backup-file", file); err != nil {
		t.Fatalf("backup: %v, %s", err, stderr)
	}
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("got %v and %v, want a backup that only its owner reads", info, err)
	}
	peer := freeURL(t)
	args := []string{"--data-dir", restored, "--name", "n1", "--initial-advertise-peer-urls", peer}
	if stderr, err := etcdctl(t, append([]string{"restore", "--backup-file", file}, args...)...); err != nil {
		t.Fatalf("restore: %v, %s", err, stderr)
	}
	r := startOn(t, restored, "n1", peer)
	members, err := r.Members(t.Context())
	if err != nil || len(members) != 1 || members[0].Name != "n1" || !slices.Equal(members[0].PeerURLs, []string{peer}) {
		t.Errorf("members %+v, %v; want n1 at %s alone", members, err, peer)
	}
	if got := r.count(t); got != 10 {
		t.Errorf("the restored member has %d keys, want 10", got)
	}
	if users, err := r.Users(t.Context()); err != nil || !slices.Equal(users, []string{"root"}) {
		t.Errorf("users %q, %v; want root", users, err)
	}
	if files, err := filepath.Glob(filepath.Join(dir, ".etcdctl-backup-*")); err != nil || len(files) > 0 {
		t.Errorf("left behind: %q, %v", files, err)
	}
	r.stop(t)

	// restore also accepts a data directory.
	again := filepath.Join(dir, "again")
	if stderr, err := etcdctl(t, "restore", "--backup-dir", data, "--data-dir", again, "--name", "n2"); err != nil {
		t.Fatalf("restore: %v, %s", err, stderr)
	}
	if got := startOn(t, again, "n2", freeURL(t)).count(t); got != 10 {
		t.Errorf("the member restored from a directory has %d keys, want 10", got)
	}
	refuseBadBackups(t, data, file)
}

// refuseBadBackups checks that backup and restore reject invalid arguments and files. Each
// command must print one line with the reason and create no data directory.
func refuseBadBackups(t *testing.T, data, file string) {
	dir := t.TempDir()
	good, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	write := func(name string, b []byte) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	// Damage the first byte of a table. Much of a small archive is padding, which a restore does not read.
	rest := bytes.NewReader(good)
	for files, name := tar.NewReader(rest), ""; !strings.HasSuffix(name, ".sst"); {
		header, err := files.Next()
		if err != nil {
			t.Fatalf("found no table in the backup: %v", err)
		}
		name = header.Name
	}
	flipped := bytes.Clone(good)
	flipped[len(good)-rest.Len()] ^= 1
	for _, c := range []struct {
		args []string
		want string
	}{
		{[]string{"backup", "--backup-dir", "T"}, "--data-dir"},
		{[]string{"backup", "--data-dir", data}, "--backup-dir"},
		{[]string{"backup", "--data-dir", data, "--backup-dir", "T", "--backup-file", "F"}, "either"},
		{[]string{"backup", "--data-dir", data, "--backup-dir", "T", "--wal-dir", "W"}, "--wal-dir"},
		{[]string{"backup", "--data-dir", dir, "--backup-dir", "T"}, dir + " holds no member"},
		{[]string{"backup", "--data-dir", data, "--backup-dir", data}, "exists already"},
		{[]string{"restore", "--data-dir", "T"}, "--backup-dir"},
		{[]string{"restore", "--backup-file", file}, "--data-dir"},
		{[]string{"restore", "--backup-file", file, "--data-dir", data}, "exists already"},
		{[]string{"restore", "--backup-file", filepath.Join(dir, "none"), "--data-dir", "T"}, "no such file"},
		{[]string{"restore", "--backup-file", file, "--data-dir", "T", "--initial-advertise-peer-urls", "x"}, "URL"},
		{[]string{"restore", "--backup-file", write("cut", good[:len(good)/2]), "--data-dir", "T"}, "cut"},
		{[]string{"restore", "--backup-file", write("flipped", flipped), "--data-dir", "T"}, "flipped: "},
		{[]string{"restore", "--backup-file", write("garbage", []byte("hello")), "--data-dir", "T"}, "not a backup"},
	} {
		target := filepath.Join(dir, "target")
		for i := range c.args {
			if c.args[i] == "T" {
				c.args[i] = target
			}
		}
		stderr, err := etcdctl(t, c.args...)
		exit, ok := errors.AsType[*exec.ExitError](err)
		if !ok || exit.ExitCode() != exitUsage || !strings.Contains(stderr, c.want) || strings.Count(stderr, "\n") != 1 {
			t.Errorf("etcdctl %q: %v, %s; want status 1 and one line with %q", c.args, err, stderr, c.want)
		}
		if _, err := os.Stat(filepath.Join(target, "member")); err == nil {
			t.Errorf("etcdctl %q left a member behind", c.args)
		}
	}
}

func TestADamagedMemberGivesNoBackupButCanBeSalvaged(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	data, file, salvaged := filepath.Join(dir, "data"), filepath.Join(dir, "file"), filepath.Join(dir, "salvaged")
	s := startOn(t, data, "default", freeURL(t))
	for i := range 10 {
		if _, err := s.Set(t.Context(), fmt.Sprint("/n/", i), "v", kv.SetOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	s.stop(t)
	tables, _ := filepath.Glob(filepath.Join(data, "member", "state", "*.sst"))
	for _, table := range tables {
		content, err := os.ReadFile(table)
		if err != nil {
			t.Fatal(err)
		}
		content[10] ^= 1
		if err := os.WriteFile(table, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	stderr, err := etcdctl(t, "backup", "--data-dir", data, "--backup-file", file)
	if _, missing := os.Stat(file); err == nil || missing == nil || !strings.Contains(stderr, "corrupt") {
		t.Errorf("backup: got %v, %s; want an error and no file", err, stderr)
	}
	stderr, err = etcdctl(t, "restore", "--salvage", "--backup-dir", data, "--data-dir", salvaged)
	if err != nil || !strings.Contains(stderr, "no key is lost") {
		t.Fatalf("salvage: %v, %s", err, stderr)
	}
	if got := startOn(t, salvaged, "default", freeURL(t)).count(t); got != 10 {
		t.Errorf("the salvaged member has %d keys, want 10", got)
	}
}
