// Package imagearchive turns the output of "docker save" or "podman save" into a folder for "podman pull dir:".
// Unlike "podman load", it checks each layer, takes an archive without the layers that the machine has, and
// gives the image no name.
package imagearchive

import (
	"archive/tar"
	"bufio"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/klauspost/compress/zstd"
)

// Limits for damaged input.
const (
	maxEntries = 10000
	maxName    = 1000
	maxJSON    = 4 << 20
	maxDepth   = 4 // of links, and of indexes in indexes
)

var idPattern = regexp.MustCompile(`^[0-9a-f]{64}$`)

// IsID reports whether a text is the full ID of an image or a layer.
func IsID(text string) bool { return idPattern.MatchString(text) }

// Image is an image for one architecture.
type Image struct {
	// ID is the hash of the configuration, which has the hashes of the layers.
	ID           string
	Architecture string
	Names        []string
	// Size counts the bytes of the layers that the archive has.
	Size int64
	// IsOCI is true if the image has had a manifest of OCI. Only an archive from Arrange tells that.
	IsOCI bool

	config blob
	layers []blob
}

// blob is a file in the folder. Its name is its hash.
type blob struct {
	hash string
	size int64
}

// archive has the entries of a tar file by their names.
type archive struct {
	dir     string
	files   map[string]blob
	links   map[string]string
	present map[string]int64
}

// Unpack writes the files of an archive to an empty folder, and returns its images for Linux. The archive and its
// layers may be compressed with gzip or zstd. It may lack the present layers, which are sizes by ID.
// Unpack fails before the disk is full. The caller removes the folder.
func Unpack(r io.Reader, dir string, present map[string]int64) ([]Image, error) {
	a := archive{dir: dir, files: map[string]blob{}, links: map[string]string{}, present: present}
	if err := a.read(r); err != nil {
		return nil, err
	}
	_, hasManifest := a.files["manifest.json"]
	_, hasIndex := a.files["index.json"]
	if !hasManifest && !hasIndex {
		return nil, errors.New("the input has no image: it must be the whole output of docker save or podman save")
	}
	var images []Image
	var err error
	if hasManifest {
		images, err = a.readDockerList()
	}
	if hasIndex && err == nil { // only the index has further architectures
		images, err = a.readIndex(images, "index.json", nil, 0)
	}
	if err == nil && images == nil {
		err = errors.New("the archive has no complete image for Linux")
	}
	return images, err
}

func (a *archive) read(r io.Reader) error {
	plain, err := decompress(r)
	if err != nil {
		return err
	}
	defer plain.Close()
	entries := tar.NewReader(plain)
	for n := range maxEntries {
		h, err := entries.Next()
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case n == 0 && (errors.Is(err, tar.ErrHeader) || errors.Is(err, io.ErrUnexpectedEOF)):
			return errors.New("the input is no tar file: it must be the output of docker save or podman save")
		case err != nil:
			return fmt.Errorf("read the archive: %w", err)
		case len(h.Name)+len(h.Linkname) > maxName:
			return fmt.Errorf("the archive has a name of over %d bytes", maxName)
		}
		name := path.Clean(h.Name)
		switch h.Typeflag {
		case tar.TypeSymlink:
			a.links[name] = path.Join(path.Dir(name), h.Linkname)
		case tar.TypeLink:
			a.links[name] = path.Clean(h.Linkname)
		case tar.TypeReg:
			if a.files[name], err = a.store(entries); err != nil {
				return fmt.Errorf("unpack %q: %w", name, err)
			}
		}
	}
	return fmt.Errorf("the archive has over %d entries", maxEntries)
}

// store writes the uncompressed content of a file. No name from the archive reaches the file system.
func (a *archive) store(r io.Reader) (blob, error) {
	plain, err := decompress(r)
	if err != nil {
		return blob{}, err
	}
	defer plain.Close()
	file, err := os.Create(filepath.Join(a.dir, "incoming"))
	if err != nil {
		return blob{}, err
	}
	hash := sha256.New()
	size, err := io.Copy(io.MultiWriter(&guardedWriter{w: file, guard: Guard(a.dir)}, hash), plain)
	if err := errors.Join(err, file.Close()); err != nil {
		return blob{}, err
	}
	b := blob{hash: hex.EncodeToString(hash.Sum(nil)), size: size}
	return b, os.Rename(file.Name(), filepath.Join(a.dir, b.hash))
}

func decompress(r io.Reader) (io.ReadCloser, error) {
	buffered := bufio.NewReaderSize(r, 64<<10)
	magic, err := buffered.Peek(4)
	switch {
	case err != nil && !errors.Is(err, io.EOF):
		return nil, err
	case bytes.HasPrefix(magic, []byte{0x1f, 0x8b}):
		return gzip.NewReader(buffered)
	case bytes.Equal(magic, []byte{0x28, 0xb5, 0x2f, 0xfd}):
		d, err := zstd.NewReader(buffered, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(128<<20))
		if err != nil {
			return nil, err
		}
		return d.IOReadCloser(), nil
	}
	return io.NopCloser(buffered), nil
}

func (a *archive) find(name string) (b blob, ok bool) {
	name = path.Clean(name)
	for range maxDepth {
		if b, ok = a.files[name]; ok {
			return b, true
		}
		name = a.links[name]
	}
	return blob{}, false
}

func (a *archive) readJSON(name string, v any) error {
	b, ok := a.find(name)
	if !ok {
		return fmt.Errorf("the archive lacks %q", name)
	}
	if b.size > maxJSON {
		return fmt.Errorf("%q in the archive has over %d MiB", name, maxJSON>>20)
	}
	if claimed := strings.TrimSuffix(path.Base(name), ".json"); IsID(claimed) && claimed != b.hash {
		return fmt.Errorf("%q in the archive is damaged", name)
	}
	text, err := os.ReadFile(filepath.Join(a.dir, b.hash))
	if err == nil {
		err = json.Unmarshal(text, v)
	}
	if err != nil {
		return fmt.Errorf("%q in the archive: %w", name, err)
	}
	return nil
}

// listEntry is an image in the file manifest.json of "docker save".
type listEntry struct {
	Config           string
	RepoTags, Layers []string
	IsOCI            bool `json:"StrakeOCI,omitempty"`
}

func (a *archive) readDockerList() (images []Image, err error) {
	var list []listEntry
	if err := a.readJSON("manifest.json", &list); err != nil {
		return nil, err
	}
	for _, entry := range list {
		before := len(images)
		if images, err = a.addImage(images, entry.RepoTags, entry.Config, entry.Layers); err != nil {
			return nil, err
		}
		if len(images) > before {
			images[before].IsOCI = entry.IsOCI
		}
	}
	return images, nil
}

// descriptor refers to a blob in the formats of OCI and of Docker's registry.
type descriptor struct {
	MediaType   string            `json:"mediaType"`
	Digest      string            `json:"digest"`
	Size        int64             `json:"size"`
	Annotations map[string]string `json:"annotations,omitempty"`
}

func (d descriptor) file() string { return "blobs/" + strings.Replace(d.Digest, ":", "/", 1) }

// name returns the name of an image with its tag, or "". Some programs write only the tag to the key of OCI.
func (d descriptor) name() string {
	if name := d.Annotations["io.containerd.image.name"]; name != "" {
		return name
	}
	if name := d.Annotations["org.opencontainers.image.ref.name"]; strings.ContainsAny(name, ":/") {
		return name
	}
	return ""
}

// manifest is also an index.
type manifest struct {
	SchemaVersion int          `json:"schemaVersion"`
	MediaType     string       `json:"mediaType"`
	Config        descriptor   `json:"config"`
	Layers        []descriptor `json:"layers"`
	Manifests     []descriptor `json:"manifests,omitempty"`
}

// readIndex adds the images of an index or a manifest. Docker lists architectures whose blobs it leaves out.
func (a *archive) readIndex(images []Image, file string, names []string, depth int) (_ []Image, err error) {
	var m manifest
	if err := a.readJSON(file, &m); err != nil {
		return nil, err
	}
	if depth > maxDepth || len(m.Manifests) > 100 {
		return nil, errors.New("the index of the archive is too large")
	}
	seen := map[string]bool{}
	for _, d := range m.Manifests {
		own := names
		if depth == 0 && d.name() != "" {
			own = []string{d.name()}
		}
		key := fmt.Sprint(d.Digest, own)
		if _, ok := a.find(d.file()); !ok || seen[key] {
			continue
		}
		seen[key] = true
		if images, err = a.readIndex(images, d.file(), own, depth+1); err != nil {
			return nil, err
		}
	}
	config, isComplete := a.find(m.Config.file())
	var layers []string
	for _, d := range m.Layers {
		_, ok := a.find(d.file())
		isComplete = isComplete && ok
		layers = append(layers, d.file())
	}
	if !isComplete {
		return images, nil
	}
	if i := slices.IndexFunc(images, func(i Image) bool { return i.ID == config.hash }); i >= 0 {
		images[i].Names = append(images[i].Names, names...)
		return images, nil
	}
	return a.addImage(images, names, m.Config.file(), layers)
}

// addImage checks the layers of an image against its configuration. It skips what is not for Linux, such as an attestation.
func (a *archive) addImage(images []Image, names []string, configFile string, layerFiles []string) ([]Image, error) {
	var config imageConfig
	if err := a.readJSON(configFile, &config); err != nil || config.OS != "linux" {
		return images, err
	}
	image := Image{Architecture: config.Architecture, Names: slices.Clone(names)}
	image.config, _ = a.find(configFile)
	image.ID = image.config.hash
	if len(layerFiles) != len(config.RootFS.DiffIDs) {
		return nil, fmt.Errorf("image %.12s has %d layers in the archive, and needs %d", image.ID, len(layerFiles), len(config.RootFS.DiffIDs))
	}
	for i, want := range config.layers() {
		layer, isSent := a.find(layerFiles[i])
		size, isPresent := a.present[want]
		switch {
		case isSent && layer.hash != want:
			return nil, fmt.Errorf("layer %d of image %.12s is damaged", i+1, image.ID)
		case isSent:
			image.Size += layer.size
		case isPresent:
			layer = blob{hash: want, size: size}
		default:
			return nil, fmt.Errorf("the archive lacks layer %d of image %.12s", i+1, image.ID)
		}
		image.layers = append(image.layers, layer)
	}
	return append(images, image), nil
}

// Select makes "podman pull dir:DIR" take this image from the folder of Unpack. Podman ignores the HEALTHCHECK of
// an image in the format of OCI.
func (i Image) Select(dir string) error {
	m := manifest{SchemaVersion: 2, MediaType: "application/vnd.docker.distribution.manifest.v2+json", Layers: []descriptor{}}
	configType := "application/vnd.docker.container.image.v1+json"
	layerType := "application/vnd.docker.image.rootfs.diff.tar"
	if i.IsOCI {
		m.MediaType = "application/vnd.oci.image.manifest.v1+json"
		configType = "application/vnd.oci.image.config.v1+json"
		layerType = "application/vnd.oci.image.layer.v1.tar"
	}
	m.Config = descriptor{MediaType: configType, Digest: "sha256:" + i.ID, Size: i.config.size}
	for _, layer := range i.layers {
		m.Layers = append(m.Layers, descriptor{MediaType: layerType, Digest: "sha256:" + layer.hash, Size: layer.size})
	}
	text, err := json.Marshal(m)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "manifest.json"), text, 0o600)
}

// Layer is a source for Write.
type Layer struct {
	ID   string
	Size int64
	// Copy writes the tar file of the layer. It is nil for a layer that the archive leaves out.
	Copy func(io.Writer) error
}

// Write makes an archive for Unpack from the configuration of an image and its layers, the base first.
func Write(w io.Writer, config []byte, layers []Layer) error {
	out := tar.NewWriter(w)
	add := func(name string, size int64, write func(io.Writer) error) error {
		if err := out.WriteHeader(&tar.Header{Name: name, Size: size, Mode: 0o444}); err != nil {
			return err
		}
		return write(out)
	}
	addText := func(name string, text []byte) error {
		return add(name, int64(len(text)), func(w io.Writer) error { _, err := w.Write(text); return err })
	}
	entry := listEntry{Config: configName}
	for _, l := range layers {
		name := l.ID + ".tar"
		if l.Copy != nil && !slices.Contains(entry.Layers, name) {
			if err := add(name, l.Size, l.Copy); err != nil {
				return fmt.Errorf("layer %.12s: %w", l.ID, err)
			}
		}
		entry.Layers = append(entry.Layers, name)
	}
	list, _ := json.Marshal([]listEntry{entry}) // cannot fail
	return errors.Join(addText(configName, config), addText(listName, list), out.Close())
}
