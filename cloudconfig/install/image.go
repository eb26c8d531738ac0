//go:build linux

package install

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/klauspost/compress/zstd"
)

const (
	// chunkSize is the unit in which the installer tells data from zeros.
	chunkSize = 128 << 10
	// syncSize limits the unwritten data, so that the progress is true and an interruption is quick.
	syncSize = 64 << 20
)

// image is a checked disk image, and the plan to write it.
type image struct {
	source   *os.File
	info     os.FileInfo // of source, before the check
	verified bool        // a signed hash has covered source
	table    *table
	root     *os.File // the content of rootSpan
	rootSpan span

	// The plan has offsets on the disk. Each list of data is sorted.
	data, rootData, zeros []span
}

// checkImage unpacks the whole source, copies the partition ROOT to root, and plans the other partitions.
func (in *installer) checkImage(ctx context.Context, source, root *os.File, d *disk) (*image, error) {
	info, err := source.Stat()
	if err != nil {
		return nil, err
	}
	img := &image{source: source, info: info, verified: in.Image == "", root: root}
	name := cmp.Or(in.Image, "version "+in.Version)
	invalid := func(err error) error {
		if _, failedIO := errors.AsType[*os.PathError](err); failedIO || ctx.Err() != nil {
			return in.explainFull(err)
		}
		return fmt.Errorf("%s is not a valid image: %w", name, err)
	}
	s, err := img.open()
	if err != nil {
		return nil, invalid(err)
	}
	defer s.close()
	var head []byte
	if err := s.read(ctx, span{0, edgeSize}, func(_ int64, chunk []byte) error {
		head = append(head, chunk...)
		return nil
	}); err != nil {
		return nil, invalid(err)
	}
	if img.table, err = parseTable(head); err != nil {
		return nil, invalid(err)
	}
	if err := img.table.checkLayout(); err != nil {
		return nil, invalid(err)
	}
	if found := img.table.version(); in.Version != "" && found != in.Version {
		return nil, fmt.Errorf("the image has version %s, not %s", found, in.Version)
	}
	if err := d.checkSize(img.table.end() + edgeSize); err != nil {
		return nil, err
	}
	if err := in.checkOtherDisks(ctx, d, img.table); err != nil {
		return nil, err
	}

	s.progress = func(done int64) { in.Progress(StageCheck, min(done, img.table.end()), img.table.end()) }
	for _, p := range img.table.partitions {
		in.Logger.Debug("checking partition", "number", p.number, "name", p.name, "offset", p.start, "size", p.size())
		switch p.name {
		case emptyName: // only an old signature would matter
			edge := min(edgeSize, p.size())
			img.zeros = append(img.zeros, span{p.start, p.start + edge}, span{p.end - edge, p.end})
			err = s.skipTo(ctx, p.end)
		case rootName:
			img.rootSpan = p.span
			err = img.copyRoot(ctx, s)
		default:
			err = img.plan(ctx, s, p.span, &img.data)
		}
		if err != nil {
			return nil, invalid(err)
		}
	}
	if err := s.finish(ctx); err != nil {
		return nil, invalid(err)
	}
	return img, nil
}

func (img *image) copyRoot(ctx context.Context, s *stream) error {
	if err := img.root.Truncate(img.rootSpan.size()); err != nil {
		return err
	}
	return s.read(ctx, img.rootSpan, func(offset int64, chunk []byte) (err error) {
		if !isZero(chunk) {
			_, err = img.root.WriteAt(chunk, offset-img.rootSpan.start)
		}
		return err
	})
}

// planRoot plans the partition ROOT, which must have all its files by now.
func (img *image) planRoot(ctx context.Context) error {
	return img.plan(ctx, img.openRoot(), img.rootSpan, &img.rootData)
}

// plan adds each chunk of a partition to data or to img.zeros.
func (img *image) plan(ctx context.Context, s *stream, part span, data *[]span) error {
	return s.read(ctx, part, func(offset int64, chunk []byte) error {
		list, end := data, offset+int64(len(chunk))
		if isZero(chunk) {
			list = &img.zeros
		}
		if n := len(*list); n > 0 && (*list)[n-1].end == offset && (*list)[n-1].size() < syncSize {
			(*list)[n-1].end = end
		} else {
			*list = append(*list, span{offset, end})
		}
		return nil
	})
}

// write replaces the content of the disk. Its second pass over the source ends with the last data of /usr.
func (in *installer) write(ctx context.Context, img *image, d *disk) error {
	s, err := img.open()
	if err != nil {
		return err
	}
	defer s.close()
	var done, synced, total int64
	for _, list := range [][]span{img.data, img.rootData, img.zeros} {
		for _, r := range list {
			total += r.size()
		}
	}
	advance := func(n int64) error {
		if done += n; done-synced >= syncSize || done == total {
			if err := d.Sync(); err != nil {
				return err
			}
			synced = done
		}
		in.Progress(StageWrite, done, total)
		return context.Cause(ctx)
	}
	copyData := func(s *stream, list []span) error {
		for _, r := range list {
			if err := s.read(ctx, r, func(offset int64, chunk []byte) error {
				if _, err := d.WriteAt(chunk, offset); err != nil {
					return err
				}
				return advance(int64(len(chunk)))
			}); err != nil {
				return err
			}
		}
		return nil
	}

	in.Logger.Debug("erasing the old partition table", "device", in.Device)
	if err := d.eraseEdges(); err != nil {
		return err
	}
	in.Logger.Debug("writing the partitions", "bytes", total)
	if err := copyData(s, img.data); err != nil {
		return err
	}
	if err := copyData(img.openRoot(), img.rootData); err != nil {
		return err
	}
	for _, r := range img.zeros {
		if err := d.zero(r); err != nil {
			return err
		}
		if err := advance(r.size()); err != nil {
			return err
		}
	}
	if now, err := img.source.Stat(); err != nil {
		return err
	} else if now.Size() != img.info.Size() || !now.ModTime().Equal(img.info.ModTime()) {
		return fmt.Errorf("%s has changed since its check", img.source.Name())
	}
	in.Logger.Debug("writing the partition table")
	if err := d.writeTable(img.table); err != nil {
		return err
	}
	return in.announce(ctx, d, img.table)
}

// stream reads unpacked content in one direction.
type stream struct {
	r        io.Reader
	offset   int64 // of the next byte, on the disk
	buf      [chunkSize]byte
	progress func(offset int64) // may be nil
	close    func()
}

// open returns a stream of the whole image.
func (img *image) open() (*stream, error) {
	r := bufio.NewReaderSize(io.NewSectionReader(img.source, 0, img.info.Size()), chunkSize)
	var header zstd.Header
	if start, _ := r.Peek(zstd.HeaderMaxSize); header.Decode(start) != nil { // the next read repeats an error of Peek
		return &stream{r: r, close: func() {}}, nil
	}
	// The checksum costs a pass over all zeros, and adds nothing to a signed hash.
	z, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(false), zstd.IgnoreChecksum(img.verified))
	if err != nil {
		return nil, err
	}
	return &stream{r: z, close: z.Close}, nil
}

func (img *image) openRoot() *stream {
	return &stream{r: io.NewSectionReader(img.root, 0, img.rootSpan.size()), offset: img.rootSpan.start}
}

var errTruncated = errors.New("it is truncated")

// read skips to the start of a span, and passes each of its chunks to use.
func (s *stream) read(ctx context.Context, r span, use func(offset int64, chunk []byte) error) error {
	for s.offset < r.end {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		offset, limit := s.offset, r.end
		if offset < r.start {
			limit = r.start
		}
		chunk := s.buf[:min(chunkSize, limit-offset)]
		if _, err := io.ReadFull(s.r, chunk); errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return errTruncated
		} else if err != nil {
			return err
		}
		if s.offset += int64(len(chunk)); s.progress != nil {
			s.progress(s.offset)
		}
		if offset >= r.start {
			if err := use(offset, chunk); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *stream) skipTo(ctx context.Context, offset int64) error {
	return s.read(ctx, span{offset, offset}, nil)
}

// finish reads to the end, where the decoder compares the checksum.
func (s *stream) finish(ctx context.Context) error {
	for ctx.Err() == nil {
		switch _, err := s.r.Read(s.buf[:]); {
		case err == io.EOF:
			return nil
		case errors.Is(err, io.ErrUnexpectedEOF):
			return errTruncated
		case err != nil:
			return err
		}
	}
	return context.Cause(ctx)
}

// isZero reports whether a chunk has only zeros: then it equals itself, shifted by one word.
func isZero(chunk []byte) bool {
	const word = 8
	return le.Uint64(chunk) == 0 && bytes.Equal(chunk[word:], chunk[:len(chunk)-word])
}
