package quadlet

import (
	"cmp"
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/container/podmanhost"
)

// podmanVersion is the last known version of the generator.
type podmanVersion struct {
	mu       sync.Mutex
	text     string
	modified time.Time // of the generator
}

// Facts implements [unit.FactFinder] with the facts "podman", "apparmor", "docker-volumes" and "owner-ids".
// A known version stays while a package manager replaces the generator, because its loss would evict all containers.
func (r *Runner) Facts(ctx context.Context) (facts map[string]string, err error) {
	v := &r.version
	v.mu.Lock()
	defer v.mu.Unlock()
	if info, missing := os.Stat(r.cfg.Generator); missing == nil && !info.ModTime().Equal(v.modified) {
		var text string
		if text, err = generatorVersion(ctx, r.cfg.Generator); err == nil {
			v.text, v.modified = text, info.ModTime()
		}
	}
	facts = map[string]string{}
	if names := dockerVolumes(); names != "" { // a service with "docker run" needs no Podman
		facts[podmanhost.DockerVolumesFact] = names
	}
	if v.text == "" {
		return facts, err
	}
	facts["podman"] = v.text
	if ids := ownerIDs(); ids != "" {
		facts[ownerIDsFact] = ids
	}
	if podmanhost.AppArmorBlocksSignals(os.DirFS("/")) {
		facts[podmanhost.AppArmorFact] = podmanhost.AppArmorBlocks
	}
	return facts, err
}

// dockerVolumes reads the folder of Docker, whose daemon may be stopped. It leaves out the names beyond 16 KiB.
func dockerVolumes() (names string) {
	var settings struct {
		Root string `json:"data-root"`
	}
	if text, err := os.ReadFile("/etc/docker/daemon.json"); err == nil {
		_ = json.Unmarshal(text, &settings) // Docker does not start with an invalid file
	}
	entries, _ := os.ReadDir(filepath.Join(cmp.Or(settings.Root, "/var/lib/docker"), "volumes")) // most machines have none
	for _, e := range entries {
		if e.IsDir() && !anonymousVolume().MatchString(e.Name()) && len(names) < 16<<10 {
			names += "," + e.Name()
		}
	}
	return strings.TrimPrefix(names, ",")
}
