//go:build linux

package filetree_test

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/schedule/internal/data/filetree"
)

func shell(t *testing.T, dir, script string) string {
	t.Helper()
	out, err := exec.Command("sh", "-ec", "cd "+dir+"; "+script).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return string(out)
}

const (
	makeAllKinds = `mkdir -p a/empty; seq 100000 >a/rows; ln a/rows hard; ln -s /nowhere soft; mkfifo pipe; touch "$(printf 'x\377\ny')"
		truncate -s 9000001 sparse; echo middle >>sparse; truncate -s 20M sparse
		[ $(id -u) != 0 ] || chown -hR 70:71 .; chmod 6751 hard; chmod 1770 a; touch -hd '2001-02-03 04:05:06.789' a soft`
	listAllKinds = `find . -printf '%p %M %U:%G %n %T@ %l\n' | sort; cksum hard sparse`
)

func TestACopyHasAllThatTheOriginalHas(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()+"/copy"
	shell(t, from, makeAllKinds)
	var stream bytes.Buffer
	err := errors.Join(unix.Setxattr(from+"/a", "user.tag", []byte("v\x00"), 0),
		filetree.Send(t.Context(), &stream, from), filetree.Receive(t.Context(), &stream, to, func(int64) {}))
	if err != nil {
		t.Fatal(err)
	}
	const list = listAllKinds + "; du -m sparse"
	if got, want := shell(t, to, list), shell(t, from, list); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
	value := make([]byte, 2)
	if _, err := unix.Getxattr(to+"/a", "user.tag", value); string(value) != "v\x00" {
		t.Errorf("attribute: got %q, %v", value, err)
	}
}

func TestAttributesOfOnePlaceStayBehind(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()+"/copy"
	bound := []string{"user.strake.epoch", "trusted.strake.epoch", "trusted.SGI_OTHER", "security.evm"}
	for _, name := range bound[1:] {
		_ = unix.Setxattr(from, name, []byte{3, 2}, 0) // needs root
	}
	var stream bytes.Buffer
	err := errors.Join(unix.Setxattr(from, bound[0], []byte("v"), 0), unix.Setxattr(from, "user.strakes", []byte("v"), 0),
		filetree.Send(t.Context(), &stream, from), filetree.Receive(t.Context(), &stream, to, func(int64) {}))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range append(bound, "user.strakes") {
		if _, err := unix.Getxattr(to, name, nil); (err == nil) != (name == "user.strakes") {
			t.Errorf("%s of the copy: got %v, want only user.strakes", name, err)
		}
	}
}

func TestSmallFilesAndFoldersTakeWholeBlocks(t *testing.T) {
	dir := t.TempDir()
	shell(t, dir, "mkdir a; for i in $(seq 100); do head -c 300 /dev/urandom >a/$i; done; ln a/1 hard; truncate -s 1G hole")
	u, err := filetree.Measure(t.Context(), dir)
	if err != nil || u.Inodes != 103 {
		t.Fatalf("got %+v, %v, want 103 inodes", u, err)
	}
	for reported, block := range map[int]int64{1024: 1024, 4096: 4096, 65536: 65536, 1 << 20: 4096} {
		if got, want := u.Space(reported), 102*block+104*256; got != want {
			t.Errorf("with blocks of %d bytes: got %d, want %d", reported, got, want)
		}
	}
}

// busyWriter changes a file whenever it gets data.
type busyWriter struct {
	bytes.Buffer
	path string
}

func (w *busyWriter) Write(p []byte) (int, error) {
	w.Buffer.Write(p)
	return len(p), os.WriteFile(w.path, []byte("new"), 0o600)
}

func TestABadTransferIsAnError(t *testing.T) {
	from := t.TempDir()
	shell(t, from, "echo content >abcd")
	var good bytes.Buffer
	busy := busyWriter{path: from + "/abcd"}
	if err := filetree.Send(t.Context(), &good, from); err != nil || filetree.Send(t.Context(), &busy, from) == nil {
		t.Fatalf("got %v, and want an error only for the tree that changes", err)
	}
	for want, stream := range map[string]string{
		"interrupted":         good.String()[:good.Len()-1],
		"verification failed": strings.Replace(good.String(), "content", "Content", 1),
		"outside of the tree": strings.Replace(good.String(), "abcd", "../d", 1),
		"has changed":         busy.String(),
	} {
		if err := filetree.Receive(t.Context(), strings.NewReader(stream), t.TempDir()+"/copy", func(int64) {}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestASizeHasNoHolesAndEachFileOnce(t *testing.T) {
	dir := t.TempDir()
	shell(t, dir, "mkdir a; head -c 100000 /dev/urandom >a/rows; ln a/rows hard; ln -s a/rows soft; truncate -s 1G sparse; sync a/rows")
	if size, err := filetree.Size(t.Context(), dir); size != 100000 || err != nil {
		t.Errorf("got %d, %v", size, err)
	}
	if _, err := filetree.Size(t.Context(), dir+"/missing"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v for a missing folder", err)
	}
}
