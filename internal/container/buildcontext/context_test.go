package buildcontext_test

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/strakeproject/strake/internal/container/buildcontext"
)

func open(t *testing.T, dir fs.FS, ignore string) buildcontext.Context {
	t.Helper()
	patterns, err := buildcontext.ParseIgnore([]byte(ignore))
	if err != nil {
		t.Fatal(err)
	}
	return buildcontext.Context{Dir: dir, Ignore: patterns}
}

func pack(t *testing.T, c buildcontext.Context) (buildcontext.Summary, *bytes.Buffer) {
	t.Helper()
	var archive bytes.Buffer
	summary, err := c.Scan(t.Context())
	if err = errors.Join(err, c.WriteTar(t.Context(), &archive, summary)); err != nil {
		t.Fatal(err)
	}
	return summary, &archive
}

func anySize(int64) error { return nil }

func TestIgnoredFilesFollowDockersRules(t *testing.T) {
	dir := fstest.MapFS{}
	for name := range strings.FieldsSeq("a.pem README.md src/b.pem src/main.go lib/big/x lib/keep/y") {
		dir[name] = &fstest.MapFile{}
	}
	for ignore, want := range map[string]string{
		"":                               "README.md a.pem lib lib/big lib/big/x lib/keep lib/keep/y src src/b.pem src/main.go",
		"*.pem\nlib":                     "README.md src src/b.pem src/main.go",
		"\uFEFF**/*.pem\r\n /lib/ \r\n":  "README.md src src/main.go",
		"# src\n./lib\n!lib/keep\n*.*\n": "lib lib/keep lib/keep/y src src/b.pem src/main.go",
		"*\n!**/*.go":                    "src src/main.go",
		"*\n!src\nsrc/?.pem":             "src src/main.go",
		"!README.md\n*":                  "",
	} {
		c := open(t, dir, ignore)
		_, archive := pack(t, c)
		var got []string
		for files := tar.NewReader(archive); ; {
			h, err := files.Next()
			if err != nil {
				break
			}
			got = append(got, h.Name)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%q leaves %v, want %s", ignore, got, want)
		}
		for name := range dir {
			if c.Ignore.Excludes(name, false) == strings.Contains(" "+want+" ", " "+name+" ") {
				t.Errorf("%q: Excludes(%s) disagrees with the archive", ignore, name)
			}
		}
	}
}

func TestAnIgnoreFileThatWouldMatchNothingIsRefused(t *testing.T) {
	for text, want := range map[string]string{
		"\xff\xfe*\x00.\x00p\x00": "UTF-16",
		"*.pem\r.env\r":           "carriage return",
		"a\n\n[z\n":               `line 3: "[z" is not a valid pattern`,
		"# \xfc\nschl\xfcssel\n":  "line 2",
		"a\n!\n":                  "line 2",
	} {
		if _, err := buildcontext.ParseIgnore([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q gives the error %v, want %q", text, err, want)
		}
	}
}

func TestOnlyWhatABuildSeesChangesTheSum(t *testing.T) {
	base := fstest.MapFS{
		"run.sh":               {Data: []byte("a"), Mode: 0o755},
		"link":                 {Data: []byte("run.sh"), Mode: fs.ModeSymlink},
		".git/HEAD":            {Data: []byte("ref: refs/heads/main\n")},
		".git/refs/heads/main": {Data: []byte("1111\n")},
	}
	before, _ := pack(t, open(t, base, "*.log"))
	for _, c := range []struct {
		name    string
		file    fstest.MapFile
		differs bool
	}{
		{"run.sh", fstest.MapFile{Data: []byte("a"), Mode: 0o755, ModTime: time.Now()}, false},
		{"new.log", fstest.MapFile{}, false},
		{".git/index", fstest.MapFile{Data: []byte("times")}, false},
		{".git/refs/heads/main", fstest.MapFile{Data: []byte("2222\n")}, true},
		{"run.sh", fstest.MapFile{Data: []byte("b"), Mode: 0o755}, true},
		{"run.sh", fstest.MapFile{Data: []byte("a"), Mode: 0o644}, true},
		{"link", fstest.MapFile{Data: []byte("/etc/passwd"), Mode: fs.ModeSymlink}, true},
		{"empty", fstest.MapFile{Mode: fs.ModeDir}, true},
	} {
		dir := maps.Clone(base)
		dir[c.name] = &c.file
		after, _ := pack(t, open(t, dir, "*.log"))
		if differs := after.Sum != before.Sum; differs != c.differs {
			t.Errorf("with %s as %+v, the sum differs: %t", c.name, c.file, differs)
		}
		err := open(t, dir, "*.log").WriteTar(t.Context(), io.Discard, before)
		if errors.Is(err, buildcontext.ErrChanged) != c.differs {
			t.Errorf("with %s changed after the scan, got the error %v", c.name, err)
		}
	}
}

func TestAContextHasALimit(t *testing.T) {
	dir := t.TempDir()
	video := filepath.Join(dir, "media", "video")
	if err := errors.Join(os.Mkdir(filepath.Dir(video), 0o755), os.WriteFile(video, nil, 0o644), os.Truncate(video, 5<<30)); err != nil {
		t.Skip(err)
	}
	const want = "the files have 5120 MiB, and the limit is 4096 MiB: add the largest to .dockerignore, such as media with 5120 MiB"
	if _, err := open(t, os.DirFS(dir), "").Scan(t.Context()); err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
	if _, err := open(t, os.DirFS(dir), "media").Scan(t.Context()); err != nil {
		t.Errorf("with the folder ignored: %v", err)
	}
	var header bytes.Buffer
	_ = tar.NewWriter(&header).WriteHeader(&tar.Header{Name: "video", Size: 5 << 30})
	if err := buildcontext.Extract(t.Context(), &header, t.TempDir(), anySize); err == nil || !strings.Contains(err.Error(), "4096 MiB") {
		t.Errorf("the machine gives the error %v", err)
	}
}

func TestAContextArrivesAsItIs(t *testing.T) {
	dir := fstest.MapFS{
		"bin":        {Mode: fs.ModeDir | 0o750},
		"bin/run.sh": {Data: []byte("echo"), Mode: fs.ModeSetgid | 0o775},
		"a b\n.txt":  {Data: []byte("text"), Mode: 0o600},
		"etc":        {Data: []byte("/etc"), Mode: fs.ModeSymlink},
	}
	sent, archive := pack(t, open(t, dir, ""))
	cut := bytes.Clone(archive.Bytes()[:514])
	target := t.TempDir()
	if err := buildcontext.Extract(t.Context(), archive, target, anySize); err != nil {
		t.Fatal(err)
	}
	if got, _ := pack(t, open(t, os.DirFS(target), "")); got != sent {
		t.Errorf("got %+v, want %+v", got, sent)
	}
	if err := buildcontext.Extract(t.Context(), bytes.NewReader(cut), t.TempDir(), anySize); err == nil {
		t.Error("a cut archive gives no error")
	}
}

func FuzzExtractStaysInItsFolder(f *testing.F) {
	f.Add("link", "..", "link/file")
	f.Add("link", "x", "../file")
	f.Add("link", "../file", "link")
	f.Fuzz(func(t *testing.T, link, target, file string) {
		var archive bytes.Buffer
		w := tar.NewWriter(&archive)
		_ = w.WriteHeader(&tar.Header{Typeflag: tar.TypeSymlink, Name: link, Linkname: strings.TrimLeft(target, "/")})
		_ = w.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: strings.TrimLeft(file, "/")})
		_ = w.Close()
		parent := t.TempDir()
		if err := os.Mkdir(parent+"/context", 0o755); err != nil {
			t.Fatal(err)
		}
		_ = buildcontext.Extract(t.Context(), &archive, parent+"/context", anySize)
		if entries, _ := os.ReadDir(parent); len(entries) != 1 {
			t.Errorf("beside the folder there is %v", entries)
		}
	})
}

func TestAStepDependsOnItsDocumentsAndMounts(t *testing.T) {
	const dockerfile = `FROM a AS tools
RUN --mount=type=cache,target=/c --mount=from=acme/uv,target=/uv make
run --mount=type=bind,source=go.mod,target=go.mod \
  # a comment
  --mount=src=./lib,target=lib go mod download
RUN cat <<-"END" >/a
RUN --mount=target=. is only text
	END
RUN --mount=target=. go build
`
	keys := func(text, changed string) []string {
		dir := fstest.MapFS{"go.mod": {}, "lib/a": {}, "main.go": {}}
		dir[changed] = &fstest.MapFile{Data: []byte("new")}
		marked, err := buildcontext.AddCacheKeys(t.Context(), []byte(text), dir)
		if err != nil || cacheKey.ReplaceAllString(string(marked), "") != text {
			t.Fatalf("got the error %v, and\n%s", err, marked)
		}
		return cacheKey.FindAllString(string(marked), -1)
	}
	before := keys(dockerfile, "other")
	for _, c := range []struct{ text, changed, want string }{
		{dockerfile, "other", "[false false false]"},
		{dockerfile, "main.go", "[false false true]"},
		{dockerfile, "lib/a", "[true false true]"},
		{strings.Replace(dockerfile, "only", "just", 1), "other", "[false true false]"},
		{strings.ReplaceAll(dockerfile, "\n", "\r\n"), "other", "[false true false]"},
	} {
		var differs []bool
		for i, key := range keys(c.text, c.changed) {
			differs = append(differs, i >= len(before) || key != before[i])
		}
		if fmt.Sprint(differs) != c.want {
			t.Errorf("with a change of %s, the keys differ in %v, want %s, for\n%s", c.changed, differs, c.want, c.text)
		}
	}
}

var cacheKey = regexp.MustCompile(`ARG cache_key_[0-9a-f]{16}=1\n`)

func FuzzCacheKeysOnlyAddLines(f *testing.F) {
	f.Add("RUN <<A <<B\na\nA\nB\nRUN --mount=from=\xff,src=../x \\\n")
	f.Fuzz(func(t *testing.T, text string) {
		marked, err := buildcontext.AddCacheKeys(t.Context(), []byte(text), fstest.MapFS{"a": {}})
		if err != nil || cacheKey.ReplaceAllString(string(marked), "") != cacheKey.ReplaceAllString(text, "") {
			t.Errorf("%q gives %q and the error %v", text, marked, err)
		}
	})
}

func TestANameWithEndlessFoldersIsRefusedAtOnce(t *testing.T) {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	if err := errors.Join(w.WriteHeader(&tar.Header{Name: strings.Repeat("a/", 100_000) + "file"}), w.Close()); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	err := buildcontext.Extract(t.Context(), &archive, dir, func(int64) error { return nil })
	if made, _ := os.ReadDir(dir); err == nil || !strings.Contains(err.Error(), "a name of over 4096 bytes") || len(made) > 0 {
		t.Errorf("got %.300v and the folders %v, want an error about the length, and none", err, made)
	}
}
