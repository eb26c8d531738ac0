package quadlet

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// This file lets a unit take over the running container of its stand-in, so that a new version starts only once.
//
//	web.container            web.service ─────────────────────┤                ├─ web@slot-a.service ───▶
//	web@stand-in.container        ├─ web@slot-a.service ──────┬────────────────┘
//	                             Load                     Redirect, Unload   Adopt
//
// systemd cannot rename a running service. So a stand-in runs in one of two slots, and stays there. The slot lasts as
// long as the container: a restart and a reboot use it again, and a file that starts without a stand-in leaves it.
//
// In a slot, web.service only stands for the service of the slot, and the container has no ports and aliases in Podman.
// identity.go supplies these.

// slot is the place of a container that has started as a stand-in. It is zero for all other units.
type slot struct {
	Name string // from twin.Slots
	// Version is the hash of the file that has made the container. It names the folder with its mounted files.
	Version unit.Hash
}

// slotNote tells a later Load that the kept container of a file is in a slot. It goes with that container.
type slotNote struct {
	Hash unit.Hash
	Slot slot
}

func (r *Runner) slotFile(name string) string { return filepath.Join(r.cfg.DataDir, slotsDir, name) }

// readSlotNote returns the zero value for a missing or damaged note. The unit then gets a new container.
func (r *Runner) readSlotNote(name string) (n slotNote) {
	text, err := os.ReadFile(r.slotFile(name))
	if err != nil || json.Unmarshal(text, &n) != nil {
		return slotNote{}
	}
	return n
}

// noteSlot writes or removes the note for a unit that is about to be loaded.
func (r *Runner) noteSlot(name string, q *quadlet) error {
	note := slotNote{q.Hash, q.Slot}
	switch {
	case q.Identity == nil || q.Definition == "":
		return os.RemoveAll(r.slotFile(name))
	case note == r.readSlotNote(name):
		return nil
	}
	text, err := json.Marshal(note)
	if err != nil {
		return err
	}
	return atomicfile.Write(r.slotFile(name), bytes.NewReader(text), atomicfile.Options{Mode: 0o600, DirMode: 0o700, Sync: true})
}

// slotFor returns the slot for a Load.
func (r *Runner) slotFor(u unit.Unit) slot {
	hash := u.File.Hash()
	q := r.quadlet(u.Name)
	switch note := r.readSlotNote(u.Name); {
	case q != nil && q.Hash == hash:
		return q.Slot
	case q != nil && q.Slot.Name != "": // its container may run
		return slot{q.Slot.Name, hash}
	case q != nil:
		return slot{}
	case twin.IsStandIn(u.Name):
		return slot{r.freeSlot(twin.Original(u.Name)), hash}
	case note.Hash == hash:
		return note.Slot
	}
	return slot{}
}

func (r *Runner) freeSlot(name string) string {
	live := r.readSlotNote(name).Slot.Name
	if q := r.quadlet(name); q != nil {
		live = q.Slot.Name
	}
	slots := twin.Slots(name)
	if live == slots[0] {
		return slots[1]
	}
	return slots[0]
}

// place returns the name that the files, the services and the addresses of a unit have.
func (s slot) place(name string) string { return cmp.Or(s.Name, name) }

// inPlace returns the unit that has a place, or nil.
func (r *Runner) inPlace(place string) *quadlet {
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, q := range r.units {
		if q.Slot.place(name) == place {
			return q
		}
	}
	return nil
}

// fill returns the unit that Podman's generator gets.
func (s slot) fill(u unit.Unit) (unit.Unit, error) {
	if s.Name == "" {
		return u, nil
	}
	own := podman.Part{Name: twin.Original(u.Name)}.Service()
	settings := []unit.Option{
		{Section: "Container", Name: "ContainerName", Value: unpack(u).Parts[0].ContainerName()},
		{Section: "Service", Name: "LogExtraFields", Value: escapeSpecifiers(podman.Quote("OBJECT_SYSTEMD_UNIT=" + own))}, // for journalctl --unit
	}
	if !twin.IsStandIn(u.Name) {
		settings = append(settings,
			unit.Option{Section: "Unit", Name: "Wants", Value: own},
			unit.Option{Section: "Unit", Name: "PartOf", Value: own})
	}
	f, err := twin.File(u, unit.Name(s.Name).Stem(), twin.WithoutRoutes, settings)
	return unit.Unit{Name: s.Name, File: f}, err
}

// addIdentity completes the record of a unit in a slot. It returns the result of frontService.
func (r *Runner) addIdentity(u unit.Unit, q *quadlet) (front unit.Unit, err error) {
	if q.Identity, err = r.identityOf(u); err != nil {
		return front, err
	}
	if q.PublishedAt, err = r.innerAddresses(u); err != nil {
		return front, err
	}
	q.Shared = append(q.Shared, q.Identity.Service)
	return frontService(unpack(u).Parts[0], q.Main)
}

// frontService returns the service that has the name of a unit in a slot. Other units refer to it, and systemctl
// starts and stops the container through it.
func frontService(main podman.Part, ofSlot string) (unit.Unit, error) {
	options := []unit.Option{
		{Section: "Unit", Name: "Description", Value: escapeSpecifiers(main.Name + ", which runs as " + ofSlot)},
		{Section: "Unit", Name: "Requires", Value: ofSlot},
		{Section: "Unit", Name: "After", Value: ofSlot},
		{Section: "Service", Name: "Type", Value: "oneshot"},
		{Section: "Service", Name: "RemainAfterExit", Value: "yes"},
		{Section: "Service", Name: "ExecStart", Value: "/bin/true"},
	}
	for _, o := range main.Options {
		if o.Section == "Install" {
			options = append(options, unit.Option(o))
		}
	}
	f, err := unit.NewFile(options)
	return unit.Unit{Name: main.Service(), File: f}, err
}

// standInOf returns the record of a stand-in whose container a unit can take over.
func (r *Runner) standInOf(u unit.Unit) (*quadlet, error) {
	q := r.quadlet(twin.StandIn(u.Name))
	lacksNft := unpack(u).Parts[0].Published() != nil && nftProgram() == ""
	if q == nil || q.Slot.Name == "" || lacksNft {
		return nil, errors.ErrUnsupported
	}
	return q, nil
}

// Redirect leads the published ports and the aliases of a unit to its stand-in, which runs the given file. Open
// connections stay with the unit. Call it before Unload.
func (r plumbing) Redirect(ctx context.Context, u unit.Unit) error {
	r.files.Lock()
	defer r.files.Unlock()
	q, err := r.standInOf(u)
	if err != nil {
		return err
	}
	id, err := r.identityOf(u)
	if err != nil {
		return err
	}
	r.mu.Lock()
	q.Identity = id
	r.mu.Unlock()
	return errors.Join(r.saveRecord(twin.StandIn(u.Name), q), r.lendIdentities(ctx))
}

// Adopt is Load for a unit that is not loaded, and whose stand-in runs the given file. That run continues as the run of
// the unit, and the stand-in is no longer loaded. If the error is [errors.ErrUnsupported], nothing has changed.
func (r plumbing) Adopt(ctx context.Context, u unit.Unit) error {
	r.files.Lock()
	defer r.files.Unlock()
	standIn, err := r.standInOf(u)
	if err != nil {
		return err
	}
	if err := r.loadIn(ctx, func(unit.Unit) slot { return standIn.Slot }, u); err != nil {
		return err
	}
	return errors.Join(r.lendIdentities(ctx), r.renameErrors(r.runner.Start(ctx, r.quadlet(u.Name).Identity.Service)))
}

// takeOver ends the record of the stand-in whose slot a unit has got. The caller must hold r.files and r.mu.
func (r *Runner) takeOver(name string, q *quadlet) {
	name = twin.StandIn(name)
	standIn := r.units[name]
	if standIn == nil || q.Slot.Name == "" || standIn.Slot.Name != q.Slot.Name {
		return
	}
	q.former = standIn.formerForward()
	delete(r.units, name)
	delete(r.secrets, name)
	delete(r.images, name)
	_ = os.Remove(r.recordFile(name)) // the next Runner repeats this
	wait.Notify(r.started)
}

// claimName gives the container in a slot the name of its unit. The container that has had the name goes.
func (q *quadlet) claimName(ctx context.Context, l *listing) error {
	if q.Identity == nil {
		return nil
	}
	name := q.Identity.Container
	own := slices.IndexFunc(l.containers, func(c container) bool { return c.service() == q.Main })
	if own < 0 || l.containers[own].Names[0] == name {
		return nil
	}
	if old := slices.IndexFunc(l.containers, func(c container) bool { return c.Names[0] == name }); old >= 0 {
		if err := removeContainers(ctx, l.containers[old]); err != nil {
			return err
		}
	}
	if _, err := command.Output(ctx, podmanhost.Timeout, "podman", "rename", l.containers[own].ID, name); err != nil {
		return fmt.Errorf("rename the container %s: %w", l.containers[own].Names[0], err)
	}
	return nil
}

// RunningService returns the service that has the processes for the service of a unit or its stand-in.
func (r plumbing) RunningService(service string) string {
	if q := r.quadlet(unit.Name(service).Stem() + ".container"); q != nil && q.Slot.Name != "" {
		return q.Main
	}
	return service
}
