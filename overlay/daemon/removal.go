//go:build linux

package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/overlay"
)

// With WatchNetworks, a network that is deleted in the store disappears from the host. A running
// network removes itself. A network that has failed, or was deleted while flanneld was stopped, cannot:
//
//  1. The backend saves its config in StateDir as soon as it owns the device.
//  2. removeOrphans finds the saved networks that the store no longer has.
//  3. It opens the backend with the saved config, and removes the device, the routes and the rules.

// savedNetwork is the content of the file networkFiles.config.
type savedNetwork struct {
	Prefix string
	Config overlay.NetworkConfig
}

// trackedBackend is a backend that records what its removal needs.
type trackedBackend struct {
	overlay.Backend
	daemon  *Daemon
	network savedNetwork
	path    string // of the saved network
	saved   bool   // Prepare has written path, or has logged why it cannot
}

// keep is a dataplane.Config.Keep.
func (b *trackedBackend) keep(name string, open func() (*os.File, error)) (*os.File, error) {
	return b.daemon.files.keep(b.network.Prefix, name, open)
}

func (b *trackedBackend) Prepare(ctx context.Context) (overlay.Publication, error) {
	pub, err := b.Backend.Prepare(ctx)
	if err != nil || b.saved || !b.daemon.cfg.WatchNetworks {
		return pub, err
	}
	b.saved = true
	text, err := json.Marshal(b.network)
	if err == nil {
		err = replaceFile(b.path, text)
	}
	if err != nil {
		b.daemon.cfg.Logger.Warn("failed to save the network config", "prefix", b.network.Prefix, "err", err)
	}
	return pub, nil
}

func (b *trackedBackend) Remove() error {
	if err := b.Backend.Remove(); err != nil {
		return err
	}
	return atomicfile.Remove(b.path)
}

// removeOrphans removes the saved networks that are not among the given names. None of them may be
// running. The next call retries after a failure.
func (d *Daemon) removeOrphans(ctx context.Context, names []string) {
	files, _ := fs.Glob(os.DirFS(d.cfg.StateDir), "network*.json") // the pattern is valid
	for _, file := range files {
		if err := d.removeIfOrphan(ctx, filepath.Join(d.cfg.StateDir, file), names); err != nil && ctx.Err() == nil {
			d.cfg.Logger.Warn("failed to remove a deleted network", "file", file, "err", err)
		}
	}
}

func (d *Daemon) removeIfOrphan(ctx context.Context, path string, names []string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	var saved savedNetwork
	if err := json.Unmarshal(text, &saved); err != nil {
		return err
	}
	name := kv.Base(saved.Prefix)
	if saved.Prefix != kv.Join(d.cfg.Prefix, name) || slices.Contains(names, name) {
		return nil // daemons with other prefixes share the directory
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	// The names may come from a member that lags behind.
	if _, err := d.cfg.Store.Get(ctx, kv.Join(saved.Prefix, "config"), kv.GetOptions{Quorum: true}); !errors.Is(err, kv.ErrKeyNotFound) {
		return err
	}
	backend, err := d.backend(name, saved.Config, nil)
	if err != nil {
		return err
	}
	defer backend.Close()
	if _, err := backend.Prepare(ctx); err != nil { // fails if another network uses the device now
		return err
	}
	d.cfg.Logger.Info("removing a deleted network", "network", name)
	files := d.filesOf(name)
	return errors.Join(atomicfile.Remove(files.subnet), atomicfile.Remove(files.state), backend.Remove(), d.files.release(saved.Prefix))
}
