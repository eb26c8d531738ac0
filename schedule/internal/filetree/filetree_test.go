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

	"github.com/strakeproject/strake/schedule/internal/filetree"
)

func shell(t *testing.T, dir, script string) string {
	t.Helper()
	out, err := exec.Command("sh", "-ec", "cd "+dir+"; "+script).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return string(out)
}

func TestACopyHasAllThatTheOriginalHas(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()+"/copy"
	shell(t, from, `mkdir -p a/empty; seq 100000 >a/rows; ln a/rows hard; ln -s /nowhere soft; mkfifo pipe; touch "$(printf 'x\377\ny')"
		truncate -s 9000001 sparse; echo middle >>sparse; truncate -s 20M sparse
		[ $(id -u) != 0 ] || chown -hR 70:71 .; chmod 6751 hard; chmod 1770 a; touch -hd '2001-02-03 04:05:06.789' a soft`)
	var stream bytes.Buffer
	err := errors.Join(unix.Setxattr(from+"/a", "user.tag", []byte("v\x00"), 0),
		filetree.Send(t.Context(), &stream, from), filetree.Receive(t.Context(), &stream, to, func(int64) {}))
	if err != nil {
		t.Fatal(err)
	}
	const list = `find . -printf '%p %M %U:%G %n %T@ %l\n' | sort; cksum hard sparse; du -m sparse`
	if got, want := shell(t, to, list), shell(t, from, list); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
	value := make([]byte, 2)
	if _, err := unix.Getxattr(to+"/a", "user.tag", value); string(value) != "v\x00" {
		t.Errorf("attribute: got %q, %v", value, err)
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
