package quadlet

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"sync"

	"golang.org/x/sync/singleflight"

	"github.com/strakeproject/strake/internal/imagearchive"
)

// imageFinder saves the runs of inspectImage, each of which delays a start by a sixth. It remembers an image
// while Podman's list of images has it, and stays the same. It never remembers that an image is missing.
type imageFinder struct {
	looks singleflight.Group

	mu    sync.Mutex
	list  [sha256.Size]byte      // guarded by mu
	known map[string]storedImage // by name, for that list; guarded by mu
}

func (f *imageFinder) find(ctx context.Context, name string) (storedImage, error) {
	text, _ := os.ReadFile(imageList()) // with another driver, Podman answers each time
	list := sha256.Sum256(text)
	f.mu.Lock()
	if f.list != list {
		f.list, f.known = list, map[string]storedImage{}
	}
	known, found := f.known, f.known[name]
	f.mu.Unlock()
	if found.ID != "" {
		return found, nil
	}
	isOwn := false // the instances that start at once share a run
	result, err, _ := f.looks.Do(fmt.Sprint(name, list), func() (any, error) { isOwn = true; return inspectImage(ctx, name) })
	if found, _ = result.(storedImage); !isOwn && found.ID == "" {
		return inspectImage(ctx, name)
	}
	if err == nil && bytes.Contains(text, []byte(found.ID)) {
		f.mu.Lock()
		defer f.mu.Unlock()
		known[name] = found
	}
	return found, err
}

// findID returns the zero value unless the machine has an image with exactly this ID.
func (f *imageFinder) findID(ctx context.Context, id string) (storedImage, error) {
	text, err := os.ReadFile(imageList())
	if !imagearchive.IsID(id) || err == nil && !bytes.Contains(text, []byte(id)) {
		return storedImage{}, nil
	}
	found, err := f.find(ctx, id)
	if found.ID != id {
		return storedImage{}, err
	}
	return found, err
}

// imageList returns the file in which Podman lists its images.
func imageList() string { return StorageDir() + "/overlay-images/images.json" }
