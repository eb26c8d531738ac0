package releasetest

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
)

// RootOffset is the offset of the partition ROOT in a [DiskImage].
const RootOffset = 16 << 20

// DiskImage returns a raw image of 25 MiB with the six partitions of a release. The first three hold random data
// between zeros. ROOT has the given files, by path and content.
func DiskImage(t testing.TB, version string, files map[string]string) []byte {
	t.Helper()
	check := (&Key{t: t}).check
	tree, path := t.TempDir(), filepath.Join(t.TempDir(), "disk.img")
	for name, content := range files {
		check(os.MkdirAll(filepath.Dir(tree+name), 0o755))
		check(os.WriteFile(tree+name, []byte(content), 0o644))
	}
	hash, raw := sha256.Sum256([]byte(version)), make([]byte, RootOffset+9<<20)
	random := rand.NewChaCha8(hash)
	for _, offset := range []int{1 << 20, 3<<20 - 100, 4 << 20, 6<<20 + 77} {
		_, _ = random.Read(raw[offset:][:300_000])
	}
	check(os.WriteFile(path, raw, 0o644))
	uuid := func(b []byte) string { return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:16]) }
	const verity, usr = "77FF5F63-E7B6-4633-ACF4-1565B864C0E6", "8484680C-9521-48C6-9C11-B0720656F69E"
	Tool(t, fmt.Sprintf(`label: gpt
start=2048, size=2MiB, type=uefi, name=esp
start=6144, size=1MiB, type=%[1]s, name=strake_%[3]s_verity, uuid=%[4]s
start=8192, size=4MiB, type=%[2]s, name=strake_%[3]s, uuid=%[5]s
start=16384, size=1MiB, type=%[1]s, name=_empty
start=18432, size=7MiB, type=%[2]s, name=_empty
start=32768, size=8MiB, type=4F68BCE3-E8CD-4DB1-96E7-FBCAF984B709, name=ROOT, attrs=GUID:59
`, verity, usr, version, uuid(hash[16:]), uuid(hash[:16])), "sfdisk", "--no-tell-kernel", "--no-reread", path)
	Tool(t, "", "mke2fs", "-q", "-F", "-t", "ext4", "-L", "ROOT", "-d", tree, "-E", fmt.Sprintf("nodiscard,offset=%d", RootOffset), path, "8M")
	raw, err := os.ReadFile(path)
	check(err)
	return raw
}

// Compress returns the content of a file with the suffix .zst.
func Compress(t testing.TB, raw []byte) string {
	t.Helper()
	w, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(512<<10))
	(&Key{t: t}).check(err)
	return string(w.EncodeAll(raw, nil))
}

// Tool runs a program that must succeed, and returns its standard output. It skips the test if the program is missing.
func Tool(t testing.TB, input, name string, args ...string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		if path, err = exec.LookPath("/usr/sbin/" + name); err != nil {
			t.Skip("needs " + name)
		}
	}
	var stderr bytes.Buffer
	cmd := exec.Command(path, args...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s %q: %v\n%s%s", name, args, err, out, &stderr)
	}
	return string(out)
}
