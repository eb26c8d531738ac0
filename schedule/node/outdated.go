//go:build linux

package node

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/internal/status/outdated"
	"github.com/strakeproject/strake/schedule/record"
)

// whyOutdated returns why the store may have had old states of a machine at some moment of a span, or "".
// The span ends with the request for the report, whose result it gets.
func whyOutdated(r fullReport, err error, span time.Duration) string {
	switch {
	case err != nil:
		return outdated.Silent
	case r.CurrentFor != nil && *r.CurrentFor <= span:
		return outdated.Behind
	}
	return ""
}

// findOutdated is parts.NodeConfig.Outdated. It asks only registered machines, so a dead one delays it only briefly.
func (n *Node) findOutdated(ctx context.Context) (map[string]string, error) {
	registered, err := n.registry.Machines(ctx)
	if err != nil {
		return nil, err
	}
	found := map[string]string{}
	var mu sync.Mutex // guards found
	var asking sync.WaitGroup
	for _, m := range n.id.Machines() {
		isRegistered := slices.ContainsFunc(registered, func(r record.Machine) bool { return r.ID == m.ID })
		if !isRegistered || m.ID == n.id.Self().ID {
			continue
		}
		asking.Go(func() {
			if reason := n.askOutdated(ctx, m); reason != "" {
				mu.Lock()
				defer mu.Unlock()
				found[m.ID] = reason
			}
		})
	}
	asking.Wait()
	return found, ctx.Err()
}

func (n *Node) askOutdated(ctx context.Context, m trust.Machine) string {
	return outdated.Await(ctx, func() string {
		asked := time.Now()
		r, err := n.fetchReport(ctx, m, reportPath+"?"+briefQuery)
		return whyOutdated(r, err, time.Since(asked))
	})
}
