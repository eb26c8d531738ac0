//go:build linux

package transfer

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/strakeproject/strake/schedule/internal/data/filetree"
	"github.com/strakeproject/strake/unit"
)

// This file gives the files of one volume to another. The stream has the manifest in one line, and then the tree.

// SendVolume writes a volume of a snapshot, or for the empty name a volume outside the pool. It fails if the files change
// meanwhile.
func (p Pooled) SendVolume(ctx context.Context, w io.Writer, snapshot string, v unit.Volume) (err error) {
	var path string
	var m manifest
	if snapshot == "" {
		path, m, err = p.describe(ctx, v)
	} else {
		path, m, err = p.pathOf(snapshot, v.Name)
	}
	if err != nil {
		return err
	}
	if err := json.NewEncoder(w).Encode(m); err != nil {
		return err
	}
	return filetree.Send(ctx, w, path)
}

// ReceiveVolume is a Filler for the output of SendVolume.
func (Pooled) ReceiveVolume(ctx context.Context, r io.Reader, dir, volume string) error {
	in := bufio.NewReader(r)
	line, err := in.ReadBytes('\n')
	if err != nil {
		return err
	}
	folder := filepath.Join(dir, Folder(volume))
	if err := cmp.Or(os.Mkdir(folder, 0o700), os.WriteFile(filepath.Join(folder, manifestName), line, 0o600)); err != nil {
		return err
	}
	return filetree.Receive(ctx, in, filepath.Join(folder, dataName), func(int64) {})
}

// FillAs adds a volume to a subvolume's layout in dir. It has the files that a Filler brings for another volume.
func (Pooled) FillAs(ctx context.Context, dir, from string, to unit.Volume, fill Filler) error {
	aside := filepath.Join(dir, ".incoming")
	if err := os.Mkdir(aside, 0o700); err != nil {
		return err
	}
	defer os.RemoveAll(aside)
	if err := fill(ctx, aside); err != nil {
		return err
	}
	return moveVolume(filepath.Join(aside, Folder(from)), dir, to)
}

// RenameVolumes gives each volume of a subvolume its next name. Those names differ from all present ones.
func (p Pooled) RenameVolumes(name string, next map[string]unit.Volume) error {
	dir := p.Path(name)
	for from, to := range next {
		if err := moveVolume(filepath.Join(dir, Folder(from)), dir, to); err != nil {
			return fmt.Errorf("volume %s: %w", from, err)
		}
	}
	return nil
}

// moveVolume makes the folder of a volume that of another one in dir.
func moveVolume(folder, dir string, to unit.Volume) error {
	var m manifest
	text, err := os.ReadFile(filepath.Join(folder, manifestName))
	if err := cmp.Or(err, json.Unmarshal(text, &m)); err != nil {
		return fmt.Errorf("%s: %w", manifestName, err)
	}
	text, _ = json.Marshal(manifest{Volume: to, Settings: m.Settings, Private: m.Private}) // cannot fail
	if err := os.WriteFile(filepath.Join(folder, manifestName), text, 0o600); err != nil {
		return err
	}
	return os.Rename(folder, filepath.Join(dir, Folder(to.Name)))
}
