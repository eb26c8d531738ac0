package imagearchive_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/container/imagearchive"
)

func hash(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }

// pack takes names and contents in turn. A content that begins with "-> " makes a link.
func pack(entries ...string) string {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for i := 0; i < len(entries); i += 2 {
		if target, isLink := strings.CutPrefix(entries[i+1], "-> "); isLink {
			_ = w.WriteHeader(&tar.Header{Name: entries[i], Typeflag: tar.TypeSymlink, Linkname: target})
			continue
		}
		_ = w.WriteHeader(&tar.Header{Name: entries[i], Size: int64(len(entries[i+1]))})
		_, _ = w.Write([]byte(entries[i+1]))
	}
	_ = w.Close()
	return out.String()
}

func zip(text string) string {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	_, _ = w.Write([]byte(text))
	_ = w.Close()
	return out.String()
}

func config(system, architecture string) string {
	return fmt.Sprintf(`{"os": %q, "architecture": %q, "rootfs": {"diff_ids": ["sha256:%s", "sha256:%s"]}}`, system, architecture, hash("base"), hash("top"))
}

// saved returns what "podman save" writes. Later entries replace earlier ones.
func saved(more ...string) string {
	amd64 := config("linux", "amd64")
	list := fmt.Sprintf(`[{"Config": "%s.json", "RepoTags": ["app:1"], "Layers": ["%s.tar", "old/layer.tar"]}]`, hash(amd64), hash("base"))
	entries := []string{hash("base") + ".tar", "base", "top.tar", "top", "old/layer.tar", "-> ../top.tar", hash(amd64) + ".json", amd64, "manifest.json", list}
	return pack(append(entries, more...)...)
}

// indexed returns an archive of OCI with two architectures, an attestation, and an architecture without its blobs.
func indexed() string {
	var entries []string
	blob := func(text string) string {
		entries = append(entries, "blobs/sha256/"+hash(text), text)
		return `{"digest": "sha256:` + hash(text) + `"}`
	}
	layers := blob(zip("base")) + "," + blob("top")
	manifests := []string{`{"digest": "sha256:` + hash("missing") + `"}`}
	for _, c := range []string{config("linux", "amd64"), config("linux", "arm64"), config("unknown", "unknown")} {
		manifests = append(manifests, blob(`{"config": `+blob(c)+`, "layers": [`+layers+`]}`))
	}
	index := strings.TrimSuffix(blob(`{"manifests": [`+strings.Join(manifests, ",")+`]}`), "}")
	return pack(append(entries, "index.json", `{"manifests": [`+index+`, "annotations": {"io.containerd.image.name": "app:1"}}]}`)...)
}

func describe(t *testing.T, archive string, present map[string]int64) string {
	dir := t.TempDir()
	images, err := imagearchive.Unpack(strings.NewReader(archive), dir, present)
	if err != nil {
		return err.Error()
	}
	var texts []string
	for _, image := range images {
		if image.ID != hash(config("linux", image.Architecture)) {
			t.Errorf("the image for %s has the ID %s", image.Architecture, image.ID)
		}
		texts = append(texts, fmt.Sprint(image.Names, " ", image.Architecture, " ", image.Size))
	}
	return strings.Join(texts, ", ")
}

func TestOnlyCompleteAndIntactImagesAreUnpacked(t *testing.T) {
	for _, c := range []struct{ name, archive, want string }{
		{"podman", saved(), "[app:1] amd64 7"},
		{"gzip", zip(saved()), "[app:1] amd64 7"},
		{"index", indexed(), "[app:1] amd64 7, [app:1] arm64 7"},
		{"a name that leaves the folder", saved("../../escape", "text"), "[app:1] amd64 7"},
		{"empty", "", "the input has no image"},
		{"text", "hello", "the input is no tar file"},
		{"docker export", pack("bin/sh", "text"), "the input has no image"},
		{"cut", saved()[:514], "unexpected EOF"},
		{"damaged layer", saved("top.tar", "tip"), "layer 2 of image " + hash(config("linux", "amd64"))[:12] + " is damaged"},
		{"damaged configuration", saved(hash(config("linux", "amd64"))+".json", config("linux", "arm64")), "in the archive is damaged"},
		{"a link to itself", saved("old/layer.tar", "-> layer.tar"), "lacks layer 2"},
		{"an index in itself", pack("index.json", `{"manifests": [{"digest": "a:b"}]}`, "blobs/a/b", "-> ../../index.json"), "too large"},
		{"no images", saved("manifest.json", "[]"), "no complete image for Linux"},
	} {
		if got := describe(t, c.archive, nil); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestAThinArchiveNeedsTheOtherLayersOnTheMachine(t *testing.T) {
	var thin strings.Builder
	top := func(w io.Writer) error { _, err := io.WriteString(w, "top"); return err }
	layers := []imagearchive.Layer{{ID: hash("base"), Size: 4}, {ID: hash("top"), Size: 3, Copy: top}}
	if err := imagearchive.Write(&thin, []byte(config("linux", "amd64")), layers); err != nil {
		t.Fatal(err)
	}
	if got, want := describe(t, thin.String(), map[string]int64{hash("base"): 4}), "[] amd64 3"; got != want {
		t.Errorf("with the base: got %q, want %q", got, want)
	}
	if got, want := describe(t, thin.String(), nil), "the archive lacks layer 1"; !strings.Contains(got, want) {
		t.Errorf("without the base: got %q, want %q", got, want)
	}
}

func FuzzUnpack(f *testing.F) {
	f.Add(saved())
	f.Add(indexed())
	f.Fuzz(func(t *testing.T, archive string) {
		dir := t.TempDir()
		images, _ := imagearchive.Unpack(strings.NewReader(archive), dir, nil)
		for _, image := range images {
			if text, err := os.ReadFile(dir + "/" + image.ID); err != nil || hash(string(text)) != image.ID {
				t.Errorf("the folder lacks the configuration of %s: %v", image.ID, err)
			}
		}
	})
}
