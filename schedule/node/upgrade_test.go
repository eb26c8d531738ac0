//go:build linux

package node_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/node"
)

const switchTime = 15 * time.Second

// slowProgram needs switchTime for each file.
type slowProgram struct {
	mu    sync.Mutex
	hash  string
	began time.Time
}

func (p *slowProgram) Describe(r *node.Report) {
	p.mu.Lock()
	defer p.mu.Unlock()
	r.Program = p.hash
	r.Switching = !p.began.IsZero() && time.Since(p.began) < switchTime
}

func (p *slowProgram) Replace(_ context.Context, _ *node.Client, content io.Reader) error {
	text, err := io.ReadAll(content)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.hash = fmt.Sprintf("%x", sha256.Sum256(text))
	p.began = time.Now()
	return err
}

func TestTheSparesFollowTheFirstMachineOfAnUpgradeTogether(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		programs := map[string]*slowProgram{}
		var first *node.Node
		for _, name := range strings.Fields("a b c d e f") {
			cfg := config(t, name)
			programs[name] = new(slowProgram)
			cfg.Program = programs[name]
			if n := start(t, cfg, first); first == nil {
				first = n
			}
		}
		awaitStatus(t, first, "a up; b up; c up; d up; e up; f up")
		begin := time.Now()
		var turns []string
		_, err := first.Upgrade(t.Context(), []byte("program"), node.UpgradeOptions{Done: func(m trust.Machine, _, _ node.Report) {
			turns = append(turns, fmt.Sprint(int(programs[m.Name].began.Sub(begin)/switchTime), m.Name))
		}})
		slices.Sort(turns)
		if got, want := strings.Join(turns, " "), "0f 1d 1e 2c 3b 4a"; got != want || err != nil {
			t.Errorf("got the turns %s and %v, want %s", got, err, want)
		}
	})
}
