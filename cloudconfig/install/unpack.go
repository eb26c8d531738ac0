//go:build linux

package install

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"math"
	"os"

	"github.com/klauspost/compress/zstd"
	"golang.org/x/sys/unix"
)

// chunkSize is the size of a read from a raw image, and of the largest block of zstd.
const chunkSize = 128 << 10

var (
	errTruncated = errors.New("it is truncated")
	errEnough    = errors.New("the reader needs no more")
)

// unpacker reads an image from its start, and leaves out the zeros, which are nine tenths of a release.
type unpacker struct {
	// use receives each chunk that is not all zeros. After zeros, it receives their end and no data.
	// It returns errEnough to end the read without an error.
	use func(offset int64, data []byte) error

	ctx    context.Context
	offset int64 // of the next chunk
	chunks int   // calls of Write
	zeros  int64 // bytes at the end of these chunks that are known to be zeros
}

// readRaw passes the content of a sparse file to use, and returns its size.
func readRaw(ctx context.Context, f *os.File, use func(offset int64, data []byte) error) (int64, error) {
	u, buf := &unpacker{ctx: ctx, use: use}, make([]byte, chunkSize)
	for {
		next, err := f.Seek(u.offset, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) { // only a hole follows
			next, err = f.Seek(0, io.SeekEnd)
		}
		if err != nil {
			return 0, err
		}
		// Holes can differ between two reads of one file. The chunks must not.
		u.offset = max(u.offset, next-next%chunkSize)
		n, readErr := f.ReadAt(buf, u.offset)
		if _, err := u.Write(buf[:n]); err != nil || readErr == io.EOF {
			return u.result(err)
		}
		if readErr != nil {
			return 0, readErr
		}
	}
}

// readImage is like readRaw, and also unpacks zstd. It skips the checksum of zstd for a verified file.
func readImage(ctx context.Context, f *os.File, verified bool, use func(offset int64, data []byte) error) (int64, error) {
	packed := bufio.NewReaderSize(io.NewSectionReader(f, 0, math.MaxInt64), chunkSize)
	if _, err := peekHeader(packed); err != nil { // readRaw repeats an error of the disk
		return readRaw(ctx, f, use)
	}
	u, input := &unpacker{ctx: ctx, use: use}, io.Reader(packed)
	if verified {
		input = &zeroFilter{packed: packed, out: u}
	}
	z, err := zstd.NewReader(input, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(false), zstd.IgnoreChecksum(verified))
	if err != nil {
		return 0, err
	}
	defer z.Close()
	if _, err = z.WriteTo(u); err == nil {
		err = use(u.offset, nil)
	}
	return u.result(err)
}

func (u *unpacker) Write(chunk []byte) (int, error) {
	if err := context.Cause(u.ctx); err != nil {
		return 0, err
	}
	size := int64(len(chunk))
	u.offset += size
	u.chunks++
	if isZero(chunk) {
		u.zeros += size
		return len(chunk), u.use(u.offset, nil)
	}
	u.zeros = 0
	return len(chunk), u.use(u.offset-size, chunk)
}

func (u *unpacker) result(err error) (int64, error) {
	switch {
	case errors.Is(err, errEnough):
		err = nil
	case errors.Is(err, io.ErrUnexpectedEOF):
		err = errTruncated
	}
	return u.offset, err
}

// zeroFilter removes blocks of zeros from a stream of zstd (RFC 8878), and advances the output in their place.
// The decoder fills such a block byte by byte, which takes minutes for a release on a slow machine.
//
// A run-length block changes nothing in the decoder but its window: the latest output, which later blocks can
// copy. If the window has only zeros, a block of zeros does not even change that, and can be left out.
// The size and the checksum of the frame no longer fit then. The filter removes the first, and the decoder must
// ignore the second.
type zeroFilter struct {
	packed *bufio.Reader
	out    *unpacker // receives the output of the decoder

	header  []byte // goes to the decoder first
	pass    int64  // bytes of packed that go to the decoder next
	inFrame bool
	frame   zstd.Header
	blocks  int // the blocks with content that the decoder has got
}

func (f *zeroFilter) Read(p []byte) (n int, err error) {
	for len(f.header) == 0 && f.pass == 0 {
		if f.inFrame {
			err = f.nextBlock()
		} else {
			err = f.nextFrame()
		}
		if err != nil {
			return 0, err
		}
	}
	if len(f.header) > 0 {
		n = copy(p, f.header)
		f.header = f.header[n:]
		return n, nil
	}
	n, err = f.packed.Read(p[:min(int64(len(p)), f.pass)])
	f.pass -= int64(n)
	return n, unexpected(err)
}

func (f *zeroFilter) nextFrame() (err error) {
	if _, err := f.packed.Peek(1); err != nil {
		return err
	}
	if f.frame, err = peekHeader(f.packed); err != nil {
		return err
	}
	f.inFrame, f.out.zeros = !f.frame.Skippable, 0
	if !f.canFilter() {
		f.pass = int64(f.frame.HeaderSize) + int64(f.frame.SkippableSize)
		return nil
	}
	header := make([]byte, f.frame.HeaderSize)
	if _, err := io.ReadFull(f.packed, header); err != nil {
		return err
	}
	const flags, checksumFlag, window = 4, 1 << 2, 5
	header[flags] &= checksumFlag
	f.header = header[:window+1]
	return nil
}

// canFilter reports whether the header of the frame works without its last fields.
func (f *zeroFilter) canFilter() bool {
	return !f.frame.Skippable && !f.frame.SingleSegment && f.frame.DictionaryID == 0
}

func (f *zeroFilter) nextBlock() error {
	const headerSize, checksumSize, runLength = 3, 4, 1
	b, err := f.packed.Peek(headerSize + 1)
	if len(b) < headerSize {
		return unexpected(err)
	}
	header := int64(b[0]) | int64(b[1])<<8 | int64(b[2])<<16
	last, kind, size := header&1 == 1, header>>1&3, header>>3
	stored := size
	if kind == runLength {
		stored = 1
		// The window is known only if the decoder has written each block that it has read.
		windowIsZero := f.blocks == f.out.chunks && uint64(f.out.zeros) >= f.frame.WindowSize
		if len(b) > headerSize && b[headerSize] == 0 && !last && windowIsZero && f.canFilter() {
			f.out.offset += size
			_, err := f.packed.Discard(len(b))
			return err
		}
	}
	if size > 0 {
		f.blocks++
	}
	f.pass, f.inFrame = headerSize+stored, !last
	if last && f.frame.HasCheckSum {
		f.pass += checksumSize
	}
	return nil
}

func peekHeader(r *bufio.Reader) (h zstd.Header, err error) {
	const maxSize = 4 + 14 + 3 // magic number, frame header, block header
	start, err := r.Peek(maxSize)
	if err != nil && err != io.EOF {
		return h, err
	}
	err = h.Decode(start)
	return h, err
}

func unexpected(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

func isZero(chunk []byte) bool {
	return len(chunk) == 0 || chunk[0] == 0 && bytes.Equal(chunk[1:], chunk[:len(chunk)-1])
}
