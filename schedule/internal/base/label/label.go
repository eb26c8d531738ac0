// Package label has the keys by which rules select a machine, and the name of a machine. It lies below package record.
package label

import (
	"cmp"
	"fmt"
	"strconv"

	"github.com/strakeproject/strake/schedule/constraint"
)

// PoolFact is the fact of a machine that can keep a pool, and ResticFact of one that can make backups.
const PoolFact, ResticFact = "btrfs", "restic"

// PoolLacksFact names the thing that a machine without PoolFact lacks, such as "loop devices".
const PoolLacksFact = "pool-lacks"

// Keys of Machine.Facts.
const (
	// ServicesFact is set if the machine carries out Expose= and Host=.
	ServicesFact = "services"
	// OverlayFact has the address of the machine in the overlay network.
	OverlayFact = "overlay"
	// OpenStoreFact is set if root can use the store without a certificate.
	OpenStoreFact = "open-store"
)

// ID is the label by which the rules of a Layout name a machine that has Supplies.
const ID = "machine-id"

// NameFact is the key of the name in Machine.Facts.
const NameFact = "hostname"

// MachineName returns the name to print for a machine with a NameFact, which may be empty.
func MachineName(host, id string) string {
	name := cmp.Or(host, id[:min(len(id), 8)])
	if quoted := strconv.Quote(name); quoted[1:len(quoted)-1] != name {
		return quoted
	}
	return name
}

// BothOf returns a requirement that needs two others, which may be nil.
func BothOf(own, added *constraint.Expr) *constraint.Expr {
	if own == nil || added == nil {
		return cmp.Or(own, added)
	}
	both, err := constraint.Parse(fmt.Sprintf("(%s) && %s", own, added))
	if err != nil { // it is nested too deeply
		return own
	}
	return both
}
