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
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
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
		fakecluster.Run(t, func(w *fakecluster.World) {
			last := &fakecluster.Application{}
			datadriven.RunTest(w.T, path, func(_ *testing.T, d *datadriven.TestData) string {
				out, err := command(w, d, last)
				if err != nil {
					out += fmt.Sprintln("error:", fakecluster.Printed(w.T, err))
				}
				time.Sleep(3 * fakecluster.TTL)
				return out + w.Status()
			})
		})
	})
}

func command(w *fakecluster.World, d *datadriven.TestData, last *fakecluster.Application) (out string, err error) {
	switch ctx := w.Context(); d.Cmd {
	case "apply":
		last.Dir = fakecluster.Files(d.Input)
		o, cat := deploy.PlanOptions{Prune: d.HasArg("prune"), TakeOver: d.HasArg("take-over"), StartEmpty: d.HasArg("start-empty")}, ""
		w.FolderName = ""
		for key, value := range map[string]*string{"dir": &w.FolderName, "name": &o.Application, "owner": &o.Owner, "cat": &cat} {
			d.MaybeScanArgs(w.T, key, value)
		}
		out, err = w.Apply(last.Dir, o)
		if u, missing := w.Registry.Unit(ctx, cat); missing == nil {
			_, bundled := u.File.SplitFiles()
			out += fmt.Sprintf("owner %q, paths %v, files %q\n", u.Profile.Owner, u.Profile.Paths, bundled)
		}
		return out, err
	case "applications":
		all, err := deploy.Applications(ctx, w.Client)
		var rows []string
		for _, name := range slices.Sorted(maps.Keys(all)) {
			rows = append(rows, fmt.Sprintf("{%s %v}", name, all[name]))
		}
		return fmt.Sprintln(rows), err
	case "destroy-application":
		plan, err := deploy.NewDestroyPlan(ctx, w.Client, d.CmdArgs[0].Key)
		if err != nil {
			return "", err
		}
		return w.CarryOut(ctx, plan, nil)
	case "append":
		for name, f := range fakecluster.Files(d.Input) {
			last.Add(name, "%s", strings.TrimSpace(string(f.Data)))
		}
		return w.Apply(last.Dir, deploy.PlanOptions{})
	case "scale":
		return w.Scale(strings.Fields(d.Input))
	case "legacy":
		last.Dir = fakecluster.Files(d.Input)
		storeLegacy(w, last.Dir, d.CmdArgs)
	case "destroy":
		for _, arg := range d.CmdArgs {
			w.OK(w.Client.DestroyUnit(ctx, arg.Key))
		}
	case "drain":
		err = errors.Join(w.Client.Drain(ctx, d.CmdArgs[0].Key), w.Client.SetMachineState(ctx, d.CmdArgs[0].Key, schedule.Open))
	case "off":
		w.PowerOff(d.CmdArgs[0].Key)
	case "on":
		w.PowerOn(d.CmdArgs[0].Key)
	case "forget":
		err = w.Client.ForgetVolume(ctx, d.CmdArgs[0].Key, d.CmdArgs[1].Key)
	default:
		w.Fatalf("unknown command %s", d.Cmd)
	}
	return "", err
}

func storeLegacy(w *fakecluster.World, dir fs.FS, placements []datadriven.CmdArg) {
	ctx := w.Context()
	for id := range w.Daemons {
		w.StartDaemon(id, false)
		defer w.PowerOn(id)
	}
	for _, p := range placements {
		f, err := bundle.ReadFile(dir, p.Key)
		w.OK(err)
		w.OK(w.Registry.CreateUnit(ctx, p.Key, f, record.Launched))
		object, err := json.Marshal(map[string]any{"Name": p.Key, "UnitHash": f.Hash(), "Global": false})
		w.OK(err)
		_, err = w.Store.Update(ctx, recordstore.DefaultPrefix+"job/"+p.Key+"/object", string(object), kv.UpdateOptions{})
		w.OK(errors.Join(err, w.Registry.Schedule(ctx, p.Key, p.Vals[0])))
	}
	time.Sleep(fakecluster.TTL)
}
