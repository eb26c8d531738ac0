package deploy_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit/bundle"
)

// Each file of testdata/cluster runs in a cluster of its own. Each command is followed by the status.
//
//	apply [prune]        apply the folder in the input; also: dir=NAME, name=NAME, take-over, start-empty, owner=USER, cat=UNIT
//	applications         list them; destroy-application NAME
//	append               append the input to the files of the last folder, and apply it
//	scale                set the numbers of instances in the input, such as web=3
//	legacy UNIT=MACHINE  store and place the folder in the input as 0.1.0 does, and then upgrade
//	destroy UNIT...      also: drain, off and on MACHINE, forget VOLUME MACHINE
func TestClusterTranscripts(t *testing.T) {
	t.Parallel()
	datadriven.Walk(t, "testdata/cluster", func(t *testing.T, path string) {
		simulate(t, func(w *world) {
			last := &application{}
			datadriven.RunTest(w.T, path, func(_ *testing.T, d *datadriven.TestData) string {
				out, err := w.command(d, last)
				if err != nil {
					out += fmt.Sprintln("error:", printed(w.T, err))
				}
				time.Sleep(3 * ttl)
				return out + w.status()
			})
		})
	})
}

func (w *world) command(d *datadriven.TestData, last *application) (out string, err error) {
	switch ctx := w.Context(); d.Cmd {
	case "apply":
		last.dir = files(d.Input)
		o, cat := deploy.PlanOptions{Prune: d.HasArg("prune"), TakeOver: d.HasArg("take-over"), StartEmpty: d.HasArg("start-empty")}, ""
		w.folderName = ""
		for key, value := range map[string]*string{"dir": &w.folderName, "name": &o.Application, "owner": &o.Owner, "cat": &cat} {
			d.MaybeScanArgs(w.T, key, value)
		}
		out, err = w.apply(last.dir, o)
		if u, missing := w.reg.Unit(ctx, cat); missing == nil {
			_, bundled := u.File.SplitFiles()
			out += fmt.Sprintf("owner %q, paths %v, files %q\n", u.Profile.Owner, u.Profile.Paths, bundled)
		}
		return out, err
	case "applications":
		all, err := deploy.Applications(ctx, w.client)
		var rows []string
		for _, name := range slices.Sorted(maps.Keys(all)) {
			rows = append(rows, fmt.Sprintf("{%s %v}", name, all[name]))
		}
		return fmt.Sprintln(rows), err
	case "destroy-application":
		plan, err := deploy.NewDestroyPlan(ctx, w.client, d.CmdArgs[0].Key)
		if err != nil {
			return "", err
		}
		return w.carryOut(ctx, plan, nil)
	case "append":
		for name, f := range files(d.Input) {
			last.add(name, "%s", strings.TrimSpace(string(f.Data)))
		}
		return w.apply(last.dir, deploy.PlanOptions{})
	case "scale":
		return w.scale(strings.Fields(d.Input))
	case "legacy":
		last.dir = files(d.Input)
		w.storeLegacy(last.dir, d.CmdArgs)
	case "destroy":
		for _, arg := range d.CmdArgs {
			w.ok(w.client.DestroyUnit(ctx, arg.Key))
		}
	case "drain":
		err = errors.Join(w.client.Drain(ctx, d.CmdArgs[0].Key), w.client.SetMachineState(ctx, d.CmdArgs[0].Key, schedule.Open))
	case "off":
		w.powerOff(d.CmdArgs[0].Key)
	case "on":
		w.powerOn(d.CmdArgs[0].Key)
	case "forget":
		err = w.client.ForgetVolume(ctx, d.CmdArgs[0].Key, d.CmdArgs[1].Key)
	default:
		w.Fatalf("unknown command %s", d.Cmd)
	}
	return "", err
}

func (w *world) storeLegacy(dir fs.FS, placements []datadriven.CmdArg) {
	ctx := w.Context()
	for id := range w.daemons {
		w.startDaemon(id, false)
		defer w.powerOn(id)
	}
	for _, p := range placements {
		f, err := bundle.ReadFile(dir, p.Key)
		w.ok(err)
		w.ok(w.reg.CreateUnit(ctx, p.Key, f, record.Launched))
		object, err := json.Marshal(map[string]any{"Name": p.Key, "UnitHash": f.Hash(), "Global": false})
		w.ok(err)
		_, err = w.store.Update(ctx, recordstore.DefaultPrefix+"job/"+p.Key+"/object", string(object), kv.UpdateOptions{})
		w.ok(errors.Join(err, w.reg.Schedule(ctx, p.Key, p.Vals[0])))
	}
	time.Sleep(ttl)
}

func (w *world) status() (out string) {
	o, err := w.reg.Overview(w.Context())
	w.ok(err)
	volumes, err := w.client.Volumes(w.Context())
	w.ok(err)
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, u := range o.Units {
		out += fmt.Sprintf("= %s %s, starts: %d\n", u.Name, u.Verdict.On(u.Verdict.Machine), w.starts[u.Name])
		if u.Rollout != nil && u.Rollout.State == record.RolloutFailed && u.Hash == u.Rollout.Old {
			out += "  has its old file\n"
		}
	}
	slices.SortFunc(volumes, func(a, b record.Volume) int { return strings.Compare(a.Name+" "+a.Machine, b.Name+" "+b.Machine) })
	for _, v := range volumes {
		if !v.Forgotten {
			out += fmt.Sprintln("= data", v.Name, "on", v.Where())
		}
	}
	for _, n := range o.Notices {
		out += fmt.Sprintf("= notice (problem %v): %s\n", n.Problem, n.Message())
	}
	return out
}
