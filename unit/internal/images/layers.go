package images

import (
	"compress/gzip"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/vbatts/tar-split/tar/asm"
	"github.com/vbatts/tar-split/tar/storage"

	"github.com/strakeproject/strake/internal/container/imagearchive"
	"github.com/strakeproject/strake/internal/container/podmanhost"
)

// layer is an entry of the list in a storage of Podman with the driver overlay. No command lists the layers.
type layer struct {
	ID      string    `json:"id"`
	Parent  string    `json:"parent"`
	Created time.Time `json:"created"`
	Digest  string    `json:"diff-digest"`
	Size    int64     `json:"diff-size"`

	root string // of the storage
}

// listLayers returns none for a storage with another driver.
func listLayers(root string) (all []layer) {
	text, _ := os.ReadFile(filepath.Join(root, "overlay-layers/layers.json"))
	_ = json.Unmarshal(text, &all)
	for i := range all {
		all[i].root = root
	}
	return all
}

// storedLayers returns the sizes of Podman's layers by their digests. Without the list, a copy has all layers.
func storedLayers() map[string]int64 {
	sizes := map[string]int64{}
	for _, l := range listLayers(podmanhost.StorageDir()) {
		if id := strings.TrimPrefix(l.Digest, "sha256:"); imagearchive.IsID(id) {
			sizes[id] = l.Size
		}
	}
	return sizes
}

// layersOf returns the layers of an image, the last one first.
func layersOf(root, imageID string) (chain []layer) {
	var images []struct{ ID, Layer string }
	text, _ := os.ReadFile(filepath.Join(root, "overlay-images/images.json")) // see listLayers
	_ = json.Unmarshal(text, &images)
	var next string
	for _, image := range images {
		if image.ID == imageID {
			next = image.Layer
		}
	}
	all := listLayers(root)
	for range all {
		i := slices.IndexFunc(all, func(l layer) bool { return l.ID == next })
		if i < 0 {
			break
		}
		chain = append(chain, all[i])
		next = all[i].Parent
	}
	return chain
}

// dir returns the folder with the files of the layer.
func (l layer) dir() string { return filepath.Join(l.root, "overlay", l.ID, "diff") }

// check compares the files with the sums that Podman has recorded. A layer without this record passes.
func (l layer) check(ctx context.Context) error {
	if !l.hasRecord() {
		return nil
	}
	return l.writeTar(ctx, io.Discard)
}

func (l layer) recordFile() string {
	return filepath.Join(l.root, "overlay-layers", l.ID+".tar-split.gz")
}

func (l layer) hasRecord() bool {
	_, err := os.Stat(l.recordFile())
	return !errors.Is(err, fs.ErrNotExist)
}

// writeTar writes the tar file from which the layer has come. It fails at a file that differs from its sum.
func (l layer) writeTar(ctx context.Context, w io.Writer) error {
	record, err := os.Open(l.recordFile())
	if err != nil {
		return err
	}
	defer record.Close()
	entries, err := gzip.NewReader(record)
	if err != nil {
		return err
	}
	files, err := os.OpenRoot(l.dir())
	if err != nil {
		return err
	}
	defer files.Close()
	return asm.WriteOutputTarStream(layerFiles{ctx, files}, storage.NewJSONUnpacker(entries), w)
}

// readParts returns the arguments of imagearchive.Write from the storage, or false if that has another form.
func readParts(ctx context.Context, image Stored, omitted []string) (config []byte, parts []imagearchive.Layer, ok bool) {
	root := podmanhost.StorageDir()
	key := base64.StdEncoding.EncodeToString([]byte("sha256:" + image.ID))
	config, err := os.ReadFile(filepath.Join(root, "overlay-images", image.ID, "="+key))
	chain := layersOf(root, image.ID)
	for _, id := range image.layers() {
		i := slices.IndexFunc(chain, func(l layer) bool { return l.Digest == "sha256:"+id })
		if i < 0 || !chain[i].hasRecord() {
			return nil, nil, false
		}
		part := imagearchive.Layer{ID: id, Size: chain[i].Size}
		if !slices.Contains(omitted, id) {
			part.Copy = func(w io.Writer) error { return chain[i].writeTar(ctx, w) }
		}
		parts = append(parts, part)
	}
	return config, parts, err == nil
}

// layerFiles is a storage.FileGetter that no link of an image leads out of its folder.
type layerFiles struct {
	ctx  context.Context
	root *os.Root
}

func (f layerFiles) Get(name string) (io.ReadCloser, error) {
	if err := f.ctx.Err(); err != nil {
		return nil, err
	}
	return f.root.Open("." + filepath.Join("/", name))
}
