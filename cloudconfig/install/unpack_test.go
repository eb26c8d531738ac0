//go:build linux

package install

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/host/oschannel/releasetest"
)

// unpack returns the content of a verified image, and the number of chunks that it took.
func unpack(t *testing.T, packed string) (content []byte, chunks int, err error) {
	path := filepath.Join(t.TempDir(), "image")
	if err := os.WriteFile(path, []byte(packed), 0o600); err != nil {
		t.Fatal(err)
	}
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	size, err := readImage(t.Context(), f, true, func(offset int64, data []byte) error {
		content = append(append(content, make([]byte, offset-int64(len(content)))...), data...)
		chunks++
		return nil
	})
	if err == nil && size != int64(len(content)) {
		t.Errorf("got the size %d for %d bytes", size, len(content))
	}
	return content, chunks, err
}

func zstdProgram(t *testing.T, raw []byte, flags string) string {
	return releasetest.Tool(t, string(raw), "zstd", strings.Fields(fmt.Sprintf("-c --stream-size=%d %s", len(raw), flags))...)
}

// Repeated data between runs of zeros makes the encoder copy across the runs that are shorter than its window.
func TestLeavingOutZerosDoesNotChangeTheContent(t *testing.T) {
	t.Parallel()
	for seed, flags := range []string{"-1 -T2", "-1 --single-thread", "-3 --no-check", "-5 --long=21", "-16 --zstd=wlog=20", "-1 --zstd=wlog=12", "-1 --long=27"} {
		source := rand.NewChaCha8([32]byte{byte(seed)})
		random, repeated := rand.New(source), make([]byte, 50_000)
		_, _ = source.Read(repeated)
		var raw []byte
		for range 12 {
			raw = append(raw, repeated[:random.IntN(len(repeated))]...)
			raw = append(raw, bytes.Repeat([]byte{byte(random.IntN(5) / 4)}, random.IntN(1<<(18+random.IntN(6))))...)
		}
		const skippableFrame = "\x50\x2a\x4d\x18\x02\x00\x00\x00ab"
		frame := zstdProgram(t, raw, flags)
		got, _, err := unpack(t, skippableFrame+frame+skippableFrame+zstdProgram(t, nil, flags)+frame)
		if err != nil || !bytes.Equal(got, append(raw, raw...)) {
			t.Errorf("zstd %s: got %d other bytes and %v, want %d", flags, len(got), err, 2*len(raw))
		}
		for _, size := range []int{len(frame) / 2, len(frame) - 1, len(frame) - 4, len(frame) - 7, len(frame) - 8} {
			if _, _, err := unpack(t, frame[:size]); err == nil {
				t.Errorf("zstd %s: got no error for %d of %d bytes", flags, size, len(frame))
			}
		}
	}
}

func TestMostZerosOfAReleaseAreNotDecoded(t *testing.T) {
	t.Parallel()
	raw := append(make([]byte, 64<<20), "end"...)
	got, chunks, err := unpack(t, zstdProgram(t, raw, "-1 -T2"))
	if limit := len(raw) / chunkSize / 10; err != nil || !bytes.Equal(got, raw) || chunks > limit {
		t.Errorf("got %d bytes in %d chunks and %v, want %d in at most %d", len(got), chunks, err, len(raw), limit)
	}
}
