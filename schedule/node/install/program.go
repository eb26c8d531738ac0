//go:build linux

package install

import (
	"context"
	"errors"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/node"
)

// Program is the [node.Program] of strake.service. Its methods are safe for concurrent use.
type Program struct {
	cfg        Config
	path, hash string // of the file of this process

	upgrading  sync.RWMutex          // held while a new program arrives
	incomplete atomic.Pointer[error] // the last result of Complete; nil before the first
}

// Open returns the running program. It reads its file, unless it knows the hash from an earlier start.
func Open(cfg Config) (*Program, error) {
	path, err := os.Executable()
	if err != nil {
		return nil, err
	}
	hash, err := cachedHash(ownProgram, hashFile)
	if err != nil {
		return nil, err
	}
	return &Program{cfg: cfg, path: path, hash: hash}, nil
}

// Describe implements [node.Program]. It does not set the version.
func (p *Program) Describe(r *node.Report) {
	r.Program, r.Switching = p.hash, isSwitching()
	if err := p.incomplete.Load(); err != nil && *err != nil {
		r.Failures[partOldNames] = (*err).Error()
	}
	if reason, err := os.ReadFile(failureFile); err == nil {
		r.RolledBack = strings.TrimSpace(string(reason))
	}
	if !p.upgrading.TryRLock() { // the script may be about to start
		r.Switching = true
		return
	}
	defer p.upgrading.RUnlock()
	if !isSwitching() && exists(guardFile) {
		r.Failures[node.PartUpgrade] = errInterrupted.Error()
	}
}

// Complete installs the files that belong to this version, because an upgrade replaces only the
// program. It waits until the upgrade is final, so that a rollback finds the files of its own version.
// It retries until it succeeds or ctx ends, and Describe reports its failure. Call it once when the node runs.
func (p *Program) Complete(ctx context.Context) {
	isUpgrade := isSwitching()
	for pause := time.Duration(0); ; pause = 3 * time.Second {
		if wait.Sleep(ctx, pause) != nil {
			return
		}
		if wait.Until(ctx, checkFinal) != nil {
			return
		}
		changed, err := installUnits(ctx, p.path, p.cfg.notify)
		if changed {
			// This starts the names if systemd lacks Upholds=. The default job mode would cancel a stop of strake.
			err = systemctl(ctx, "start", "--no-block", "--job-mode=fail", "strake.service")
		}
		if isUpgrade {
			err = errors.Join(err, installLinks(p.path, p.cfg))
		}
		p.incomplete.Store(&err)
		if err == nil {
			return
		}
	}
}
