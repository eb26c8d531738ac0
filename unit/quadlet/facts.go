package quadlet

import (
	"context"
	"os"
	"sync"
	"time"
)

// podmanVersion is the last known version of the generator.
type podmanVersion struct {
	mu       sync.Mutex
	text     string
	modified time.Time // of the generator
}

// Facts implements [unit.FactFinder] with the fact "podman". A known version stays while a package
// manager replaces the generator, because its loss would evict all containers.
func (r *Runner) Facts(ctx context.Context) (facts map[string]string, err error) {
	v := &r.version
	v.mu.Lock()
	defer v.mu.Unlock()
	if info, missing := os.Stat(r.cfg.Generator); missing == nil && !info.ModTime().Equal(v.modified) {
		var text string
		if text, err = Version(ctx, r.cfg.Generator); err == nil {
			v.text, v.modified = text, info.ModTime()
		}
	}
	if v.text == "" {
		return nil, err
	}
	return map[string]string{"podman": v.text}, err
}
