package recordstore_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// imageBench makes releases without an engine. The ID of an image repeats one digit.
type imageBench struct {
	*testing.T
	kv.Store
	reg   *recordstore.Registry
	cache recordstore.ImageCache
	reads atomic.Int64 // of the nodes that the store has returned
}

func newImageBench(t *testing.T, level fixedLevel) *imageBench {
	store := memory.New()
	t.Cleanup(func() { store.Close() })
	b := &imageBench{T: t, Store: store}
	b.reg = recordstore.New(countedStore{store, b}, recordstore.Config{Level: level})
	return b
}

type countedStore struct {
	kv.Store
	b *imageBench
}

func (s countedStore) Get(ctx context.Context, key string, o kv.GetOptions) (kv.Event, error) {
	ev, err := s.Store.Get(ctx, key, o)
	if !strings.Contains(key, "/unit/") {
		s.b.reads.Add(int64(1 + len(ev.Node.Nodes)))
	}
	return ev, err
}

func (b *imageBench) ok(errs ...error) {
	b.Helper()
	if err := errors.Join(errs...); err != nil {
		b.Fatal(err)
	}
}

// run gives a unit on m1 an image. The digits from "a" on are from a registry.
func (b *imageBench) run(application, name, digit string) {
	b.Helper()
	ctx, id := b.Context(), strings.Repeat(digit, 64)
	image := unit.Image{Repository: name, ID: id, IDs: map[string]string{"amd64": id}}
	f, err := unit.Parse([]byte("[Container]\nImage=x\nLabel=" + digit + "\n"))
	b.ok(err)
	if digit >= "a" {
		image.Digests = []string{"sha256:" + id}
	} else {
		f = f.WithImages(unit.Images{"x": image})
	}
	if err := b.reg.DestroyUnit(ctx, name); !errors.Is(err, recordstore.ErrUnitNotFound) {
		b.ok(err)
	}
	b.ok(b.reg.CreateUnit(ctx, name, f, record.Launched), b.reg.Schedule(ctx, name, "m1"))
	u, err := b.reg.Unit(ctx, name)
	b.ok(err)
	_, err = b.reg.PinImages(ctx, u, "m1", unit.Images{"x": image}, false)
	b.ok(err)
	if application != "" {
		b.ok(b.reg.SetApplication(ctx, name, application))
		b.ok(b.reg.RecordRunning(ctx, record.ApplicationName(application)), b.reg.TrimHistory(ctx, record.ApplicationName(application)))
	}
	unused, err := b.reg.Collect(ctx, nil)
	b.ok(err)
	_, err = b.reg.Collect(ctx, unused)
	b.ok(err)
}

func (b *imageBench) digits(images []recordstore.KeptImage, err error) (text string) {
	b.Helper()
	b.ok(err)
	for _, k := range images {
		text += k.ID[:1]
	}
	return text
}

func (b *imageBench) kept() string { return b.digits(b.reg.KeptImages(b.Context(), &b.cache)) }

func (b *imageBench) spare(machine string) string {
	return b.digits(b.reg.SpareImages(b.Context(), &b.cache, machine))
}

func (b *imageBench) want(what string, got, want any) {
	b.Helper()
	if got != want {
		b.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func TestAnImageStaysAsLongAsItsRelease(t *testing.T) {
	b := newImageBench(t, kv.MaxLevel)
	for _, digit := range strings.Split("1a2b3c4d5e", "") {
		b.run("shop", "web.container", digit)
	}
	b.want("ten releases", b.kept(), "e5d4c3b2a1")
	b.run("shop", "web.container", "6")
	b.run("shop", "web.container", "2")
	b.want("twelve releases", b.kept(), "26e5d4c3b")
}

func TestAReleaseKeepsAnImageThatItsFileNoLongerHas(t *testing.T) {
	b := newImageBench(t, kv.MaxLevel)
	b.run("shop", "web.container", "a")
	_, err := b.Delete(t.Context(), recordstore.DefaultPrefix+"images", kv.DeleteOptions{Recursive: true})
	b.ok(err)
	b.want("kept", b.kept(), "a")
}

func TestAFullDiskMayGiveUpTheOldestReleasesAndNothingThatRuns(t *testing.T) {
	b := newImageBench(t, kv.MaxLevel)
	for _, digit := range []string{"1", "a", "2", "3"} {
		b.run("shop", "web.container", digit)
	}
	b.run("blog", "blog.container", "b")
	b.run("blog", "blog.container", "c")
	b.run("", "single.container", "4")
	b.want("the machine of the units", b.spare("m1"), "1a2b")
	b.want("another machine", b.spare("m2"), "1a2bc")

	b.run("", "single.container", "1")
	b.want("while another unit runs an old image", b.spare("m1"), "a2b")

	_, err := b.reg.RollBack(t.Context(), record.Rollback{Application: "shop", Seen: 4, To: 2}, "", nil)
	b.ok(err)
	b.want("during a rollback", b.spare("m2"), "2bc")
}

func TestARollbackToALostImageIsRefused(t *testing.T) {
	b := newImageBench(t, kv.MaxLevel)
	for _, digit := range []string{"1", "2", "3"} {
		b.run("shop", "web.container", digit)
	}
	check := func(_ context.Context, _ unit.Unit, images unit.Images) error {
		if images["x"].ID[0] == '1' {
			return &unit.LackError{Reason: "it is lost"}
		}
		return nil
	}
	for _, isPlan := range []bool{true, false} {
		_, err := b.reg.RollBack(t.Context(), record.Rollback{Application: "shop", Seen: 3, To: 1, DryRun: isPlan}, "", check)
		b.want(fmt.Sprint(err), strings.HasPrefix(fmt.Sprint(err), "web.container cannot go back, so nothing has changed: it is lost"), true)
	}
	plan, err := b.reg.RollBack(t.Context(), record.Rollback{Application: "shop", Seen: 3, To: 2}, "", check)
	b.ok(err)
	b.want("the next release", plan.Release.Number, 4)
}

func TestAnIdleMachineReadsNoMoreForMoreReleases(t *testing.T) {
	b := newImageBench(t, kv.MaxLevel)
	for n := range 9 {
		b.run("shop", "web.container", fmt.Sprint(n))
		b.want("kept", len(b.kept()), n+1)
		b.reads.Store(0)
		b.kept()
		b.want("reads", int(b.reads.Load()), 1)
	}
}
