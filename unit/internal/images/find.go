package images

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync"

	"golang.org/x/sync/singleflight"

	"github.com/strakeproject/strake/internal/container/imagearchive"
	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/unit"
)

// imageFinder saves the runs of Inspect, each of which delays a start by a sixth. It remembers an image
// while Podman's list of images has it, and stays the same. It never remembers that an image is missing.
type imageFinder struct {
	looks singleflight.Group

	mu    sync.Mutex
	list  [sha256.Size]byte // guarded by mu
	known map[string]Stored // by name, for that list; guarded by mu
}

func (f *imageFinder) Find(ctx context.Context, name string) (Stored, error) {
	text, _ := os.ReadFile(ListFile()) // with another driver, Podman answers each time
	list := sha256.Sum256(text)
	f.mu.Lock()
	if f.list != list {
		f.list, f.known = list, map[string]Stored{}
	}
	known, found := f.known, f.known[name]
	f.mu.Unlock()
	if found.ID != "" {
		return found, nil
	}
	isOwn := false // the instances that start at once share a run
	result, err, _ := f.looks.Do(fmt.Sprint(name, list), func() (any, error) { isOwn = true; return Inspect(ctx, name) })
	if found, _ = result.(Stored); !isOwn && found.ID == "" {
		return Inspect(ctx, name)
	}
	if err == nil && bytes.Contains(text, []byte(found.ID)) {
		f.mu.Lock()
		defer f.mu.Unlock()
		known[name] = found
	}
	return found, err
}

// findID returns the zero value unless the machine has an image with exactly this ID.
func (f *imageFinder) findID(ctx context.Context, id string) (Stored, error) {
	text, err := os.ReadFile(ListFile())
	if !imagearchive.IsID(id) || err == nil && !bytes.Contains(text, []byte(id)) {
		return Stored{}, nil
	}
	found, err := f.Find(ctx, id)
	if found.ID != id {
		return Stored{}, err
	}
	return found, err
}

// ListFile returns the file in which Podman lists its images.
func ListFile() string { return podmanhost.StorageDir() + "/overlay-images/images.json" }

// FindVersion inspects the image for a name. It pulls nothing.
func (s *Store) FindVersion(ctx context.Context, name string, image unit.Image) (Stored, error) {
	candidates := []string{image.IDs[runtime.GOARCH], image.ID}
	if image.IsLocal() {
		candidates = []string{name}
	}
	for _, candidate := range slices.DeleteFunc(candidates, func(c string) bool { return c == "" }) {
		if found, err := s.Find(ctx, candidate); err != nil || found.ID != "" {
			return found, err
		}
	}
	return Stored{}, &unit.LackError{Reason: "the image " + name + " does not exist"}
}
