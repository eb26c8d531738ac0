//go:build linux

package machines_test

import (
	"context"
	"net/http/httptest"
	"os"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/engine"
	"github.com/strakeproject/strake/schedule/fleet"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
	"github.com/strakeproject/strake/unit/quadlet"
	"github.com/strakeproject/strake/unit/systemd"
)

func TestAProgramRunsAService(t *testing.T) {
	t.Parallel()
	if !inMachine(t) {
		return
	}
	ctx, f := limited(t), parseUnit(t, "[Service]\nExecStart=/bin/sleep infinity\n")
	r, err := systemd.Open(ctx, systemd.Config{})
	ok(t, err)
	defer r.Close()
	err = r.Load(ctx, unit.Unit{Name: "hello.service", File: f})
	ok(t, err)
	err = r.Start(ctx, "hello.service")
	ok(t, err)
	awaitUnit(ctx, t, r, "hello.service", "active/running")
}

func TestAProgramRunsAContainer(t *testing.T) {
	t.Parallel()
	if !inDebianMachine(t) {
		return
	}
	const text = "[Container]\nImage=localhost/web\nRunInit=yes\n"
	runHere(t, makeImage)
	ok(t, os.Mkdir("shop", 0o755)) // on the disk of the machine
	ok(t, os.WriteFile("shop/web.container", []byte(text), 0o644))
	const get = "podman exec systemd-web wget -q -O - http://127.0.0.1/"
	const count = "echo containers: $(podman ps --all --quiet | wc -l)"

	t.Run("with a runner", func(t *testing.T) {
		ctx := limited(t)
		systemdRunner := openRunner(ctx, t)
		defer systemdRunner.Close()
		r, err := quadlet.Open(ctx, quadlet.Config{Runner: systemdRunner})
		ok(t, err)
		f, err := bundle.ReadFile(os.DirFS("shop"), "web.container")
		ok(t, err)
		err = r.Load(ctx, unit.Unit{Name: "web.container", File: f})
		ok(t, err)
		err = r.Start(ctx, "web.container")
		ok(t, err)
		awaitHere(t, get, "ok")
		unload(ctx, t, r, "web.container")
		awaitHere(t, count, "containers: 0")
	})

	// The engine places a container only on a machine that has reported its version of Podman.
	t.Run("with an agent and an engine", func(t *testing.T) {
		ctx, reg := limited(t), newRegistry(t)
		services := openRunner(ctx, t)
		t.Cleanup(func() { services.Close() })
		runner, err := quadlet.Open(ctx, quadlet.Config{Runner: services})
		ok(t, err)
		m, err := fleet.ThisMachine()
		ok(t, err)
		m.Metadata = map[string]string{"disk": "ssd"}
		a, err := agent.New(agent.Config{Registry: reg, Runner: runner, Machine: m})
		ok(t, err)
		e, err := engine.New(engine.Config{Registry: reg, MachineID: m.ID})
		ok(t, err)
		background(t, a.Run)
		background(t, e.Run)

		ok(t, reg.CreateUnit(ctx, "web.container", parseUnit(t, text+"[X-Fleet]\nMachineMetadata=disk=ssd\n"), record.Launched))
		awaitHere(t, get, "ok")
		ok(t, a.Shutdown(ctx))
		awaitHere(t, count, "containers: 0")
	})

	t.Run("with a Fleet that has only a Registry", func(t *testing.T) {
		ctx := limited(t)
		f, err := fleet.Open(ctx, fleet.Config{Registry: newRegistry(t)})
		ok(t, err)
		t.Cleanup(f.Close)
		background(t, func(ctx context.Context) error { return f.Run(ctx) })
		select {
		case <-f.Joined():
		case <-ctx.Done():
			t.Fatal("the machine has not joined")
		}
		server := httptest.NewServer(f.API())
		defer server.Close()
		client, err := api.NewClient(api.ClientConfig{Endpoint: server.URL})
		ok(t, err)
		defer client.Close()

		folder, err := deploy.ReadDir("shop")
		ok(t, err)
		plan, err := deploy.NewPlan(ctx, client, folder, deploy.PlanOptions{})
		ok(t, err)
		err = plan.Apply(ctx, client, deploy.WaitOptions{Timeout: time.Minute})
		ok(t, err)
		awaitHere(t, get, "ok")
	})
}
