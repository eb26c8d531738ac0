package deploy_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/internal/copies"
	"github.com/strakeproject/strake/schedule/internal/restic"
)

// savedBackup is an entry of the repository. A poolDisk is also the copies.Repository of its machine.
type savedBackup struct {
	time    time.Time
	tags    []string
	machine string
	tree    *tree
	file    []byte
}

func (d *poolDisk) Save(_ context.Context, dir string, at time.Time, tags []string) (id string, err error) {
	b := savedBackup{time: at, tags: tags, machine: d.id}
	if strings.HasSuffix(dir, ".store") {
		b.file, _ = os.ReadFile(filepath.Join(dir, copies.StoreFile)) // its test notices an error
		dir = ""
	}
	err = d.use(dir, func(t *tree) error {
		if b.tree, id = t, fmt.Sprint(len(d.p.backups)); d.p.repoFailure == nil {
			d.p.backups = append(d.p.backups, b)
		}
		return d.p.repoFailure
	})
	return id, err
}

func (d *poolDisk) Find(_ context.Context, tag string, at time.Time) (restic.Snapshot, error) {
	d.p.mu.Lock()
	defer d.p.mu.Unlock()
	for i, b := range slices.Backward(d.p.backups) {
		lacks := func(tag string) bool { return !slices.Contains(b.tags, tag) }
		if !slices.ContainsFunc(strings.Split(tag, ","), lacks) && (at.IsZero() || !b.time.After(at)) {
			return restic.Snapshot{ID: fmt.Sprint(i), Time: b.time}, nil
		}
	}
	return restic.Snapshot{}, errors.New("no such backup")
}

func (p *pools) backup(id string) savedBackup { i, _ := strconv.Atoi(id); return p.backups[i] }

func (d *poolDisk) Restore(_ context.Context, id, dir string) error {
	return d.use(dir, func(t *tree) error {
		if *t = *d.p.backup(id).tree.clone(); d.p.garbles {
			t.Rows["rows"] = nil
		}
		return nil
	})
}

func (d *poolDisk) Dump(_ context.Context, w io.Writer, id, _ string) error {
	return d.use("", func(*tree) error { _, err := io.Copy(w, bytes.NewReader(d.p.backup(id).file)); return err })
}

func (d *poolDisk) Thin(context.Context) error {
	return d.use("", func(*tree) error { d.p.thinned++; return nil })
}
