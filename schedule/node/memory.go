//go:build linux

package node

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/schedule/internal/base/wording"
	"github.com/strakeproject/strake/schedule/internal/machine/hostinfo"
	"github.com/strakeproject/strake/schedule/record"
)

// memoryWatch has the warnings about the units that have lost a process for lack of memory.
type memoryWatch struct {
	finder   hostinfo.MemoryKills // owned by lookForMemoryKills
	kills    map[string]time.Time // likewise
	warnings atomic.Pointer[[]record.Finding]
}

func (w *memoryWatch) findings() []record.Finding {
	if all := w.warnings.Load(); all != nil {
		return *all
	}
	return nil
}

func (n *Node) lookForMemoryKills(ctx context.Context) error {
	kills, err := n.memory.finder.Find(ctx)
	if err != nil || maps.EqualFunc(kills, n.memory.kills, time.Time.Equal) {
		return err
	}
	units, err := n.registry.Units(ctx)
	if err != nil {
		return nil // the part "store" reports that, and the last warnings stay
	}
	latest := map[string]time.Time{}
	for service, at := range kills {
		if service = twin.Original(service); at.After(latest[service]) {
			latest[service] = at
		}
	}
	var all []record.Finding
	name := n.id.Self().Name
	for _, u := range units {
		at, isKilled := latest[cmp.Or(u.Profile.Service, u.Name)]
		if !isKilled {
			continue
		}
		all = append(all, record.Finding{
			Code:    code.UnitOutOfMemory,
			Subject: u.Name,
			Machine: name,
			Text:    fmt.Sprintf("%s has run out of memory on %s: the kernel has killed one of its processes at %s", u.Name, name, wording.Time(at)),
			Advice:  "Raise its limit, such as mem_limit, or give the machine more memory. See: fleetctl journal " + u.Name,
		})
	}
	n.memory.kills = kills
	n.memory.warnings.Store(&all)
	return nil
}
