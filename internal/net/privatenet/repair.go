//go:build linux

package privatenet

import (
	"encoding/binary"
	"errors"
	"reflect"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/kernel"
)

// repairInterval is the time after which a Keeper looks at the kernel, although it has heard of no change.
const repairInterval = time.Minute

// A Keeper keeps rules in the kernel, and rests while neither changes. One goroutine owns it.
type Keeper[Rules Private | Admission] struct {
	apply    func(Rules) error
	watcher  *kernel.Watcher
	applied  Rules
	repairAt time.Time
}

// NewKeeper takes [ApplyPrivate] or [ApplyAdmission]. Close the Keeper after use.
func NewKeeper[Rules Private | Admission](apply func(Rules) error) (*Keeper[Rules], error) {
	w := kernel.NewWatcher()
	err := errors.Join(
		w.SubscribeNftables(func(uint16, []byte) bool { return true }),
		w.Subscribe(unix.NETLINK_ROUTE, unix.RTMGRP_LINK|unix.RTMGRP_IPV4_IFADDR|unix.RTMGRP_IPV4_ROUTE, isRelevant))
	if err != nil {
		w.Close()
		return nil, err
	}
	return &Keeper[Rules]{apply: apply, watcher: w}, nil
}

// isRelevant leaves out the routes of other programs.
func isRelevant(kind uint16, data []byte) bool {
	if kind != unix.RTM_NEWROUTE && kind != unix.RTM_DELROUTE {
		return true
	}
	var route unix.RtMsg
	_, err := binary.Decode(data, binary.NativeEndian, &route)
	return err != nil || route.Protocol == privateProtocol
}

// Keep applies the rules if they are new, or if the kernel may have lost them.
func (k *Keeper[Rules]) Keep(rules Rules) error {
	select {
	case <-k.Changed():
		k.Doubt()
	default:
	}
	if time.Now().Before(k.repairAt) && reflect.DeepEqual(rules, k.applied) {
		return nil
	}
	k.Doubt()
	if err := k.apply(rules); err != nil {
		return err
	}
	k.applied = rules
	k.repairAt = time.Now().Add(repairInterval)
	return nil
}

// Changed gets an element after a change of the rules, the interfaces or the addresses of the host. A caller that
// takes it must call Doubt.
func (k *Keeper[Rules]) Changed() <-chan struct{} { return k.watcher.Changed() }

// Doubt makes the next Keep look at the kernel.
func (k *Keeper[Rules]) Doubt() { k.repairAt = time.Time{} }

// Close ends the watch. The rules stay.
func (k *Keeper[Rules]) Close() { k.watcher.Close() }
