package transfer_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/sweep"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/data/transfer"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/testing/containertest"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// disks gives each machine of a world real files. Each running unit appends rows to its volumes, and
// fails the test if an earlier row is missing.
type disks struct {
	*fakecluster.World
	dir     string
	rows    map[string]int               // by volume; guarded by world.mu
	volumes map[*unit.File][]unit.Volume // saves parsing at each write; guarded by world.mu
}

type modelDisk struct {
	unit.Runner
	containertest.Base
	dir     string
	arrived func(unit.Volume)
}

var _ unit.Containers = modelDisk{}

func (d modelDisk) InspectVolume(_ context.Context, v unit.Volume) (string, []byte, error) {
	return filepath.Join(d.dir, v.Name), nil, nil
}

func (d modelDisk) DefineVolume(_ context.Context, v unit.Volume, _ []byte) error {
	d.arrived(v)
	return nil
}

const shopWithData = `-- db.container --
[Container]
Image=db
Volume=rows:/rows
Volume=/srv/shop:/shop
[X-Fleet]
Prefer=hostname=m1
[X-Model]
StopTime=2s
-- app.service --
[Unit]
Requires=db.service
[Service]
ExecStart=/app
StateDirectory=app
[X-Fleet]
Pin=first
Prefer=hostname=m1
`

func simulateDisks(t *testing.T, test func(d *disks)) {
	dir, err := os.MkdirTemp("/dev/shm", "") // each copy syncs its whole file system
	defer os.RemoveAll(dir)
	var space syscall.Statfs_t
	if err != nil || syscall.Statfs(dir, &space) != nil || space.Bavail < 1<<16 {
		dir = t.TempDir()
	}
	fakecluster.Run(t, func(w *fakecluster.World) {
		d := &disks{World: w, dir: dir, rows: map[string]int{}, volumes: map[*unit.File][]unit.Volume{}}
		w.Configure = func(cfg *agent.Config) {
			cfg.Machine.Endpoint, cfg.Host.Copier = "https://"+cfg.Machine.ID, d.copier((*recordstore.Registry)(cfg.Registry), cfg.Machine.ID)
		}
		w.EnableHealing()
		go func() {
			for tick := time.Tick(500 * time.Millisecond); ; d.write() {
				select {
				case <-tick:
				case <-w.Context().Done():
					return
				}
			}
		}()
		w.Deploy(shopWithData)
		test(d)
	})
}

func (d *disks) copier(reg *recordstore.Registry, id string) *transfer.Copier {
	return transfer.New(reg, modelDisk{dir: filepath.Join(d.dir, id), arrived: func(v unit.Volume) { d.Swap(id, v.Name, fakecluster.DataCopy{}) }}, id, d)
}

func (d *disks) RoundTrip(r *http.Request) (*http.Response, error) {
	response := httptest.NewRecorder()
	d.copier(d.Registry, r.Host).ServeHTTP(response, r)
	delay := time.Second
	if r.URL.Query().Get("part") == "files" {
		delay = 3 * time.Second
	}
	select {
	case <-time.After(delay):
	case <-r.Context().Done():
		return nil, io.ErrUnexpectedEOF
	}
	d.Mu.Lock()
	defer d.Mu.Unlock()
	if d.Machines[r.Host] == nil || d.Cut[r.Host] {
		response.Body.Truncate(response.Body.Len() / 2)
	}
	return response.Result(), nil
}

func (d *disks) write() {
	d.Mu.Lock()
	defer d.Mu.Unlock()
	for id, m := range d.Machines {
		for _, u := range m.Units {
			if u.IsDown() || d.Failed() {
				continue
			}
			if d.volumes[u.File] == nil {
				d.volumes[u.File] = unit.ProfileOf(u.Name, u.File).Volumes
			}
			for _, v := range d.volumes[u.File] {
				path := filepath.Join(d.dir, id, v.Name, "table")
				rows, _ := os.ReadFile(path)
				err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, append(rows, 'x'), 0o600))
				if err != nil || len(rows) != d.rows[v.Name] {
					d.Errorf("%s on %s finds %d rows in %s, want %d (%v)", u.Name, id, len(rows), v.Name, d.rows[v.Name], err)
				}
				d.rows[v.Name]++
			}
		}
	}
}

func (d *disks) move(from, to string) error {
	ctx, cancel := context.WithTimeout(d.Context(), time.Hour)
	defer cancel()
	return d.Client.MoveVolume(ctx, "rows", from, to, nil)
}

// begin requests the move to m2, and returns when it is in a phase.
func (d *disks) begin(phase record.MovePhase) (batch string) {
	batch, err := d.Registry.RequestVolumeMove(d.Context(), "rows", "m1", "m2")
	d.OK(err)
	for {
		moves, err := d.Registry.Moves(d.Context())
		if d.OK(err); moves[0].Phase == phase {
			return batch
		}
		if time.Sleep(50 * time.Millisecond); moves[0].Finished() {
			d.Fatalf("the move has ended before %s: %+v", phase, moves[0])
		}
	}
}

// site returns the machines of both units and of all records, without repetitions.
func (d *disks) site() string {
	all := []string{d.Where("db.container"), d.Where("app.service")}
	volumes, err := d.Registry.Volumes(d.Context())
	d.OK(err)
	for _, v := range volumes {
		if !v.Forgotten {
			all = append(all, v.Machine)
		}
	}
	return strings.Join(slices.Compact(all), ",")
}

func TestAVolumeMoveLosesNoRowWhereverItIsInterrupted(t *testing.T) {
	faults := map[string]func(d *disks, id string){
		"restart":   func(d *disks, id string) { d.PowerOn(id) },
		"reboot":    func(d *disks, id string) { d.PowerOff(id); time.Sleep(4 * time.Second); d.PowerOn(id) },
		"outage":    func(d *disks, id string) { d.PowerOff(id); time.Sleep(time.Minute); d.PowerOn(id) },
		"partition": func(d *disks, id string) { d.SetCut(id, true); time.Sleep(time.Minute); d.SetCut(id, false) },
	}
	const ms = time.Millisecond
	for phase, delays := range map[record.MovePhase][]time.Duration{
		record.MovePreparing: {0}, record.MoveStopping: {500 * ms}, record.MoveCopying: {7000 * ms, 12000 * ms}, record.MoveStarting: {0, 200 * ms, 2000 * ms},
	} {
		for _, delay := range delays {
			for name, id := range sweep.Pairs(sweep.Names(faults), []string{"m1", "m2", "m3"}) { // one of them has the engine
				fault := faults[name]
				t.Run(fmt.Sprint(phase, "+", delay, "/", name, "/", id), func(t *testing.T) {
					t.Parallel()
					simulateDisks(t, func(d *disks) {
						d.begin(phase)
						time.Sleep(delay)
						fault(d, id)
						time.Sleep(time.Minute)
						d.Want(d.site(), "m1|m2")
						d.OK(d.move(d.site(), "m2"))
						d.Want(d.site(), "m2")
					})
				})
			}
		}
	}
}

func TestAVolumeStaysWhereItWasLastWrittenAndCanMoveBack(t *testing.T) {
	simulateDisks(t, func(d *disks) {
		d.SetBroken("m2", true)
		d.Want(d.move("m1", "m2"), ".*has failed.*the data stays there.*fleetctl volume move rows m1")
		d.OK(d.move("m2", "m1"))
		time.Sleep(time.Minute)
		d.Want(d.site(), "m1")
		tables, _ := filepath.Glob(d.dir + "/*/rows*/table")
		d.Want(tables, `\S*m1/rows/table \S*m1/rows.kept-1/table \S*m2/rows/table.`)
	})
}

func TestTheFoldersAboveAMovedVolumeKeepTheirOwners(t *testing.T) {
	simulateDisks(t, func(d *disks) {
		owner := cmp.Or(os.Getuid(), 1500) // only root can give a folder away
		d.OK(errors.Join(os.Chown(d.dir+"/m1/srv", owner, -1), os.Chmod(d.dir+"/m1/srv", 0o750)))
		d.OK(d.move("m1", "m2"))
		var got syscall.Stat_t
		if d.OK(syscall.Stat(d.dir+"/m2/srv", &got)); int(got.Uid) != owner || got.Mode&0o777 != 0o750 {
			t.Errorf("the folder has the owner %d and the mode %o", got.Uid, got.Mode)
		}
	})
}

func TestAVolumeMoveAlsoWaitsForUnitsThatWereDown(t *testing.T) {
	for isBroken, want := range map[bool]string{false: "<nil>", true: "(?s).*unit db.container .*"} {
		simulateDisks(t, func(d *disks) {
			d.SetBroken("m2", true)
			d.Want(d.move("m1", "m2"), ".*failed.*")
			d.SetBroken("m1", isBroken)
			left, err := deploy.MoveVolume(d.Limited(), d.Client, "rows", "m2", "m1", nil)
			d.Want(err, want)
			d.Want(len(left), "3")
			d.Want(d.site(), ",?m1") // a broken unit runs nowhere
		})
	}
}

func TestAVolumeMoveWaitsForItsUnitsAfterItsRecordWasReplaced(t *testing.T) {
	simulateDisks(t, func(d *disks) {
		d.SetBroken("m2", true)
		d.Want(d.move("m1", "m2"), ".*failed.*")
		d.SetBroken("m1", true)
		later := record.Move{Cause: record.MoveVolume, From: "m1", To: "m3", Phase: record.MoveCancelled, Volumes: []unit.Volume{{Name: "rows"}}}
		left, err := deploy.MoveVolume(d.Limited(), d.Client, "rows", "m2", "m1", func(step string) {
			if strings.Contains(step, ": complete") {
				d.OK(d.Registry.AddMove(d.Context(), later))
			}
		})
		d.Want(err, ".*unit db.container .* on m1.*")
		d.Want(len(left), "3")
	})
}

func TestVolumesMoveWithoutLoadedUsers(t *testing.T) {
	simulateDisks(t, func(d *disks) {
		for _, name := range []string{"app.service", "db.container"} {
			d.OK(d.Registry.SetDesiredState(d.Context(), name, record.Inactive))
		}
		d.OK(d.move("m1", "m2"))
		d.Deploy(shopWithData)
		d.Want(d.site(), "m2")

		err := errors.Join(d.Client.DestroyUnit(d.Context(), "app.service"), d.Client.DestroyUnit(d.Context(), "db.container"))
		d.OK(errors.Join(err, d.move("m2", "m3"), d.Client.MoveVolume(d.Context(), "/var/lib/app", "m2", "m3", nil)))
		d.Deploy(shopWithData)
		d.Want(d.site(), "m3")

		d.Deploy(strings.Replace(shopWithData, "Volume=rows:/rows\n", "", 1))
		before := d.CountStarts()
		d.OK(d.move("m3", "m1"))
		d.Want(d.CountStarts() == before, "true")
	})
}

func TestNothingStopsForAnImpossibleVolumeMove(t *testing.T) {
	const other = "-- other.container --\n[Container]\nImage=x\n"
	for want, prepare := range map[string]func(d *disks){
		"the target has other data in": func(d *disks) { d.OK(os.MkdirAll(d.dir+"/m2/srv/shop/mine", 0o700)) },
		"m2 takes no units":            func(d *disks) { d.OK(d.Client.SetMachineState(d.Context(), "m2", schedule.Cordoned)) },
		"m2 has no room":               func(d *disks) { d.Deploy(other + "[X-Fleet]\nMachineMetadata=hostname=m2\nConflicts=db.*") },
		"other.container exclude m2":   func(d *disks) { d.Deploy(other + "Volume=rows:/r\n[X-Fleet]\nMachineID=m1") },
		"does not move with it":        func(d *disks) { d.Deploy(other + "Volume=rows:/r\n[X-Fleet]\nMachineID=m1\nPin=no") },
		"m2 has its own data":          func(d *disks) { d.Deploy(other + "Volume=/srv:/r\n[X-Fleet]\nMachineID=m2\nUntie=/srv") },
		"no such file.*volume forget": func(d *disks) {
			d.Deploy(other + "Volume=rows:/r\nVolume=never:/n")
			d.OK(d.Registry.SetDesiredState(d.Context(), "other.container", record.Inactive))
			time.Sleep(time.Minute)
			d.OK(os.RemoveAll(d.dir + "/m1/never"))
		},
		"needs the mutual TLS": func(d *disks) { d.Configure = nil; d.PowerOn("m2") },
		"a link leads /srv/shop/big out of /srv/shop": func(d *disks) {
			d.OK(errors.Join(os.Mkdir(d.dir+"/m1/disk", 0o700), os.Symlink("../../disk", d.dir+"/m1/srv/shop/big")))
			d.Deploy(other + "Volume=/srv/shop/big:/b")
		},
		"/alias is another name for files in /srv/shop": func(d *disks) {
			d.OK(errors.Join(os.Mkdir(d.dir+"/m1/srv/shop/part", 0o700), os.Symlink("srv/shop/part", d.dir+"/m1/alias")))
			d.Deploy(other + "Volume=rows:/r\nVolume=/alias:/a")
		},
		"has a volume of Docker": func(d *disks) {
			d.Deploy("-- x.service --\n[Service]\nExecStart=/usr/bin/docker run -v rows:/r x\n[X-Fleet]\nPin=first")
		},
		"would move without its data": func(d *disks) {
			d.Deploy("-- x.service --\n[Unit]\nRequires=db.service\n[Service]\nExecStart=/x\nStateDirectory=x")
		},
	} {
		simulateDisks(t, func(d *disks) {
			prepare(d)
			d.Want(d.move("m1", "m2"), ".*"+want+".*")
			d.Want(d.CountStarts()+d.Where("db.container"), ".*db.container:1.*m1")
		})
	}
}

func TestANewUserOrACordonEndsTheCopy(t *testing.T) {
	for _, interrupt := range []func(d *disks){
		func(d *disks) { d.Deploy("-- late.container --\n[Container]\nImage=x\nVolume=rows:/r") },
		func(d *disks) { d.OK(d.Client.SetMachineState(d.Context(), "m2", schedule.Cordoned)) },
	} {
		simulateDisks(t, func(d *disks) {
			d.begin(record.MoveCopying)
			time.Sleep(7 * time.Second)
			interrupt(d)
			time.Sleep(time.Minute)
			d.Want(d.site(), "m1")
		})
	}
}

func TestFilesAreServedOnlyWhileTheirMoveIsCopying(t *testing.T) {
	simulateDisks(t, func(d *disks) {
		status := func(machine, batch string, volume int) int {
			w := httptest.NewRecorder()
			d.copier(d.Registry, machine).ServeHTTP(w, httptest.NewRequest(http.MethodGet, fmt.Sprintf("/?part=files&batch=%s&volume=%d", batch, volume), nil))
			return w.Code
		}
		d.Want(status("m1", d.begin(record.MovePreparing), 0), "404")
		d.Want(status("m1", d.begin(record.MoveStopping), 0), "404")
		batch := d.begin(record.MoveCopying)
		d.Want([]int{status("m1", batch, 0), status("m1", batch, 3), status("m1", batch, -1), status("m1", "other", 0), status("m2", batch, 0)}, ".200( 404)+.")
		d.Want(status("m1", d.begin(record.MoveStarting), 0), "404")
	})
}

func TestAWriteToAVolumeThatIsCopiedAlreadyFailsTheMove(t *testing.T) {
	simulateDisks(t, func(d *disks) {
		d.begin(record.MoveCopying)
		time.Sleep(7 * time.Second)
		_, err := os.Stat(d.dir + "/m2/rows/table")
		d.OK(errors.Join(err, os.WriteFile(d.dir+"/m1/rows/late", nil, 0o600)))
		d.Want(d.move("m1", "m2"), ".*another program has changed.*")
		d.Want(d.site(), "m1")
	})
}

func TestAVolumeMovesWithTheVolumesInsideIt(t *testing.T) {
	simulateDisks(t, func(d *disks) {
		d.Deploy("-- other.container --\n[Container]\nImage=x\nVolume=/srv/shop/part:/p")
		d.OK(d.move("m1", "m2"))
		d.Want(d.site()+d.Where("other.container"), "m2m2")
	})
}

func TestARestoredStoreStartsNoUnitOnTheCopyThatAMoveHasLeft(t *testing.T) {
	for _, hasEpochs := range []bool{true, false} {
		simulateDisks(t, func(d *disks) {
			backup, err := d.Store.Get(d.Context(), recordstore.DefaultPrefix+"/volumes", kv.GetOptions{Recursive: true})
			d.OK(err)
			d.OK(d.move("m1", "m2"))
			for _, id := range []string{"m1", "m2", "m3"} {
				d.PowerOff(id)
			}
			for _, n := range backup.Node.Nodes {
				if !hasEpochs { // as from an earlier release
					n.Value = regexp.MustCompile(`,"epoch":"[^"]*"`).ReplaceAllString(n.Value, "")
				}
				_, err = d.Store.Set(d.Context(), n.Key, n.Value, kv.SetOptions{})
				d.OK(err)
			}
			d.OK(d.Registry.Repin(d.Context(), "app.service", "m1"))
			for _, name := range []string{"app.service", fakecluster.DB} {
				d.OK(d.Registry.Reschedule(d.Context(), name, "m2", "m1"))
			}
			d.EnableHealing()
			d.Want(d.Problems(), `.*waits for its data on m1: volume rows is an old copy: the data has moved to m2 \| To use .*: fleetctl volume accept rows m2.*`)
			d.Want(d.move("m1", "m3"), ".*on the source: volume .* is an old copy.*")
			d.OK(d.Client.AcceptVolume(d.Context(), "rows", "m1", "m2"))
			d.Want(d.Problems()+d.site(), "m2")
		})
	}
}

func TestNoUnitStartsOnAnOldCopyOfForgottenData(t *testing.T) {
	const waits = `.*db.container: waits for its data on m1: volume rows is an old copy of forgotten data \| To start empty, remove .*fleetctl volume accept rows`
	leaves := map[string]func(w *fakecluster.World){
		"the copy has its epoch": func(*fakecluster.World) {},
		"a move has marked it":   func(w *fakecluster.World) { w.Swap("m1", "rows", fakecluster.DataCopy{Mark: epoch.Left("m2")}) },
	}
	waysOn := map[string]func(w *fakecluster.World){
		"remove": func(w *fakecluster.World) { w.Swap("m1", "rows") },
		"accept": func(w *fakecluster.World) { w.OK(w.Client.AcceptVolume(w.Context(), "rows", "m1", "m1")) },
	}
	for how, leave := range leaves {
		for way, goOn := range waysOn {
			t.Run(how+"/"+way, func(t *testing.T) {
				fakecluster.Run(t, func(w *fakecluster.World) {
					w.Deploy(strings.Replace(fakecluster.DbOnM1, "Volume=/srv/wal:/wal\n", "", 1))
					w.PowerOff("m1")
					time.Sleep(2 * fakecluster.TTL)
					w.Swap("m2", "rows", fakecluster.DataCopy{})
					w.OK(w.Client.AcceptVolume(w.Context(), "rows", "m1", "m2"))
					leave(w)
					w.PowerOn("m1")
					w.Want(w.Problems()+w.Where(fakecluster.DB), "m2")

					w.PowerOff("m2")
					time.Sleep(2 * fakecluster.TTL)
					w.OK(w.Client.ForgetVolume(w.Context(), "rows", "m2"))
					w.Want(w.Problems(), "(?s)"+waits+".*")
					w.Want(w.StartsOf(fakecluster.DB), "2")
					goOn(w)
					time.Sleep(time.Minute)
					w.Want(w.Where(fakecluster.DB)+fmt.Sprint(w.StartsOf(fakecluster.DB)), "m13")
				})
			})
		}
	}
}

func TestAnAcceptNamesTheOldCopiesThatItTakes(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(fakecluster.DbOnM1 + strings.NewReplacer("db", "other", "rows", "pages", "wal", "log").Replace(fakecluster.DbOnM1))
		w.OK(w.Client.SetDesiredState(w.Context(), fakecluster.DB, record.Loaded))
		time.Sleep(fakecluster.TTL)
		w.HaveFiles(fakecluster.Presences{
			"m2 rows":     {Exists: true, Mark: epoch.Left("m1")},
			"m2 /srv/wal": {Exists: true, Mark: "1999-12-31T00:00:00Z/X"},
			"m2 pages":    {Exists: true, Mark: epoch.Left("m1")},
		}, "")
		records, err := w.Client.Volumes(w.Context())
		w.OK(err)
		others, err := deploy.AcceptVolume(w.Context(), w.Client, records[len(records)-1], "m2", deploy.AcceptOptions{})
		w.OK(err)
		w.Want(others, `\[volume /srv/wal is an old copy, which came here at 1999-12-31T00:00:00Z volume rows is an old copy\]`)
	})
}

func TestDataThatAMoveHasBroughtIsMissedBeforeItsFirstStart(t *testing.T) {
	simulateDisks(t, func(d *disks) {
		for _, name := range []string{"app.service", fakecluster.DB} {
			d.OK(d.Registry.SetDesiredState(d.Context(), name, record.Inactive))
		}
		d.OK(d.move("m1", "m2"))
		d.Swap("m2", "rows")
		d.OK(d.Registry.SetDesiredState(d.Context(), fakecluster.DB, record.Launched))
		d.Want(d.Problems(), ".*waits for its data on m2: volume rows is missing.*")
	})
}
