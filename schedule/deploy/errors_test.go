package deploy_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/clustertest"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/deploy/appdir"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// applyFiles deploys a folder with the given texts, by file name.
func applyFiles(t *testing.T, c *api.Client, application string, files map[string]string) error {
	path := t.TempDir()
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(path, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	dir, err := appdir.Read(t.Context(), path, appdir.Options{Name: application})
	if err != nil {
		return err
	}
	plan, err := deploy.NewPlan(t.Context(), c, dir.Folder, deploy.PlanOptions{})
	if err != nil {
		return err
	}
	return plan.Apply(t.Context(), c, deploy.WaitOptions{})
}

func TestAFaultInAFileHasItsFileAndLine(t *testing.T) {
	const web = "services:\n  web:\n    image: example.com/web:1\n"
	const container = "[Container]\nImage=example.com/web:1\n"
	type files = map[string]string
	for name, c := range map[string]struct {
		files files
		want  string
	}{
		"bad YAML":               {files{"compose.yaml": web + "    ports: a: b\n"}, "[compose.yaml:4]"},
		"unknown key":            {files{"compose.yaml": web + "    imago: web\n"}, "[compose.yaml:4]"},
		"unknown key of x-fleet": {files{"compose.yaml": web + "    x-fleet:\n      Copys: 2\n"}, "[compose.yaml:5]"},
		"bad value in x-fleet":   {files{"compose.yaml": web + "    x-fleet:\n      Copies: many\n"}, "[compose.yaml:5]"},
		"undefined dependency":   {files{"compose.yaml": web + "    depends_on: [db]\n"}, "[compose.yaml:4]"},
		"missing variable":       {files{"compose.yaml": web + "    ports: ['${PORT}:80']\n"}, "[compose.yaml:4]"},
		"required variable":      {files{"compose.yaml": web + "    user: ${WHO:?missing}\n"}, "[compose.yaml:4]"},
		"secret of a service":    {files{"compose.yaml": web + "    x-fleet:\n      Secrets: key\n"}, "[compose.yaml:5]"},
		"secret of a unit":       {files{"web.container": container + "[X-Fleet]\nSecrets=key\n"}, "[web.container:4]"},
		"another application":    {files{"taken.container": container}, "[taken.container:0]"},
		"bad option":             {files{"web.container": container + "[X-Fleet]\nCopies=many\n"}, "[web.container:4]"},
		"bad syntax":             {files{"web.service": "[Service]\nExecStart=/bin/true\n[Unit\n"}, "[web.service:3]"},
		"several": {
			files{"a.container": container + "EnvironmentFile=a.env\n", "b.container": container + "[X-Fleet]\nCopies=many\n"},
			"[a.container:3 b.container:4]",
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client := clustertest.New(t).Client
				if err := applyFiles(t, client, "blog", files{"taken.container": container, "other.container": container}); err != nil {
					t.Fatal(err)
				}
				err := applyFiles(t, client, "shop", c.files)
				if _, ok := errors.AsType[*unit.FileError](err); !ok {
					t.Fatalf("got %v, want a FileError", err)
				}
				var places []string
				for _, fault := range unit.FileErrors(err) {
					places = append(places, fmt.Sprintf("%s:%d", fault.File, fault.Line))
				}
				if text := fakecluster.Printed(t, err); fmt.Sprint(places) != c.want {
					t.Errorf("got %v in %q, want %s", places, text, c.want)
				}
			})
		})
	}
}

func TestAnErrorHasOneKind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, client := t.Context(), clustertest.New(t).Client
		db := map[string]string{"db.container": "[Container]\nImage=example.com/db:1\nVolume=rows:/rows\n[X-Fleet]\nSecrets=key\n"}
		if err := errors.Join(client.SetSecret(ctx, "key", []byte("1")), applyFiles(t, client, "shop", db)); err != nil {
			t.Fatal(err)
		}
		stale, errPlan := deploy.NewDestroyPlan(ctx, client, "shop")
		db["db.container"] += "[Unit]\nDescription=new\n"
		if err := errors.Join(errPlan, applyFiles(t, client, "shop", db)); err != nil {
			t.Fatal(err)
		}
		_, errApplication := deploy.NewDestroyPlan(ctx, client, "blog")
		_, errName := deploy.NewResolver(client, deploy.ResolverOptions{}).Resolve(ctx, "blog")
		_, errMachine := client.MachineStatus(ctx, "m2")
		for name, c := range map[string]struct{ err, want error }{
			"missing unit":        {client.DestroyUnit(ctx, "no.service"), api.ErrNotFound},
			"missing machine":     {errMachine, api.ErrNotFound},
			"missing application": {errApplication, api.ErrNotFound},
			"missing name":        {errName, api.ErrNotFound},
			"missing secret":      {client.RemoveSecret(ctx, "no"), api.ErrNotFound},
			"missing volume":      {client.ForgetVolume(ctx, "no", "m1"), api.ErrNotFound},
			"missing image":       {client.RemoveLoadedImage(ctx, "no"), api.ErrNotFound},
			"secret in use":       {client.RemoveSecret(ctx, "key"), api.ErrConflict},
			"volume in use":       {client.ForgetVolume(ctx, "rows", "m1"), api.ErrConflict},
			"outdated plan":       {stale.Apply(ctx, client, deploy.WaitOptions{}), api.ErrConflict},
		} {
			for _, kind := range []error{api.ErrNotFound, api.ErrConflict, api.ErrUnavailable} {
				if got := errors.Is(c.err, kind); got != (kind == c.want) {
					t.Errorf("%s: got %v, which matches %q: %v, want only %q", name, c.err, kind, got, c.want)
				}
			}
		}
	})
}

func TestAWaitNamesItsLastCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := clustertest.New(t).Client
		options := []api.Option{{Section: "Service", Name: "ExecStart", Value: "/bin/true"}}
		nowhere := append(options, api.Option{Section: "X-Fleet", Name: "MachineMetadata", Value: "disk=ssd"})
		err := errors.Join(
			client.PutUnit(t.Context(), api.Unit{Name: "a.service", Options: nowhere, DesiredState: record.Launched}),
			client.PutUnit(t.Context(), api.Unit{Name: "b.service", Options: options, DesiredState: record.Launched}))
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		for _, c := range []struct {
			wait func(context.Context) error
			want string
		}{
			{func(ctx context.Context) error {
				return deploy.Wait(ctx, client, []string{"a.service"}, deploy.WaitOptions{})
			}, "disk=ssd"},
			{func(ctx context.Context) error { return deploy.WaitForRemoval(ctx, client, "b.service") }, "unit b.service is active on m1"},
			{func(ctx context.Context) error {
				_, err := deploy.WaitForState(ctx, client, "a.service", record.Launched)
				return err
			}, "disk=ssd"},
		} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			err := c.wait(ctx)
			cancel()
			if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want a timeout with %q", err, c.want)
			}
		}
	})
}
