//go:build linux

package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
)

// syncSize limits the unwritten data, so that the progress is true and an interruption is quick.
const syncSize = 64 << 20

// image is a checked disk image.
type image struct {
	source   *os.File
	info     os.FileInfo // of source, before the check
	verified bool        // a signed hash has covered source
	table    *table
	root     *os.File // replaces the partition ROOT of source
	rootSpan span

	// These are the ranges of the disk that get data from source and from root, in order. The rest of their
	// partitions gets zeros.
	data, rootData spans
}

type spans []span

func (list *spans) add(offset int64, data []byte) {
	end := offset + int64(len(data))
	if n := len(*list); n > 0 && (*list)[n-1].end == offset {
		(*list)[n-1].end = end
	} else if end > offset {
		*list = append(*list, span{offset, end})
	}
}

// checkImage unpacks the whole source, notes where it has data, and copies the partition ROOT to root.
func (in *installer) checkImage(ctx context.Context, source, root *os.File, d *disk) (*image, error) {
	info, err := source.Stat()
	if err != nil {
		return nil, err
	}
	img := &image{source: source, info: info, verified: in.Image == "", root: root}
	invalid := func(err error) error {
		if _, failedIO := errors.AsType[*os.PathError](err); failedIO || ctx.Err() != nil {
			return in.explainFull(err)
		}
		return fmt.Errorf("%s is not a valid image: %w", cmp.Or(in.Image, "version "+in.Version), err)
	}
	if err := img.readTable(ctx); err != nil {
		return nil, invalid(err)
	}
	if found := img.table.version(); in.Version != "" && found != in.Version {
		return nil, fmt.Errorf("the image has version %s, not %s", found, in.Version)
	}
	end := img.table.end()
	if err := d.checkSize(end + edgeSize); err != nil {
		return nil, err
	}
	if err := in.checkOtherDisks(ctx, d, img.table); err != nil {
		return nil, err
	}

	for _, p := range img.table.partitions {
		in.Logger.Debug("found a partition", "number", p.number, "name", p.name, "offset", p.start, "size", p.size())
		if p.name == rootName {
			img.rootSpan = p.span
		}
	}
	if err := root.Truncate(img.rootSpan.size()); err != nil {
		return nil, in.explainFull(err)
	}
	size, err := readImage(ctx, source, img.verified, func(offset int64, chunk []byte) error {
		in.Progress(StageCheck, min(offset+int64(len(chunk)), end), end)
		if start, data := img.rootSpan.cut(offset, chunk); data != nil {
			if _, err := root.WriteAt(data, start-img.rootSpan.start); err != nil {
				return err
			}
		}
		for _, p := range img.table.partitions {
			if p.isCopied() {
				img.data.add(p.cut(offset, chunk))
			}
		}
		return nil
	})
	if err == nil && size < end {
		err = errTruncated
	}
	if err != nil {
		return nil, invalid(err)
	}
	return img, nil
}

func (img *image) readTable(ctx context.Context) error {
	head := make([]byte, edgeSize)
	_, err := readImage(ctx, img.source, img.verified, func(offset int64, chunk []byte) error {
		if offset >= edgeSize {
			return errEnough
		}
		copy(head[offset:], chunk)
		return nil
	})
	if err != nil {
		return err
	}
	if img.table, err = parseTable(head); err != nil {
		return err
	}
	return img.table.checkLayout()
}

// scanRoot notes where the partition ROOT has data. It must have all its files by now.
func (img *image) scanRoot(ctx context.Context) error {
	_, err := readRaw(ctx, img.root, func(offset int64, chunk []byte) error {
		img.rootData.add(img.rootSpan.start+offset, chunk)
		return nil
	})
	return err
}

// zeros returns the ranges to erase, in pieces of at most syncSize. They have whole sectors, and can thus overlap the data.
func (img *image) zeros() (list spans) {
	add := func(start, end int64) {
		if start >= end {
			return
		}
		start, end = start&^(sectorSize-1), (end+sectorSize-1)&^(sectorSize-1)
		for ; start < end; start += syncSize {
			list = append(list, span{start, min(start+syncSize, end)})
		}
	}
	for _, p := range img.table.partitions {
		data := img.data
		switch p.name {
		case emptyName: // only an old signature at one of its ends would matter
			add(p.start, min(p.start+edgeSize, p.end))
			add(max(p.start+edgeSize, p.end-edgeSize), p.end)
			continue
		case rootName:
			data = img.rootData
		}
		next := p.start
		for _, r := range data {
			if r.start < p.end {
				add(next, r.start)
				next = max(next, r.end)
			}
		}
		add(next, p.end)
	}
	return list
}

// write replaces the content of the disk. Its pass over the source ends with the last data of /usr.
func (in *installer) write(ctx context.Context, img *image, d *disk) error {
	zeros := img.zeros()
	var done, synced, total int64
	for _, list := range []spans{zeros, img.data, img.rootData} {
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
	put := func(offset int64, data []byte) error {
		if len(data) == 0 {
			return nil
		}
		if _, err := d.WriteAt(data, offset); err != nil {
			return err
		}
		return advance(int64(len(data)))
	}

	in.Logger.Debug("erasing the old partition table", "device", in.Device)
	if err := d.eraseEdges(); err != nil {
		return err
	}
	in.Logger.Debug("writing the partitions", "bytes", total)
	for _, r := range zeros {
		if err := d.zero(r); err != nil {
			return err
		}
		if err := advance(r.size()); err != nil {
			return err
		}
	}
	if _, err := readImage(ctx, img.source, img.verified, func(offset int64, chunk []byte) error {
		if len(img.data) == 0 || offset >= img.data[len(img.data)-1].end {
			return errEnough
		}
		for _, p := range img.table.partitions {
			if p.isCopied() {
				if err := put(p.cut(offset, chunk)); err != nil {
					return err
				}
			}
		}
		return nil
	}); err != nil {
		return err
	}
	if _, err := readRaw(ctx, img.root, func(offset int64, chunk []byte) error { return put(img.rootSpan.start+offset, chunk) }); err != nil {
		return err
	}
	if now, err := img.source.Stat(); err != nil {
		return err
	} else if done != total || now.Size() != img.info.Size() || !now.ModTime().Equal(img.info.ModTime()) {
		return errors.New("the image has changed since its check")
	}
	in.Logger.Debug("writing the partition table")
	if err := d.writeTable(img.table); err != nil {
		return err
	}
	return in.announce(ctx, d, img.table)
}
