//go:build linux

package node

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/schedule/internal/data/pool"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit/quadlet"
)

// fillingPercent is the use of a disk above which it gets a warning.
const fillingPercent = 90

// ownDisk is a path that this machine writes, with the condition that follows from a fault of its disk. The disk
// of a volume gives no condition, because other units do not need it.
type ownDisk struct {
	path      string
	condition record.Condition
}

// systemDisks returns the paths that all units need.
func (c *Config) systemDisks() []ownDisk {
	all := []ownDisk{{c.Dir, record.CannotWrite}}
	if _, err := os.Stat(quadlet.DefaultGenerator); err == nil && c.ownsHost() && !c.Self.Witness {
		all = append(all, ownDisk{quadlet.DefaultDataDir, record.CannotWrite}, ownDisk{podmanhost.StorageDir(), record.CannotContain})
	}
	return all
}

// lookAtDisks starts a look at the disks of the system, and at those of the volumes in use.
func (n *Node) lookAtDisks(ctx context.Context) error {
	all := n.cfg.systemDisks()
	active, _ := n.units.Agent.ActiveUnits(ctx) // the part "unit states" reports the error
	for _, u := range active {
		for _, v := range u.Profile.Volumes {
			if filepath.IsAbs(v.Name) && !v.ReadOnly && !slices.Contains(all, ownDisk{path: v.Name}) {
				all = append(all, ownDisk{path: v.Name})
			}
		}
	}
	var paths []string
	for _, d := range all {
		paths = append(paths, d.path)
	}
	n.disks.Look(paths...)
	n.ownDisks.Store(&all)
	return nil
}

// judgeDisks returns the conditions that follow from the disks, and the warnings. It names each disk once.
func (n *Node) judgeDisks() (conditions record.Conditions, warnings []record.Finding) {
	conditions, seen := record.Conditions{}, map[string]bool{}
	all := n.ownDisks.Load()
	if all == nil {
		return conditions, nil
	}
	for _, d := range *all {
		s := n.disks.State(d.path)
		key := fmt.Sprint(s.Device, s.Fault)
		warn := func(kind record.FindingCode, fault, advice string) {
			name := n.id.Self().Name
			warnings = append(warnings, record.Finding{
				Code:    kind,
				Subject: d.path,
				Machine: name,
				Text:    fmt.Sprintf("the disk of %s on %s %s", d.path, name, fault),
				Advice:  advice,
			})
		}
		switch {
		case seen[key]:
		case s.Fault != "" && d.condition != "":
			conditions[d.condition] = fmt.Sprintf("the disk of %s %s", d.path, s.Fault)
		case s.Fault != "":
			warn(code.DiskFailed, s.Fault, "Units keep data there. On that machine, see: df -h, df -i, and journalctl -k")
		case s.Used > fillingPercent:
			fault := fmt.Sprintf("is filling up: %d %% is used, and %d MiB are free", s.Used, s.Free>>20)
			warn(code.DiskFilling, fault, fillingAdvice(s.Device))
		}
		seen[key] = true
	}
	return conditions, warnings
}

// fillingAdvice says how to free space on a device. It names the pool if the device has its image.
func fillingAdvice(device uint64) string {
	if freeInPool(device) == 0 {
		return "Free some space there. See: df -h, df -i, and podman system df"
	}
	return "Free some space there, also in the volumes and the kept data of the pool. See: fleetctl volume list, df -h, df -i, and podman system df"
}

// freeInPool returns the free space of a device that the image of the pool holds.
func freeInPool(device uint64) uint64 { return uint64((&pool.Pool{Dir: poolDir}).FreeOn(device)) }

// conditions is parts.NodeConfig.Conditions.
func (n *Node) conditions(context.Context) record.Conditions {
	all, _ := n.judgeDisks()
	if reason := n.router.Trouble(); reason != "" {
		all[record.CannotServe] = reason
	}
	if n.cfg.ownsHost() && isServiceDisabled(os.DirFS("/etc/systemd/system")) {
		all[record.BootDisabled] = "strake.service is disabled"
	}
	return all
}

// isServiceDisabled looks at the folder with the units of the administrator. Package install writes the service there.
func isServiceDisabled(units fs.FS) bool {
	if _, err := fs.Lstat(units, "strake.service"); err != nil {
		return false
	}
	if _, err := fs.Lstat(units, "multi-user.target.wants/strake.service"); err == nil { // the usual case reads no folder
		return false
	}
	links, _ := fs.Glob(units, "*/strake.service") // the pattern is valid
	return len(links) == 0
}
