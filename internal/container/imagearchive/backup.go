package imagearchive

import (
	"archive/tar"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// This file has the form of an image in a backup. Each layer is a file, so that a repository stores equal layers once.
// A tar file of the folder is an archive for Unpack and for "podman load". The names put the base last:
//
//	config.json  manifest.json  rootfs-000.tar (the top layer)  rootfs-001.tar ...

const configName, listName = "config.json", "manifest.json"

func layerFile(depth int) string { return fmt.Sprintf("rootfs-%03d.tar", depth) }

// ErrNoSource means that no other machine has an image. A backup that lacks the image returns it, too.
var ErrNoSource = errors.New("no other machine has it")

// Arrange leaves only this image in the folder of Unpack, in the form for a backup. The archive must have had all layers.
func (i Image) Arrange(dir string) error {
	blobs, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	entry := listEntry{Config: configName, IsOCI: i.IsOCI}
	err = os.Link(filepath.Join(dir, i.ID), filepath.Join(dir, configName))
	for n, layer := range i.layers {
		name := layerFile(len(i.layers) - 1 - n)
		entry.Layers = append(entry.Layers, name)
		err = errors.Join(err, os.Link(filepath.Join(dir, layer.hash), filepath.Join(dir, name)))
	}
	for _, b := range blobs {
		err = errors.Join(err, os.Remove(filepath.Join(dir, b.Name())))
	}
	text, _ := json.Marshal([]listEntry{entry}) // cannot fail
	return errors.Join(err, os.WriteFile(filepath.Join(dir, listName), text, 0o600))
}

// Verify compares the tar file of a folder of Arrange with the ID of its image, and writes no file. It adds the good
// layers to verified, and stops reading when all further layers are there.
func Verify(r io.Reader, id string, verified map[string]bool) error {
	entries := tar.NewReader(r)
	var config imageConfig
	text, err := readEntry(entries, configName)
	if err != nil {
		return err
	}
	if fmt.Sprintf("%x", sha256.Sum256(text)) != id || json.Unmarshal(text, &config) != nil {
		return errors.New("its configuration is damaged")
	}
	layers := config.layers()
	var list []listEntry
	if text, err = readEntry(entries, listName); err != nil {
		return err
	}
	if json.Unmarshal(text, &list) != nil || len(list) != 1 || len(list[0].Layers) != len(layers) {
		return errors.New("its list of layers is damaged")
	}
	for depth := 0; slices.ContainsFunc(layers, func(layer string) bool { return !verified[layer] }); depth++ {
		if err := nextEntry(entries, layerFile(depth)); err != nil {
			return err
		}
		hash := sha256.New()
		if _, err := io.Copy(hash, entries); err != nil {
			return err
		}
		top := layers[len(layers)-1]
		if fmt.Sprintf("%x", hash.Sum(nil)) != top {
			return fmt.Errorf("its layer %d is damaged", len(layers))
		}
		verified[top] = true
		layers = layers[:len(layers)-1]
	}
	return nil
}

func nextEntry(entries *tar.Reader, name string) error {
	h, err := entries.Next()
	isOther := err == nil && path.Base(h.Name) != name
	if isOther || errors.Is(err, io.EOF) {
		return fmt.Errorf("its file %s is missing", name)
	}
	return err
}

func readEntry(entries *tar.Reader, name string) ([]byte, error) {
	if err := nextEntry(entries, name); err != nil {
		return nil, err
	}
	return io.ReadAll(io.LimitReader(entries, maxJSON))
}

// imageConfig is the file whose hash is the ID of an image.
type imageConfig struct {
	Architecture, OS string
	RootFS           struct {
		DiffIDs []string `json:"diff_ids"`
	}
}

// layers returns their IDs, the base first.
func (c imageConfig) layers() (ids []string) {
	for _, digest := range c.RootFS.DiffIDs {
		ids = append(ids, strings.TrimPrefix(digest, "sha256:"))
	}
	return ids
}
