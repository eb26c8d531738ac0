package agent_test

import (
	"errors"
	"net/http"
	"path"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/registry"
)

const slowToStop = "-- a.service --\n[Service]\nExecStart=/bin/a\n[X-Model]\nStopTime=30s\n"

func TestASlowStopIsNoFailure(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(slowToStop)
		begin := time.Now()
		stopping, err := deploy.Stop(w.Context(), w.Client, []string{"a.service"})
		w.OK(err)
		w.OK(stopping.Check(w.Context(), w.Client, "a.service"))
		w.Want(time.Since(begin), "0s")
		w.OK(stopping.Wait(w.Limited(), w.Client, "a.service"))
		w.Want(time.Since(begin), `3\d(\.\d+)?s`)
	})
}

func TestEachWaitFailsIfNothingStopsTheUnit(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(slowToStop)
		first, err := deploy.Stop(w.Context(), w.Client, []string{"a.service"})
		w.OK(err)
		w.OK(first.Wait(w.Limited(), w.Client, "a.service"))
		w.Deploy("-- b.service --\n[Unit]\nRequires=a.service\n[Service]\nExecStart=/bin/b\n[X-Model]\nNeeds=a.service\n")

		stopping, err := deploy.Stop(w.Context(), w.Client, []string{"a.service"})
		w.OK(err)
		for call, err := range map[string]error{
			"Wait":  stopping.Wait(w.Limited(), w.Client, "a.service"),
			"Check": stopping.Check(w.Limited(), w.Client, "a.service"),
		} {
			if !errors.Is(err, deploy.ErrStillRuns) {
				w.Errorf("%s: got %v, want ErrStillRuns", call, err)
			}
		}
	})
}

func TestStopChangesNothingIfItRefusesAUnit(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(slowToStop + "-- b@.service --\n[Service]\nExecStart=/bin/b\n")
		for name, want := range map[string]error{"b@.service": deploy.ErrInactive, "c.service": recordstore.ErrUnitNotFound} {
			_, err := deploy.Stop(w.Context(), w.Client, []string{"a.service", name})
			if !errors.Is(err, want) {
				w.Errorf("%s: got %v, want %v", name, err, want)
			}
		}
		time.Sleep(time.Minute)
		w.Want(w.Where("a.service"), "m.")
	})
}

func TestRestartWorksOnAServerWithoutMoves(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(slowToStop)
		old := clientWithMoves(w, func(out http.ResponseWriter, _ *http.Request, _ http.Handler) {
			out.WriteHeader(http.StatusNotImplemented)
		})
		w.OK(deploy.Restart(w.Limited(), old, []string{"a.service"}, nil))
		w.OK(deploy.Wait(w.Limited(), old, []string{"a.service"}, deploy.WaitOptions{}))
		w.Want(w.CountStarts(), `map\[a.service:2\]`)
	})
}

// clientWithMoves returns a client of a server whose route /moves is replaced.
func clientWithMoves(w *fakecluster.World, handle func(out http.ResponseWriter, r *http.Request, server http.Handler)) *api.Client {
	server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(w.Registry)})
	w.OK(err)
	listener := fakecluster.NewPipes(w.Context())
	go http.Serve(listener, http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost && path.Base(r.URL.Path) == "moves" {
			handle(out, r, server)
		} else {
			server.ServeHTTP(out, r)
		}
	}))
	client, err := api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.Dial})
	w.OK(err)
	w.Cleanup(func() { client.Close() })
	return client
}
