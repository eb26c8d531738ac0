//go:build linux

package restic

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/host/command"
)

// This file has the backups of container images. Each image has one backup, which all histories share. It has no end by
// age: it stays while any backup in the repository names its ID.
const (
	// ImageTag marks the backup of an image.
	ImageTag = "strake:image"
	imageTag = "image:" // the ID

	// namesFile has the IDs that a backup names, one a line. namesTag has the hash of that file, so that Thin reads
	// equal files once. A tag for each ID would bloat all lists.
	namesFile = "images.txt"
	namesTag  = "images:"
)

// ImageTags returns SaveOptions.Tags for the image with an ID.
func ImageTags(id string) []string { return []string{imageTag + id, ImageTag} }

// Image returns the ID of the image that the backup has, or "".
func (s Snapshot) Image() string {
	if !s.HasTag(ImageTag) {
		return ""
	}
	return s.value(imageTag)
}

// NameImages adds a file to a folder, and returns a tag. A backup of the folder with that tag keeps these images.
func NameImages(dir string, ids []string) (tag string, _ error) {
	var text []byte
	for _, id := range slices.Sorted(slices.Values(ids)) {
		text = append(text, id+"\n"...)
	}
	return fmt.Sprintf("%s%.12x", namesTag, sha256.Sum256(text)), os.WriteFile(filepath.Join(dir, namesFile), text, 0o600)
}

// unnamedImages returns the IDs of the backups of images that no backup names. A cluster saves an image before the backup
// that names it. So an image stays until its history has a later such backup.
func (r Repository) unnamedImages(ctx context.Context) (ids []string, _ error) {
	all, err := r.list(ctx, command.NoLimit)
	if err != nil || !slices.ContainsFunc(all, func(s Snapshot) bool { return s.Image() != "" }) {
		return nil, err
	}
	isNamed := map[string]bool{} // by the ID of an image
	isRead := map[string]bool{}  // by the hash of a file
	last := map[string]int64{}   // the highest number that names images, by history
	for _, s := range all {
		hash := s.value(namesTag)
		if hash == "" {
			continue
		}
		last[s.History] = max(last[s.History], s.Number())
		if isRead[hash] {
			continue
		}
		var text strings.Builder
		if err := r.Dump(ctx, &text, s.ID, namesFile); err != nil {
			return nil, fmt.Errorf("all images stay: %w", err)
		}
		isRead[hash] = true
		for id := range strings.FieldsSeq(text.String()) {
			isNamed[id] = true
		}
	}
	for _, s := range all {
		if s.Image() != "" && !isNamed[s.Image()] && s.Number() < last[s.History] {
			ids = append(ids, s.ID)
		}
	}
	return ids, nil
}
