package deploy_test

import (
	"bytes"
	"context"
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

func (d *poolDisk) Snapshots(_ context.Context, tags ...string) (all []restic.Snapshot, _ error) {
	d.p.mu.Lock()
	defer d.p.mu.Unlock()
	for i, b := range slices.Backward(d.p.backups) {
		s := restic.Snapshot{ID: fmt.Sprint(i), Time: b.time, Tags: b.tags}
		if slices.ContainsFunc(tags, s.HasTag) {
			all = append(all, s)
		}
	}
	slices.SortStableFunc(all, func(a, b restic.Snapshot) int { return b.Time.Compare(a.Time) })
	return all, nil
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
