package fakecluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/data/copies"
	"github.com/strakeproject/strake/schedule/internal/data/transfer"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file is like steps.go, for a cluster with pools.

const EightDays = 8 * 24 * time.Hour

func (p *Pools) DataEvents() (texts []string) {
	events, err := p.Registry.Events(p.Context(), time.Time{})
	p.OK(err)
	for _, e := range events {
		if e.Kind == record.EventData {
			texts = append(texts, e.Text)
		}
	}
	return texts
}

// ShopWith is a database with some options, and a tied service with data of its own.
func ShopWith(options string) string {
	return DbOnM1 + options + "\n" + AppOfDB + "[Service]\nStateDirectory=app\n[X-Fleet]\nPin=first\nPrefer=hostname=m1\n"
}

func (p *Pools) Groups() record.VolumeGroups {
	all, err := p.Registry.VolumeGroups(p.Context())
	p.OK(err)
	return all
}

func (p *Pools) Group() record.VolumeGroup {
	all := p.Groups()
	return all[slices.IndexFunc(all, func(g record.VolumeGroup) bool { return g.Has("rows") })]
}

func (p *Pools) EnableBackups() {
	p.OK(p.Registry.SetSecret(p.Context(), copies.SecretName, []byte("{}")))
	p.OK(p.Registry.UpdateRepository(p.Context(), func(r *record.Repository) {
		r.Address = "there"
		r.KeyFetched = true
		r.Round++
	}))
	time.Sleep(10 * time.Second)
}

func RunStrake(t *testing.T, test func(p *Pools)) {
	RunPools(t, func(p *Pools) {
		p.GuardData()
		test(p)
	})
}

func (p *Pools) BackUp() error { return p.Client.BackupNow(p.Limited(), nil) }

func (p *Pools) SetIdle(isIdle bool) { p.Locked(func() { p.IsIdle = isIdle }) }

// Migrates is the model of a job that changes the data of the database.
const Migrates = "Migrates=rows\nNeeds=db.container"

// Migrations returns how often the job has run, and how many of its runs with Migrates= the live data has.
func (p *Pools) Migrations() string {
	p.Helper()
	time.Sleep(time.Minute)
	return fmt.Sprint(p.StartsOf("migrate.service"), " runs, ", len(p.RowsOn("rows", Damage)), " on the data")
}

// BackupsOf lets a server read the repository.
type BackupsOf struct{ *copies.Keeper }

func (k BackupsOf) Backups(ctx context.Context, g record.VolumeGroup) ([]record.RecoveryPoint, error) {
	return k.BackupPoints(ctx, g)
}

func (d *PoolDisk) Erase(_ context.Context, v unit.Volume) error {
	return d.use("", func(*Tree) error {
		if d.RefusesErasure {
			return errors.New("a container has it")
		}
		delete(d.Plain.Rows, v.Name)
		delete(d.Shown, v.Name)
		delete(d.P.Copies, Place{d.id, v.Name})
		return nil
	})
}

func (d *PoolDisk) RemoveNetwork(_ context.Context, name string) error {
	d.P.Locked(func() { d.Removed = append(d.Removed, name) })
	return nil
}

func (d *PoolDisk) RemoveImages(_ context.Context, ids []string) error {
	d.P.Locked(func() { d.Removed = append(d.Removed, ids...) })
	return nil
}

func (d *PoolDisk) SendVolume(_ context.Context, w io.Writer, snapshot string, v unit.Volume) error {
	var rows []int
	err := d.use(snapshot, func(t *Tree) error {
		if t == nil {
			t = d.Plain
		}
		rows = t.Rows[v.Name]
		return nil
	})
	if err != nil {
		return err
	}
	return json.NewEncoder(w).Encode(rows)
}

func (d *PoolDisk) ReceiveVolume(ctx context.Context, r io.Reader, dir, volume string) error {
	var rows []int
	var delay time.Duration
	d.P.Locked(func() { delay = d.P.CopyTime })
	if err := errors.Join(json.NewDecoder(r).Decode(&rows), wait.Sleep(ctx, delay), d.MakeRoom(ctx, nil)); err != nil {
		return err
	}
	return d.use(dir, func(t *Tree) error {
		t.Rows[volume] = rows
		d.P.Borrowed++
		return nil
	})
}

func (d *PoolDisk) FillAs(ctx context.Context, dir, from string, to unit.Volume, fill transfer.Filler) error {
	aside, err := d.withTree("incoming", Tree{}.Clone(), func(dir string) error { return fill(ctx, dir) })
	if err != nil {
		return err
	}
	return d.use(dir, func(t *Tree) error {
		*t = *t.Clone()
		t.Rows[to.Name] = aside.Rows[from]
		t.Volumes = append(slices.Clip(t.Volumes), to)
		return nil
	})
}

func (d *PoolDisk) RenameVolumes(name string, next map[string]unit.Volume) error {
	return d.change(name, func(t *Tree) error {
		rows := map[string][]int{}
		t.Volumes = nil
		for _, from := range slices.Sorted(maps.Keys(next)) {
			rows[next[from].Name] = t.Rows[from]
			t.Volumes = append(t.Volumes, next[from])
		}
		t.Rows = rows
		return nil
	})
}

// Damage is the key in tree.Rows that a unit with the option Migrates= of its model sets, as soon as it starts.
const Damage = "damage"

// Migrate changes the live data of the volumes that a starting unit names, on any machine. The caller holds the lock.
func (p *Pools) Migrate(u *ModelUnit) {
	for _, volume := range u.Get("Migrates") {
		for _, d := range p.Disks {
			if t := d.At(volume); t != nil && t != d.Plain {
				t.Rows[Damage] = append(slices.Clip(t.Rows[Damage]), p.Clock)
				t.Version++
			}
		}
	}
}

// Version returns the shop with a web server on m3. Only the application connects that unit with the data.
func Version(options, web string) string {
	return ShopWith(options) + "-- web.service --\n[Service]\nExecStart=/web\n[X-Fleet]\nMachineID=m3\n[X-Model]\n" + web + "\n"
}

// Migration returns a job beside the database.
func Migration(model string) string {
	return "-- migrate.service --\n[Unit]\nRequires=db.service\n[Service]\nType=oneshot\n[X-Fleet]\nOnce=yes\n[X-Model]\nRunTime=1s\n" + model + "\n"
}

func (p *Pools) OpenShop(text string) {
	p.Helper()
	p.FolderName = "shop"
	p.Deploy(text)
	time.Sleep(80 * time.Second)
}

func (p *Pools) Undo(kept string) error {
	q := record.Recovery{Volume: "rows"}
	q.Kept = kept
	_, err := deploy.UndoUpdate(p.Limited(), p.Client, q, deploy.RecoverOptions{Accept: func(deploy.VolumeRecovery) bool { return true }})
	return err
}

func (p *Pools) Acknowledged(volume string) (rows []int) {
	p.Locked(func() { rows = slices.Clone(p.Rows[volume]) })
	return rows
}

func (p *Pools) RowsOn(volume, key string) (rows []int) {
	p.Helper()
	groups := p.Groups()
	g := groups[slices.IndexFunc(groups, func(g record.VolumeGroup) bool { return g.Has(volume) })]
	p.Locked(func() { rows = p.Disks[g.Machine].At(volume).Rows[key] })
	return rows
}

// WantUndone requires the files of a folder, no damage, and some rows.
func (p *Pools) WantUndone(text string, rows []int) {
	p.Helper()
	p.Want(p.Problems(), "")
	p.Want(p.RowsOn("rows", Damage), `\[\]`)
	live := p.RowsOn("rows", "rows")
	if len(live) < len(rows) || !slices.Equal(live[:len(rows)], rows) {
		p.Errorf("got the rows %v, want them to begin with %v", live, rows)
	}
	changes, err := p.Apply(Files(text), deploy.PlanOptions{})
	p.OK(err)
	if strings.Contains(changes, "replace") || strings.Contains(changes, "start") {
		p.Errorf("the old folder still has changes: %s", changes)
	}
}

func (p *Pools) Points() (kinds []string) {
	p.Helper()
	list, err := p.Client.RecoveryPoints(p.Context(), "rows", p.Group().Machine)
	p.OK(err)
	for _, point := range list.Points {
		kinds = append(kinds, string(point.Kind))
	}
	return kinds
}

// PointsOfReleases returns a text such as "1 before 2 2 before 3 back".
func (p *Pools) PointsOfReleases() string {
	var all []string
	for _, k := range p.Group().Kept {
		if k.Update == nil {
			continue
		}
		all = append(all, fmt.Sprint(k.Update.Release, " before ", k.Update.By))
		if k.Update.IsBack {
			all = append(all, "back")
		}
	}
	return strings.Join(all, " ")
}

// NumberedShop has a migration that changes the data, from the second version on.
func NumberedShop(number int) string {
	model := fmt.Sprint("Version=", number)
	if number == 1 {
		return Version("Copies=1", model) + Migration(model)
	}
	return Version("Copies=1", model) + Migration(model+"\n"+Migrates)
}
