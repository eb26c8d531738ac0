//go:build linux

package admission

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/net/netns"
	"github.com/strakeproject/strake/internal/net/privatenet"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// Config connects Run with its machine. All fields are required.
type Config struct {
	Machine  string // ID
	Registry *recordstore.Registry
	// File keeps the policy for a start without a quorum.
	File string
	// Works is called each time that the rules are in place.
	Works func()
}

const (
	// After a change of a unit or an interface of this machine, Run looks for new containers. Each pause is a quarter of the
	// time since that change, within these limits.
	minPause = 250 * time.Millisecond
	maxPause = 15 * time.Second
	// settleTime joins the changes of a rollout.
	settleTime = 50 * time.Millisecond
)

// news is a policy from the store.
type news struct {
	policy  policy
	isLocal bool // a unit of this machine has changed
}

// Run keeps the rules in the kernel until ctx ends, or until it fails. It needs no store. The rules stay afterwards.
//
//	registry ──▶ follow ──▶ policy ──┬──▶ privatenet.ApplyAdmission
//	                          ▼      │
//	                        File     └── addresses of the containers
func Run(ctx context.Context, cfg Config) error {
	keeper, err := privatenet.NewKeeper(privatenet.ApplyAdmission)
	if err != nil {
		return err
	}
	defer keeper.Close()
	p, isKnown := readPolicy(cfg.File)
	ctx, cancel := context.WithCancel(ctx)
	var following sync.WaitGroup
	defer following.Wait()
	defer cancel()
	updates := make(chan news)
	saved := p
	following.Go(func() { follow(ctx, cfg, saved, updates) })

	var census netns.Census
	clients := clientAddresses{}
	for changed := time.Now(); ; {
		if len(p.Servers) > 0 {
			clients.update(census.Containers(time.Now()), p)
		}
		if isKnown {
			if err := keeper.Keep(p.admission(clients)); err != nil {
				return err
			}
		}
		if isKnown && !reflect.DeepEqual(p, saved) {
			if err := p.save(cfg.File); err != nil {
				return fmt.Errorf("save who may reach the private ports: %w", err)
			}
			saved = p
		}
		cfg.Works()

		var again <-chan time.Time
		var inKernel <-chan struct{}
		if len(p.Servers) > 0 { // else no rule needs a repair
			again = time.After(min(max(time.Since(changed)/4, minPause), maxPause))
			inKernel = keeper.Changed()
		}
		select {
		case <-ctx.Done():
			return nil
		case <-again:
		case <-inKernel:
			keeper.Doubt()
			changed = time.Now()
			_ = wait.Sleep(ctx, settleTime) // the start of a container makes dozens of changes
		case n := <-updates:
			p = n.policy
			isKnown = true
			if n.isLocal {
				changed = time.Now()
			}
		}
	}
}

// follow sends a policy after each change of a unit, until ctx ends.
func follow(ctx context.Context, cfg Config, p policy, updates chan<- news) {
	var cache *recordstore.Cache
	err := wait.Until(ctx, func() (err error) {
		cache, err = cfg.Registry.Follow(ctx, recordstore.Scope{States: true})
		return err
	})
	if err != nil {
		return
	}
	defer cache.Close()
	isLocal := func(name string) bool {
		return slices.ContainsFunc(cache.States(name), func(s record.UnitState) bool { return s.Machine == cfg.Machine })
	}
	isLimited := func(name string) bool {
		u, _ := cache.Unit(name)
		return !admitsAll(u.Options)
	}
	for isFirst := true; ; isFirst = false {
		changes := cache.TakeChanges()
		changed := slices.Concat(changes.Units, changes.States)
		// A large cluster without such units must not pay for each change.
		mayMatter := len(changed) > 0 && len(p.Servers) > 0
		if isFirst || mayMatter || slices.ContainsFunc(changed, isLimited) {
			p = newPolicy(cfg.Machine, cache.Units(), cache.States, p)
			select {
			case updates <- news{p, slices.ContainsFunc(changed, isLocal)}:
			case <-ctx.Done():
			}
		}
		_ = wait.Sleep(ctx, settleTime) // the select sees the end of ctx
		select {
		case <-ctx.Done():
			return
		case <-cache.Changed():
		}
	}
}

// admission returns the rules for the containers that run on this machine.
func (p policy) admission(clients clientAddresses) (a privatenet.Admission) {
	groups := map[string]privatenet.Group{}
	for _, service := range slices.Sorted(maps.Keys(clients)) {
		for _, circle := range p.Clients[twin.Original(service)] {
			groups[circle] = privatenet.Group{Clients: slices.Concat(groups[circle].Clients, clients[service])}
		}
	}
	for _, s := range p.Servers {
		server := privatenet.Server{Addr: s.Addr}
		for _, port := range s.Open {
			if port.UDP {
				server.UDP = append(server.UDP, port.Number)
			} else {
				server.TCP = append(server.TCP, port.Number)
			}
		}
		a.Servers = append(a.Servers, server)
		for _, circle := range s.Circles {
			if g, isHere := groups[circle]; isHere {
				g.Servers = append(g.Servers, s.Addr)
				groups[circle] = g
			}
		}
	}
	for _, circle := range slices.Sorted(maps.Keys(groups)) {
		if g := groups[circle]; g.Servers != nil {
			a.Groups = append(a.Groups, g)
		}
	}
	return a
}

// readPolicy reports false for a missing or damaged file. The rules in the kernel then stay until the store answers.
func readPolicy(file string) (p policy, isKnown bool) {
	text, err := os.ReadFile(file)
	if err != nil || json.Unmarshal(text, &p) != nil {
		return policy{}, false
	}
	return p, true
}

// save removes the file if no unit limits its clients.
func (p policy) save(file string) error {
	if len(p.Servers) == 0 {
		if err := os.Remove(file); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	text, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return atomicfile.Write(file, bytes.NewReader(text), atomicfile.Options{Mode: 0o600, Sync: true})
}
