//go:build linux

package copies

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/container/imagearchive"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/internal/data/backupround"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// imageShelf is a cluster of one machine with a real repository. Its images share a base.
type imageShelf struct {
	*testing.T
	level      int
	reg        *recordstore.Registry
	repository restic.Repository
	saver      *storeSaver

	base     []byte
	archives map[string][]byte // the images of the machine, by ID
	exports  int
}

func (s *imageShelf) Level() int { return s.level }

func (s *imageShelf) ok(errs ...error) {
	s.Helper()
	if err := errors.Join(errs...); err != nil {
		s.Fatal(err)
	}
}

func randomLayer(size int) []byte {
	layer := make([]byte, size)
	_, _ = rand.Read(layer) // cannot fail
	return layer
}

func newImageShelf(t *testing.T) *imageShelf {
	if err := restic.Check(); err != nil {
		t.Skip(err)
	}
	t.Parallel()
	ctx, store := t.Context(), memory.New()
	t.Cleanup(func() { store.Close() })
	s := &imageShelf{T: t, level: kv.MaxLevel, base: randomLayer(1 << 20), archives: map[string][]byte{}}
	s.reg = recordstore.New(store, recordstore.Config{SecretKey: rand.Text(), Level: s})
	s.repository = restic.Repository{Address: t.TempDir(), Password: "hush"}
	s.ok(os.CopyFS(s.repository.Address, os.DirFS("../restic/testdata/empty")))
	s.ok(s.reg.SetSecret(ctx, SecretName, []byte("{}")))
	s.ok(s.reg.UpdateRepository(ctx, func(r *record.Repository) { r.Address = s.repository.Address }))
	_, err := store.Set(ctx, recordstore.DefaultPrefix+"machines/m1/object", `{"ID": "m1"}`, kv.SetOptions{})
	s.ok(err)
	cache, err := s.reg.Follow(ctx, recordstore.Scope{})
	s.ok(err)
	t.Cleanup(cache.Close)
	k := New(Config{Registry: s.reg, Machine: record.Machine{ID: "m1"}, Open: func(restic.Repository) Repository { return s.repository }})
	k.cache.Store(cache)
	s.saver = &storeSaver{Keeper: k, store: Store{
		Dir:         filepath.Join(t.TempDir(), "store"),
		Write:       func(_ context.Context, w io.Writer) error { _, err := w.Write([]byte("keys")); return err },
		Version:     func(context.Context) (uint64, int64, error) { return 0, 0, nil },
		ExportImage: s.export,
	}}
	return s
}

func (s *imageShelf) export(_ context.Context, id string, use func(dir string) error) error {
	if s.archives[id] == nil {
		return imagearchive.ErrNoSource
	}
	s.exports++
	dir := s.TempDir()
	images, err := imagearchive.Unpack(bytes.NewReader(s.archives[id]), dir, nil)
	s.ok(err)
	s.ok(images[0].Arrange(dir))
	return use(dir)
}

// deploy builds an image, makes a release with it, and returns its ID.
func (s *imageShelf) deploy() string {
	top := randomLayer(1000)
	config := fmt.Appendf(nil, `{"os": "linux", "architecture": "amd64", "rootfs": {"diff_ids": ["sha256:%x", "sha256:%x"]}}`, sha256.Sum256(s.base), sha256.Sum256(top))
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for name, content := range map[string][]byte{"base": s.base, "top": top, "config": config, "manifest.json": []byte(`[{"Config": "config", "Layers": ["base", "top"]}]`)} {
		s.ok(w.WriteHeader(&tar.Header{Name: name, Size: int64(len(content))}))
		_, err := w.Write(content)
		s.ok(err)
	}
	s.ok(w.Close())
	id := fmt.Sprintf("%x", sha256.Sum256(config))
	s.archives[id] = archive.Bytes()

	const name = "web.container"
	f, err := unit.Parse([]byte("[Container]\nImage=app\n[X-Images]\nOwn=app amd64=" + id + "\n"))
	s.ok(err)
	if err := s.reg.DestroyUnit(s.Context(), name); !errors.Is(err, recordstore.ErrUnitNotFound) {
		s.ok(err)
	}
	s.ok(s.reg.CreateUnit(s.Context(), name, f, record.Launched), s.reg.SetApplication(s.Context(), name, "shop"))
	if s.level == kv.MaxLevel {
		s.ok(s.reg.RecordRunning(s.Context(), "shop"))
	}
	return id
}

// backUp makes a round with its test, and returns what a user reads about it.
func (s *imageShelf) backUp() string {
	round, err := backupround.Start(s.Context(), s.reg, true)
	s.ok(err)
	_ = s.saver.step(s.Context(), record.VolumeGroup{}) // the record has the result
	p, err := backupround.Read(s.Context(), s.reg, round)
	s.ok(err)
	return strings.Join(append(p.Waiting, p.Failed...), "\n")
}

func (s *imageShelf) wantBackup(failure string) {
	s.Helper()
	if got := s.backUp(); !strings.Contains(got, failure) || (got == "") != (failure == "") {
		s.Fatalf("got the failure %q, want %q", got, failure)
	}
}

func (s *imageShelf) wantSaved(ids ...string) {
	s.Helper()
	all, err := s.repository.Snapshots(s.Context(), restic.ImageTag)
	s.ok(err)
	var got []string
	for _, backup := range all {
		got = append(got, backup.Image())
	}
	slices.Sort(got)
	if !slices.Equal(got, slices.Sorted(slices.Values(ids))) {
		s.Errorf("got the images %.6s, want %.6s", got, ids)
	}
}

// packs returns the sizes of the files with data.
func (s *imageShelf) packs() map[string]int64 {
	sizes := map[string]int64{}
	s.ok(filepath.Walk(s.repository.Address+"/data", func(path string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() {
			sizes[path] = info.Size()
		}
		return err
	}))
	return sizes
}

func TestABackupHasEachImageOnceAndGivesItBack(t *testing.T) {
	s := newImageShelf(t)
	ids := []string{s.deploy(), s.deploy()}
	s.wantBackup("")
	ids = append(ids, s.deploy())
	s.wantBackup("")
	s.wantSaved(ids...)
	var size int64
	for _, pack := range s.packs() {
		size += pack
	}
	if s.exports != 3 || size > int64(len(s.base))*3/2 {
		t.Errorf("got %d exports and %d bytes, want 3 exports and one base of %d bytes", s.exports, size, len(s.base))
	}

	clear(s.archives)
	s.ok(s.reg.UpdateRepository(t.Context(), func(r *record.Repository) { r.Paused = true }))
	for _, id := range ids {
		s.ok(s.saver.ReadImage(t.Context(), id, func(archive io.Reader) error {
			images, err := imagearchive.Unpack(archive, t.TempDir(), nil)
			if err == nil && images[0].ID != id {
				t.Errorf("got the image %s, want %s", images[0].ID, id)
			}
			return err
		}))
	}
	if err := s.saver.FindImage(t.Context(), strings.Repeat("0", 64)); !errors.Is(err, imagearchive.ErrNoSource) {
		t.Errorf("got %v for an unknown image, want %v", err, imagearchive.ErrNoSource)
	}
}

func TestOnlyALostImageThatAUnitNeedsFailsTheBackup(t *testing.T) {
	s := newImageShelf(t)
	delete(s.archives, s.deploy())
	s.wantBackup("of app from release 1 of shop is not saved: no machine that is up has it")
	s.ok(s.saver.step(t.Context(), record.VolumeGroup{}))
	if all, err := s.repository.Snapshots(t.Context(), StoreTag); len(all) != 1 || err != nil {
		t.Errorf("got %d backups of the store and %v, want one within the hour", len(all), err)
	}
	id := s.deploy()
	s.wantBackup("")
	s.wantSaved(id)
}

func TestTheTestOfABackupFindsADamagedImage(t *testing.T) {
	s := newImageShelf(t)
	s.deploy()
	s.wantBackup("")
	for path, size := range s.packs() {
		if size > int64(len(s.base))/2 {
			pack, err := os.ReadFile(path)
			s.ok(err)
			pack[size/2] ^= 1
			s.ok(os.Remove(path), os.WriteFile(path, pack, 0o600))
		}
	}
	s.wantBackup("of app from release 1 of shop: restic dump")
}

func TestTheThinningDeletesAnImageWithTheLastBackupThatNamesIt(t *testing.T) {
	s := newImageShelf(t)
	ctx := t.Context()
	old := s.deploy()
	s.wantBackup("")
	first, err := s.repository.Snapshots(ctx, StoreTag)
	s.ok(err)

	// A restored cluster names the image, too. It has also saved another one, and not yet its store.
	dir, coming := t.TempDir(), strings.Repeat("c", 64)
	tag, err := restic.NameImages(dir, []string{old})
	s.ok(err)
	other, err := s.repository.Save(ctx, dir, restic.SaveOptions{History: "restored", Time: time.Now(), Tags: []string{StoreTag, tag}})
	s.ok(err)
	_, err = s.repository.Save(ctx, dir, restic.SaveOptions{History: "restored", Time: time.Now(), Tags: restic.ImageTags(coming)})
	s.ok(err)

	s.ok(s.reg.DestroyUnit(ctx, "web.container"), s.reg.TrimHistory(ctx, "shop"))
	unused, err := s.reg.Collect(ctx, nil)
	s.ok(err)
	_, err = s.reg.Collect(ctx, unused)
	s.ok(err)
	next := s.deploy()
	for _, backup := range []restic.Snapshot{first[0], other} {
		s.wantBackup("")
		s.wantSaved(old, next, coming)
		s.ok(s.repository.Forget(ctx, backup.ID))
	}
	s.wantBackup("")
	s.wantSaved(next, coming)
}
