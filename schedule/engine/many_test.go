package engine_test

import (
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
)

func TestABadFileReachesOneInstanceAlsoIfTheRequestsAreSlow(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(w.Registry)})
		w.OK(err)
		listener := fakecluster.NewPipes(w.Context())
		go http.Serve(listener, http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodPut {
				time.Sleep(4 * time.Second)
			}
			server.ServeHTTP(out, r)
		}))
		slow, err := api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.Dial, Timeout: time.Minute})
		w.OK(err)
		defer slow.Close()

		dir := w.TempDir()
		names := []string{"web@1.service", "web@2.service", "web@3.service"}
		upload := func(text string) {
			w.OK(os.WriteFile(filepath.Join(dir, "web@.service"), []byte("[Service]\nExecStart=/web\n"+text), 0o644))
			var paths []string
			for _, name := range names {
				paths = append(paths, filepath.Join(dir, name))
			}
			_, err := deploy.UploadAll(w.Context(), slow, paths, deploy.UploadOptions{Replace: []record.State{record.Launched}})
			w.OK(err)
		}
		upload("")
		_, err = deploy.Launch(w.Context(), w.Client, names)
		w.OK(err)
		w.OK(deploy.Wait(w.Context(), w.Client, names, deploy.WaitOptions{}))

		upload("[X-Model]\nFault=exit\n")
		w.Want(deploy.WaitForRollouts(w.Context(), w.Client, names, deploy.WaitOptions{}), "rollout of web@1.service failed: .*")
		w.Want(w.CountStarts(), `map\[web@1.service:\d web@2.service:1 web@3.service:1\]`)
	})
}
