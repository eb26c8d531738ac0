//go:build linux

package filetree_test

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/schedule/internal/data/filetree"
)

func TestATarFileHasAllThatTheTreeHas(t *testing.T) {
	from := t.TempDir()
	shell(t, from, makeAllKinds)
	var ours bytes.Buffer
	if err := errors.Join(unix.Setxattr(from+"/a", "user.tag", []byte("v\x00"), 0), filetree.WriteTar(t.Context(), &ours, from, true)); err != nil {
		t.Fatal(err)
	}
	want := shell(t, from, listAllKinds)
	for name, archive := range map[string]string{
		"ours":           ours.String(),
		"GNU tar, gzip":  shell(t, from, "tar --format=pax --xattrs -cz ."),
		"GNU tar, holes": shell(t, from, "tar --format=pax --xattrs --sparse -c ."),
	} {
		to, value := t.TempDir()+"/copy", make([]byte, 2)
		if hasRoot, err := filetree.ReadTar(t.Context(), strings.NewReader(archive), to, ""); err != nil || !hasRoot {
			t.Fatalf("%s: got %v, %v", name, hasRoot, err)
		}
		if got := shell(t, to, listAllKinds+"; du -m sparse"); got != want+"1\tsparse\n" {
			t.Errorf("%s: got\n%swant\n%sand a hole", name, got, want)
		}
		if _, err := unix.Getxattr(to+"/a", "user.tag", value); string(value) != "v\x00" {
			t.Errorf("%s: got the attribute %q, %v", name, value, err)
		}
	}
	to := t.TempDir()
	if err := untar(to, &ours); err != nil || shell(t, to, listAllKinds) != want {
		t.Errorf("GNU tar: got %v and\n%swant\n%s", err, shell(t, to, listAllKinds), want)
	}
}

func untar(dir string, archive io.Reader) error {
	cmd := exec.Command("tar", "-C", dir, "--numeric-owner", "-xp")
	cmd.Stdin = archive
	return cmd.Run()
}

func TestAFailedExportIsNoValidTarFile(t *testing.T) {
	from := t.TempDir()
	shell(t, from, "echo content >abcd")
	busy := busyWriter{path: from + "/abcd"}
	if err := filetree.WriteTar(t.Context(), &busy, from, true); !errors.Is(err, filetree.ErrChanged) {
		t.Fatalf("got %v, want ErrChanged", err)
	}
	_, err := filetree.ReadTar(t.Context(), bytes.NewReader(busy.Bytes()), t.TempDir()+"/copy", "")
	if theirs := untar(t.TempDir(), &busy.Buffer); err == nil || theirs == nil {
		t.Errorf("got %v from ReadTar and %v from GNU tar, want two errors", err, theirs)
	}
}

// archiveOf returns a tar file in which each regular file has 600 bytes.
func archiveOf(t testing.TB, entries ...tar.Header) []byte {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, h := range entries {
		if h.Mode, h.Uid, h.Gid = 0o700, os.Geteuid(), os.Getegid(); h.Typeflag == tar.TypeReg {
			h.Size = 600
		}
		err := w.WriteHeader(&h)
		if _, writeErr := w.Write(bytes.Repeat([]byte("x"), int(h.Size))); errors.Join(err, writeErr) != nil {
			t.Fatal(err, writeErr)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func regular(name string) tar.Header { return tar.Header{Name: name, Typeflag: tar.TypeReg} }

// badArchives returns files that must fail beside the file "outside".
func badArchives(t testing.TB) map[string][]byte {
	link := func(kind byte, to string) tar.Header { return tar.Header{Name: "link", Typeflag: kind, Linkname: to} }
	good := archiveOf(t, regular("a"), regular("b"))
	return map[string][]byte{
		"empty":                 nil,
		"text":                  bytes.Repeat([]byte("text\n"), 500),
		"cut in a file":         good[:800],
		"cut between two files": good[:1536],
		"no end mark":           good[:len(good)-1024],
		"cut gzip":              []byte("\x1f\x8b\x08"),
		"parent":                archiveOf(t, regular("../outside")),
		"absolute":              archiveOf(t, regular("/outside")),
		"twice":                 archiveOf(t, regular("a"), regular("a")),
		"through a link":        archiveOf(t, link(tar.TypeSymlink, ".."), regular("link/outside")),
		"onto a link":           archiveOf(t, link(tar.TypeSymlink, "../outside"), regular("link")),
		"folder on a link":      archiveOf(t, link(tar.TypeSymlink, ".."), tar.Header{Name: "link/", Typeflag: tar.TypeDir}),
		"hard link":             archiveOf(t, link(tar.TypeLink, "../outside")),
		"hard link via a link":  archiveOf(t, link(tar.TypeSymlink, ".."), tar.Header{Name: "b", Typeflag: tar.TypeLink, Linkname: "link/outside"}),
	}
}

// readBeside calls ReadTar, and checks that it leaves the folder above the tree alone.
func readBeside(t *testing.T, archive []byte) error {
	dir := t.TempDir()
	outside, root := filepath.Join(dir, "outside"), filepath.Join(dir, "copy")
	var before, after unix.Stat_t
	if err := errors.Join(os.WriteFile(outside, nil, 0o600), unix.Stat(outside, &before)); err != nil {
		t.Fatal(err)
	}
	defer exec.Command("chmod", "-R", "u+rwx", root).Run() //nolint:errcheck // lets the test remove the tree
	_, result := filetree.ReadTar(t.Context(), bytes.NewReader(archive), root, "")
	entries, err := os.ReadDir(dir)
	if err := errors.Join(err, unix.Stat(outside, &after)); err != nil || before != after || len(entries) > 2 {
		t.Errorf("the folder above has changed: %v, %v", entries, err)
	}
	return result
}

func TestABadTarFileIsAnErrorAndStaysInItsTree(t *testing.T) {
	for name, archive := range badArchives(t) {
		if err := readBeside(t, archive); err == nil {
			t.Errorf("%s: got no error", name)
		}
	}
}

func TestANameWithEndlessFoldersIsRefusedAtOnce(t *testing.T) {
	root := t.TempDir() + "/copy"
	archive := archiveOf(t, regular(strings.Repeat("a/", 100_000)+"file"))
	_, err := filetree.ReadTar(t.Context(), bytes.NewReader(archive), root, "")
	if err == nil || !strings.Contains(err.Error(), "a name of over 4096 bytes") || len(err.Error()) > 200 {
		t.Errorf("got %.300v, want a short error about the length", err)
	}
	if made, _ := os.ReadDir(root); len(made) > 0 {
		t.Errorf("got the folders %v, want none", made)
	}
}

func FuzzReadTar(f *testing.F) {
	for _, archive := range badArchives(f) {
		f.Add(archive)
	}
	f.Add(archiveOf(f, regular("a/b/c")))
	f.Fuzz(func(t *testing.T, archive []byte) { _ = readBeside(t, archive) })
}

func TestFoldersWithoutAnEntryAreLikeTheFormerOne(t *testing.T) {
	like, to := t.TempDir(), t.TempDir()+"/copy"
	shell(t, like, "chmod 710 .")
	hasRoot, err := filetree.ReadTar(t.Context(), bytes.NewReader(archiveOf(t, regular("a/b"))), to, like)
	if got := shell(t, to, "stat -c %a . a"); err != nil || hasRoot || got != "710\n710\n" {
		t.Errorf("got %v, %v and the modes %q", hasRoot, err, got)
	}
}

func TestAnExportToABrokenOutputClosesTheFilesThatItHasOpenedAhead(t *testing.T) {
	from := t.TempDir()
	shell(t, from, "for i in $(seq 300); do echo content >$i; done")
	r, w := io.Pipe()
	go func() {
		_, _ = io.CopyN(io.Discard, r, 20<<10) // the export reports an error
		r.Close()
	}()
	if err := filetree.WriteSnapshot(t.Context(), w, from, ""); !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("got %v, want the error of the output", err)
	}
	links, _ := filepath.Glob("/proc/self/fd/*") // the pattern is valid
	for _, link := range links {
		if target, _ := os.Readlink(link); strings.HasPrefix(target, from) {
			t.Errorf("%s is still open", target)
		}
	}
}
