package deploy_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/deploy/appdir"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
)

func projectOnDisk(t testing.TB, text string) (dir string) {
	dir = t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte("name: shop\n"+text), 0o644); err != nil {
		t.Fatal(err)
	}
	return dir
}

func withReplicas(replicas int) string {
	const text = `services:
  db: {image: db, volumes: ['./data:/data']}
  web:
    image: web
    scale: %d
    depends_on: [db]
    environment: {LEVEL: '${LEVEL:-info}'}
    volumes: [/cache]
`
	return fmt.Sprintf(text, replicas)
}

func TestAProjectPastTheLimitIsRefusedBeforeItsTranslation(t *testing.T) {
	text := "services:\n  a: {image: 'not an image'}\n" // only a translation finds that fault
	for i := range record.MaxReleaseUnits / 1000 {
		text += fmt.Sprintf("  s%02d: {image: web, scale: 1000}\n", i)
	}
	_, err := appdir.Read(t.Context(), projectOnDisk(t, text), appdir.Options{})
	want := fmt.Sprintf("compose.yaml: line 4: service s00: scale: the project would have %d units, and the limit is %d", record.MaxReleaseUnits+1, record.MaxReleaseUnits)
	if !strings.HasPrefix(fmt.Sprint(err), want) {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestReadingEndsWithItsContext(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := appdir.Read(ctx, projectOnDisk(t, withReplicas(1000)), appdir.Options{}); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v, want the end of the context", err)
	}
}

// BenchmarkDryRun has the two steps of "fleetctl apply -n" for a new project. The time for one replica must not grow.
func BenchmarkDryRun(b *testing.B) {
	store := memory.New()
	defer store.Close()
	server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(recordstore.New(store, recordstore.Config{}))})
	if err != nil {
		b.Fatal(err)
	}
	client, err := server.Client(api.ClientConfig{})
	if err != nil {
		b.Fatal(err)
	}
	defer client.Close()
	for _, replicas := range []int{100, 1000} {
		path := projectOnDisk(b, withReplicas(replicas))
		var dir appdir.Dir
		measure := func(step string, run func() error) {
			b.Run(fmt.Sprint(step, "/", replicas), func(b *testing.B) {
				for b.Loop() {
					if err := run(); err != nil {
						b.Fatal(err)
					}
				}
				b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(b.N*replicas), "µs/replica")
			})
		}
		read := func() (err error) {
			dir, err = appdir.Read(b.Context(), path, appdir.Options{})
			return err
		}
		if err := read(); err != nil {
			b.Fatal(err)
		}
		measure("read", read)
		measure("plan", func() error {
			_, err := deploy.NewPlan(b.Context(), client, dir.Folder, deploy.PlanOptions{})
			return err
		})
	}
}
