package deploy_test

import (
	"errors"
	"net/http"
	"path"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/registry"
)

const slowToStop = "-- a.service --\n[Service]\nExecStart=/bin/a\n[X-Model]\nStopTime=30s\n"

func TestASlowStopIsNoFailure(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(slowToStop)
		begin := time.Now()
		stopping, err := deploy.Stop(w.Context(), w.client, []string{"a.service"})
		w.ok(err)
		w.ok(stopping.Check(w.Context(), w.client, "a.service"))
		w.want(time.Since(begin), "0s")
		w.ok(stopping.Wait(w.limited(), w.client, "a.service"))
		w.want(time.Since(begin), `3\d(\.\d+)?s`)
	})
}

func TestEachWaitFailsIfNothingStopsTheUnit(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(slowToStop)
		first, err := deploy.Stop(w.Context(), w.client, []string{"a.service"})
		w.ok(err)
		w.ok(first.Wait(w.limited(), w.client, "a.service"))
		w.deploy("-- b.service --\n[Unit]\nRequires=a.service\n[Service]\nExecStart=/bin/b\n[X-Model]\nNeeds=a.service\n")

		stopping, err := deploy.Stop(w.Context(), w.client, []string{"a.service"})
		w.ok(err)
		for call, err := range map[string]error{
			"Wait":  stopping.Wait(w.limited(), w.client, "a.service"),
			"Check": stopping.Check(w.limited(), w.client, "a.service"),
		} {
			if !errors.Is(err, deploy.ErrStillRuns) {
				w.Errorf("%s: got %v, want ErrStillRuns", call, err)
			}
		}
	})
}

func TestStopChangesNothingIfItRefusesAUnit(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(slowToStop + "-- b@.service --\n[Service]\nExecStart=/bin/b\n")
		for name, want := range map[string]error{"b@.service": deploy.ErrInactive, "c.service": recordstore.ErrUnitNotFound} {
			_, err := deploy.Stop(w.Context(), w.client, []string{"a.service", name})
			if !errors.Is(err, want) {
				w.Errorf("%s: got %v, want %v", name, err, want)
			}
		}
		time.Sleep(time.Minute)
		w.want(w.where("a.service"), "m.")
	})
}

func TestRestartWorksOnAServerWithoutMoves(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(slowToStop)
		old := w.clientWithMoves(func(out http.ResponseWriter, _ *http.Request, _ http.Handler) {
			out.WriteHeader(http.StatusNotImplemented)
		})
		w.ok(deploy.Restart(w.limited(), old, []string{"a.service"}, nil))
		w.ok(deploy.Wait(w.limited(), old, []string{"a.service"}, deploy.WaitOptions{}))
		w.want(w.countStarts(), `map\[a.service:2\]`)
	})
}

// clientWithMoves returns a client of a server whose route /moves is replaced.
func (w *world) clientWithMoves(handle func(out http.ResponseWriter, r *http.Request, server http.Handler)) *api.Client {
	server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(w.reg)})
	w.ok(err)
	listener := newPipes(w.Context())
	go http.Serve(listener, http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost && path.Base(r.URL.Path) == "moves" {
			handle(out, r, server)
		} else {
			server.ServeHTTP(out, r)
		}
	}))
	client, err := api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.dial})
	w.ok(err)
	w.Cleanup(func() { client.Close() })
	return client
}
