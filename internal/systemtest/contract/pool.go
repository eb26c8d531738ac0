package contract

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"syscall"
	"testing"
	"time"
)

// Subvolumes is the pool of a machine. The test uses the mark of a subvolume as its data.
type Subvolumes interface {
	List(ctx context.Context) ([]string, error)
	Create(ctx context.Context, name string) error
	Clone(ctx context.Context, from, to string, readOnly bool) error
	Rename(from, to string) error
	Delete(ctx context.Context, name string) error
	Version(name string) (uint64, error)
	Send(ctx context.Context, w io.Writer, name, parent string) error
	Receive(ctx context.Context, r io.Reader, name string, report func(bytes int64)) error
	ReadMark(name string) ([]byte, error)
	WriteMark(name string, mark []byte) error
	Health(ctx context.Context) error
	Repair(ctx context.Context) error
}

// Pool tests the snapshots and copies of two empty pools.
func Pool(t *testing.T, source, holder Subvolumes) {
	ctx := t.Context()
	list := func(p Subvolumes) []string {
		names, err := p.List(ctx)
		must(t, err)
		return names
	}
	version := func(name string) uint64 {
		v, err := source.Version(name)
		must(t, err)
		return v
	}
	read := func(p Subvolumes, name string) string {
		mark, err := p.ReadMark(name)
		must(t, err)
		return string(mark)
	}
	send := func(name, parent string) []byte {
		var stream bytes.Buffer
		must(t, source.Send(ctx, &stream, name, parent))
		return stream.Bytes()
	}
	receive := func(name string, stream []byte) error {
		return holder.Receive(ctx, bytes.NewReader(stream), name, func(int64) {})
	}

	must(t, source.Create(ctx, "g/live"))
	must(t, source.WriteMark("g/live", []byte("one")))
	first := version("g/live")
	must(t, source.Clone(ctx, "g/live", "g/a", true))
	expect(t, "a snapshot has the version of its origin", version("g/a") == first, "true")
	expect(t, "a name is taken", errors.Is(source.Clone(ctx, "g/live", "g/a", true), fs.ErrExist), "true")
	must(t, source.WriteMark("g/live", []byte("two")))
	expect(t, "a write raises the version", version("g/live") > first, "true")
	expect(t, "the snapshot after a write", read(source, "g/a"), "one")
	must(t, source.Clone(ctx, "g/live", "g/b", true))

	whole, difference := send("g/a", ""), send("g/b", "g/a")
	expect(t, "a cut stream fails", receive("g/a", whole[:len(whole)/2]) != nil, "true")
	expect(t, "a difference without its parent fails", receive("g/b", difference) != nil, "true")
	expect(t, "the holder after these failures", list(holder), "[]")
	must(t, receive("g/a", whole))
	must(t, receive("g/b", difference))
	must(t, holder.Clone(ctx, "g/b", "g/next", false))
	must(t, holder.Rename("g/next", "g/live"))
	expect(t, "the data from a copy", read(holder, "g/live"), "two")

	must(t, holder.Delete(ctx, "g/a"))
	must(t, holder.Delete(ctx, "g/a"))
	expect(t, "the holder", list(holder), "[g/b g/live]")
	_, err := holder.Version("g/a")
	expect(t, "a deleted snapshot does not exist", errors.Is(err, fs.ErrNotExist), "true")
}

// PoolFaults begin and end the faults of the disk below a pool.
type PoolFaults struct{ Fill, FailWrites, Stall func(on bool) }

// FailingPool tests what the faults of its disk do to an empty pool.
func FailingPool(t *testing.T, p Subvolumes, disk PoolFaults) {
	ctx := t.Context()
	write := func(text string) error {
		errWrite := p.WriteMark("g/live", []byte(text))
		_, err := p.Version("g/live")
		return errors.Join(errWrite, err)
	}
	var stream bytes.Buffer
	must(t, p.Create(ctx, "g/live"), write("one"), p.Clone(ctx, "g/live", "g/a", true), p.Send(ctx, &stream, "g/a", ""), p.Health(ctx))

	disk.Fill(true)
	expect(t, "a full pool says so", errors.Is(p.Health(ctx), syscall.ENOSPC), "true")
	expect(t, "it takes no copy", errors.Is(p.Receive(ctx, &stream, "copy/a", func(int64) {}), syscall.ENOSPC), "true")
	must(t, p.Clone(ctx, "g/live", "g/b", true), p.Send(ctx, io.Discard, "g/b", "g/a"))
	disk.Fill(false)
	must(t, p.Health(ctx), write("two"))

	disk.Stall(true)
	ended := make(chan error, 1)
	go func() { ended <- write("three") }()
	time.Sleep(time.Second)
	expect(t, "the writes that have ended in a stall", len(ended), "0")
	disk.Stall(false)
	must(t, <-ended)

	disk.FailWrites(true)
	expect(t, "a write fails", write("lost") != nil, "true")
	expect(t, "a repair fails while the disk does", p.Repair(ctx) != nil, "true")
	disk.FailWrites(false)
	expect(t, "the pool stays read-only", errors.Is(p.Health(ctx), syscall.EROFS) && errors.Is(write("lost"), syscall.EROFS), "true")
	await(t, "the repair", "<nil>", func() string { return fmt.Sprint(p.Repair(ctx)) })
	mark, err := p.ReadMark("g/live")
	must(t, err, p.Health(ctx), write("four"))
	expect(t, "the data after the repair", string(mark), "three")
}
